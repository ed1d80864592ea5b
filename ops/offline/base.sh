#!/usr/bin/env bash
# Make a base image from Debian's packages, where no registry can be reached.
#
#   ops/offline/base.sh trixie      `tocsin-base:trixie`, a substitute for debian:trixie-slim
#   ops/offline/base.sh python      `tocsin-base:python`, a substitute for python:3.15-slim
#
# Does nothing if the image exists. Needs mmdebstrap and a Docker engine, which DOCKER_HOST may name.
set -euo pipefail
case ${1:-} in
  trixie) options=(trixie) ;;
  # Debian 13 has no Python 3.15.
  python) options=(--include=python3.15-venv,ca-certificates --customize-hook='ln -s /usr/bin/python3.15 "$1/usr/local/bin/python3"' forky) ;;
  *) echo "usage: ops/offline/base.sh trixie|python" >&2; exit 2 ;;
esac
image=tocsin-base:$1
docker image inspect "$image" >/dev/null 2>&1 && exit 0
unpacked=$(cd "$(dirname "$0")/../.." && pwd)/build/services/mmdebstrap
[ ! -d "$unpacked" ] || PATH=$unpacked/bin:$PATH
command -v mmdebstrap >/dev/null || {
  echo "ops/offline/base.sh: mmdebstrap is missing; run: make services SERVICES=mmdebstrap" >&2
  exit 1
}
mmdebstrap --quiet --variant=minbase \
  --dpkgopt='path-exclude=/usr/share/man/*' --dpkgopt='path-exclude=/usr/share/doc/*' \
  --dpkgopt='path-exclude=/usr/share/locale/*' "${options[@]}" - | docker import - "$image" >/dev/null
echo "made $image"
