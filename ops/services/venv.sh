#!/bin/sh
# Creates a virtual environment with pip, also on a Debian or Ubuntu without the package python3.15-venv.
#
#   ops/services/venv.sh DIRECTORY      in the repository's root; PYTHON names the interpreter
set -eu
python=${PYTHON:-python3}
if "$python" -c 'import ensurepip' 2>/dev/null; then
  exec "$python" -m venv "$1"
fi
"$python" -m ops.services.install pip || {
  echo "$python cannot create a virtual environment. Install python3.15-venv, or choose another Python with PYTHON=" >&2
  exit 1
}
wheel=$("$python" -c 'from tests.support.services import PIP; print(PIP.file())')
"$python" -m venv --without-pip "$1"
"$1/bin/python" "$wheel/pip" install --quiet --no-index "$wheel"
