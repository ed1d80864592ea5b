#!/usr/bin/env bash
# Installs the programs of the one-node Kubernetes cluster that the long tests start, and prints their directory.
#
#   ops/services/kubernetes.sh      needs micromamba and openssl; about 700 MB in build/kubernetes, or in KUBERNETES_PREFIX
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
prefix=${KUBERNETES_PREFIX:-$here/../../build/kubernetes}

(cd "$here/../.." && python3 -m ops.services.install containerd cni busybox)
if [ ! -x "$prefix/bin/kubelet" ]; then
  micromamba create --quiet --yes --prefix "$prefix" -c conda-forge \
    kubernetes-server=1.34 kubernetes-node=1.34 kubernetes-client=1.34 etcd >&2
fi
realpath "$prefix/bin"
