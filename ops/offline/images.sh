#!/usr/bin/env bash
# Build tocsin's image `tocsin:dev`, and those of the servers in the development cluster, on any Docker engine.
#
#   ops/offline/images.sh [tocsin]                           from Debian's packages; `tocsin`: without the servers
#   BASE_IMAGE=debian:bookworm-slim ops/offline/images.sh    from a registry's base image
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
ops/offline/wheelhouse.sh &
wheels=$!
if [ -z "${BASE_IMAGE:-}" ]; then
  BASE_IMAGE=tocsin-base:bookworm
  ops/offline/base.sh "$BASE_IMAGE"
fi
# Without BuildKit, which Debian does not ship. The host's network, because an engine's bridge may have no way out.
build() { DOCKER_BUILDKIT=0 docker build --quiet --network host --build-arg "BASE_IMAGE=$BASE_IMAGE" "$@" >/dev/null; }
servers() {
  for server in zookeeper rabbitmq postgres redis prometheus; do
    build --target "$server" --tag "tocsin-$server:dev" compose/servers
  done
}
[ "${1:-}" = tocsin ] || servers &
wait "$wheels"
build --tag tocsin:unpacked compose/tocsin
"${PYTHON:-python3}" ops/offline/pack.py tocsin:unpacked tocsin:dev
wait $!
