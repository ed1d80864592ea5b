#!/usr/bin/env bash
# Make a base image from Debian's packages, where no registry can be reached.
#
#   ops/offline/base.sh [IMAGE]      default tocsin-base:bookworm; does nothing when it exists
#
# Needs mmdebstrap and a Docker engine (DOCKER_HOST is heard).
set -euo pipefail
image=${1:-tocsin-base:bookworm}
docker image inspect "$image" >/dev/null 2>&1 && exit 0
prefix=/usr
unpacked=$(cd "$(dirname "$0")/../.." && pwd)/build/services/mmdebstrap
[ ! -d "$unpacked" ] || PATH=$unpacked/bin:$PATH prefix=$unpacked/root/usr
command -v mmdebstrap >/dev/null || {
  echo "ops/offline/base.sh: mmdebstrap is missing; run: make services SERVICES=mmdebstrap" >&2
  exit 1
}
# With usr-is-merged instead of usrmerge, which needs all of Perl.
mmdebstrap --quiet --variant=minbase --hook-dir="$prefix/share/mmdebstrap/hooks/merged-usr" --include=usr-is-merged \
  --dpkgopt='path-exclude=/usr/share/man/*' --dpkgopt='path-exclude=/usr/share/doc/*' \
  --dpkgopt='path-exclude=/usr/share/locale/*' bookworm - | docker import - "$image" >/dev/null
echo "made $image"
