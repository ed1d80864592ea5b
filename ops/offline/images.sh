#!/usr/bin/env bash
# Build images without a registry, from the packages of Debian and conda-forge.
#
#   ops/offline/images.sh tocsin     `tocsin:dev`, packed; with BASE_IMAGE=python:3.15-slim, on a registry's base
#   ops/offline/images.sh servers    the images in images.env, which compose.yaml can use in place of the official ones
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
[[ ${1:-} =~ ^(tocsin|servers)$ ]] || { echo "usage: ops/offline/images.sh tocsin|servers" >&2; exit 2; }
if [ -z "${BASE_IMAGE:-}" ] || [ "$1" = servers ]; then
  BASE_IMAGE=tocsin-base:python
  ops/offline/base.sh "$BASE_IMAGE"
fi
# A machine without a registry usually gets its packages through a proxy, whose certificate pip then needs in the build.
for certificate in /usr/local/share/ca-certificates/*.crt; do
  [ ! -f "$certificate" ] || cp "$certificate" compose/tocsin/
done
# Without BuildKit, which Debian does not ship. The host's network, because an engine's bridge may have no way out.
build() { DOCKER_BUILDKIT=0 docker build --quiet --network host --build-arg "BASE_IMAGE=$BASE_IMAGE" "$@" >/dev/null; }
if [ "$1" = tocsin ]; then
  build --tag tocsin:unpacked .
  "${PYTHON:-python3}" ops/offline/pack.py tocsin:unpacked tocsin:dev
else
  for server in postgres rabbitmq zookeeper redis; do
    build --target "$server" --tag "tocsin-$server:dev" ops/offline/servers
  done
fi
