#!/usr/bin/env bash
# Make a base image from Debian's packages, where no registry can be reached.
#
#   ops/offline/base.sh [IMAGE]      default tocsin-base:trixie; does nothing when it exists
#
# Needs mmdebstrap and a Docker engine (DOCKER_HOST is heard).
set -euo pipefail
image=${1:-tocsin-base:trixie}
docker image inspect "$image" >/dev/null 2>&1 && exit 0
unpacked=$(cd "$(dirname "$0")/../.." && pwd)/build/services/mmdebstrap
[ ! -d "$unpacked" ] || PATH=$unpacked/bin:$PATH
command -v mmdebstrap >/dev/null || {
  echo "ops/offline/base.sh: mmdebstrap is missing; run: make services SERVICES=mmdebstrap" >&2
  exit 1
}
mmdebstrap --quiet --variant=minbase \
  --dpkgopt='path-exclude=/usr/share/man/*' --dpkgopt='path-exclude=/usr/share/doc/*' \
  --dpkgopt='path-exclude=/usr/share/locale/*' trixie - | docker import - "$image" >/dev/null
echo "made $image"
