#!/usr/bin/env bash
# Fill compose/tocsin/wheelhouse with the wheels of tocsin, Flower and their dependencies, in the versions of constraints.txt.
#
#   PYTHON=python3 ops/offline/wheelhouse.sh
#
# This machine's pip downloads them, with its settings, so that the image needs no index. The wheels are those for the
# image (Debian 12: Python 3.11, glibc 2.36), whichever Python runs here.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
directory=compose/tocsin/wheelhouse
pip() { "${PYTHON:-python3}" -m pip --quiet --quiet --disable-pip-version-check "$@"; }

architecture=$(uname -m | sed s/arm64/aarch64/)
target=(--python-version 3.11 --only-binary :all: --platform "manylinux2014_$architecture")
for minor in {17..36}; do target+=(--platform "manylinux_2_${minor}_$architecture"); done

mkdir -p "$directory"
rm -f "$directory"/tocsin-*.whl "$directory"/pip-*.whl
cp constraints.txt "$directory"
pip wheel --no-deps --wheel-dir "$directory" .
# pip evaluates markers for the Python that runs here, so the package that only Debian's 3.11.2 needs is named.
pip download "${target[@]}" --constraint constraints.txt --dest "$directory" "$(echo "$directory"/tocsin-*.whl)[otel]" flower \
  "$(grep -o '^async-timeout==[^ ]*' constraints.txt)" pip==26.3.1
