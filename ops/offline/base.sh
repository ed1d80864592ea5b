#!/usr/bin/env bash
# Make a substitute for python:3.15-slim, where no registry can be reached: Debian 13 with the Python of conda-forge.
#
#   ops/offline/base.sh [IMAGE]      default tocsin-base:python; does nothing when it exists
#
# Needs mmdebstrap, micromamba and a Docker engine, which DOCKER_HOST may name.
set -euo pipefail
image=${1:-tocsin-base:python}
docker image inspect "$image" >/dev/null 2>&1 && exit 0
unpacked=$(cd "$(dirname "$0")/../.." && pwd)/build/services/mmdebstrap
[ ! -d "$unpacked" ] || PATH=$unpacked/bin:$PATH
command -v mmdebstrap >/dev/null || {
  echo "ops/offline/base.sh: mmdebstrap is missing; run: make services SERVICES=mmdebstrap" >&2
  exit 1
}
command -v micromamba >/dev/null || {
  echo "ops/offline/base.sh: micromamba is missing; install it, or use a registry with BASE_IMAGE=python:3.15-slim" >&2
  exit 1
}
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
chmod 755 "$directory" # without root, mmdebstrap reads it as another user
micromamba create --quiet --yes --always-copy --no-pyc --override-channels --channel conda-forge \
  --prefix "$directory/python" --relocate-prefix /opt/python python=3.15 >/dev/null
# Python then trusts the authorities that `update-ca-certificates` adds.
ln -sf /etc/ssl/certs/ca-certificates.crt "$directory/python/ssl/cert.pem"
mmdebstrap --quiet --variant=minbase --include=ca-certificates \
  --customize-hook="copy-in $directory/python /opt" \
  --customize-hook='ln -s /opt/python/bin/python3 "$1/usr/local/bin/python3"' \
  --dpkgopt='path-exclude=/usr/share/man/*' --dpkgopt='path-exclude=/usr/share/doc/*' \
  --dpkgopt='path-exclude=/usr/share/locale/*' trixie - | docker import - "$image" >/dev/null
echo "made $image"
