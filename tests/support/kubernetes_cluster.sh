#!/usr/bin/env bash
# Runs a one-node Kubernetes cluster on the loopback interface until SIGTERM. Needs root and ops/services/kubernetes.sh.
#
#   CNI_PATH=PLUGINS kubernetes_cluster.sh PROGRAMS NEW_DIRECTORY API_PORT ETCD_PORT PEER_PORT KUBELET_PORT
#
# Prints "ready" when pods can run. The directory then has `kubeconfig`, and `token` and `tls.crt` for other clients.
# The API server is down while the directory has a file `api.down`, and the controllers are frozen while it has
# `controllers.down`. The only image is tests.invalid/busybox:1.
set -euo pipefail
programs=$1 data=$2 api_port=$3 etcd_port=$4 peer_port=$5 kubelet_port=$6
cgroup=tocsin-tests-$api_port
image=tests.invalid/busybox:1

# As process 1 of its own namespaces, the script takes all processes and mounts with it when it ends.
if [ $$ != 1 ]; then
  unshare --pid --fork --kill-child --mount-proc "$0" "$@" &
  trap 'kill -KILL $!' TERM INT
  wait $! || true
  for _ in $(seq 25); do
    find /sys/fs/cgroup -depth -type d -path "*/$cgroup*" -exec rmdir {} + 2>/dev/null && break
    sleep 0.2
  done
  exit
fi

retry() {
  local deadline=$((SECONDS + 200))
  until "$@" >retry.log 2>&1; do
    [ $SECONDS -lt $deadline ] || { echo "failed: $*: $(cat retry.log)" && exit 1; }
    sleep 0.5
  done
}

isolate_from_host() {
  for directory in /run /var/log /var/lib; do mount -t tmpfs none $directory; done
  mount --make-rshared /
  # The kubelet requires these values of the kernel. It reads them from files, so that the host keeps its own.
  for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    file=$(mktemp -p .)
    echo "${setting#*=}" >"$file"
    mount --bind "$file" "/proc/sys/${setting%=*}"
  done
}

write_credentials() {
  openssl req -x509 -newkey rsa:2048 -nodes -days 2 -keyout tls.key -out tls.crt -subj /CN=localhost \
    -addext subjectAltName=IP:127.0.0.1,DNS:localhost 2>/dev/null
  openssl rand -hex 16 >token
  echo "$(cat token),admin,admin,system:masters" >users.csv
  kubectl config set-cluster tests --server "https://127.0.0.1:$api_port" --certificate-authority "$data/tls.crt"
  kubectl config set-credentials admin --token "$(cat token)"
  kubectl config set-context tests --cluster tests --user admin
  kubectl config use-context tests
} >/dev/null

run_etcd() {
  local clients=http://127.0.0.1:$etcd_port peers=http://127.0.0.1:$peer_port
  etcd --data-dir etcd --unsafe-no-fsync --listen-client-urls "$clients" --advertise-client-urls "$clients" \
    --listen-peer-urls "$peers" --initial-advertise-peer-urls "$peers" --initial-cluster "default=$peers"
}

run_api_server() {
  while true; do
    # Admission policies let a test inject a sidecar, as a service mesh does.
    kube-apiserver --etcd-servers "http://127.0.0.1:$etcd_port" --bind-address 127.0.0.1 --secure-port "$api_port" \
      --advertise-address 127.0.0.1 --endpoint-reconciler-type none --service-cluster-ip-range 10.96.0.0/24 \
      --tls-cert-file tls.crt --tls-private-key-file tls.key --token-auth-file users.csv --authorization-mode RBAC \
      --service-account-issuer https://localhost --service-account-key-file tls.key \
      --service-account-signing-key-file tls.key --kubelet-preferred-address-types Hostname \
      --kubelet-client-certificate tls.crt --kubelet-client-key tls.key \
      --feature-gates MutatingAdmissionPolicy=true --runtime-config admissionregistration.k8s.io/v1beta1=true &
    local server=$!
    until [ -e api.down ]; do sleep 0.5; done
    kill -KILL $server
    while [ -e api.down ]; do sleep 0.5; done
  done
}

run_controllers() {
  kube-controller-manager --kubeconfig kubeconfig --secure-port 0 --leader-elect=false --root-ca-file tls.crt \
    --service-account-private-key-file tls.key &
  while true; do
    until [ -e controllers.down ]; do sleep 0.5; done
    kill -STOP $!
    echo frozen >controllers.down
    while [ -e controllers.down ]; do sleep 0.5; done
    kill -CONT $!
  done
}

run_containerd() {
  mkdir cni
  echo '{"cniVersion": "1.0.0", "name": "tests",
    "plugins": [{"type": "ptp", "ipam": {"type": "host-local", "subnet": "10.97.0.0/24"}}]}' >cni/tests.conflist
  cat >containerd.toml <<END
version = 2
root = "$data/containerd"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "$image"
restrict_oom_score_adj = true
cni = {bin_dir = "$CNI_PATH", conf_dir = "$data/cni"}
END
  # In a network namespace of its own, neither a pod nor an image pull reaches the host or another machine.
  unshare --net sh -c 'busybox ip link set lo up && exec containerd --config containerd.toml'
}

import_image() {
  mkdir -p image/bin
  cp "$(command -v busybox)" image/bin/
  for applet in $(busybox --list | grep -vx busybox); do ln -s busybox "image/bin/$applet"; done
  tar -C image -cf layer.tar bin
  cat >config.json <<END
{"os": "linux", "architecture": "$(dpkg --print-architecture)", "config": {"Env": ["PATH=/bin"], "Cmd": ["sleep", "999999"]},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum <layer.tar | cut -c -64)"]}}
END
  echo "[{\"Config\": \"config.json\", \"RepoTags\": [\"$image\"], \"Layers\": [\"layer.tar\"]}]" >manifest.json
  tar -cf image.tar manifest.json config.json layer.tar
  retry ctr --namespace k8s.io images import image.tar
}

run_kubelet() {
  for members in /sys/fs/cgroup/cgroup.procs /sys/fs/cgroup/*/cgroup.procs; do
    [ ! -e "$members" ] || mkdir -p "${members%/*}/$cgroup"
  done
  for file in /sys/fs/cgroup/cpuset/cpuset.{cpus,mems}; do
    [ ! -e "$file" ] || cat "$file" >"${file%/*}/$cgroup/${file##*/}"
  done
  cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
address: 127.0.0.1
port: $kubelet_port
healthzPort: 0
authentication: {x509: {clientCAFile: $data/tls.crt}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
cgroupDriver: cgroupfs
cgroupRoot: /$cgroup
# Above the largest result of a workflow, because the API returns only the newest file of a log.
containerLogMaxSize: 64Mi
evictionHard: {memory.available: 50Mi}
failCgroupV1: false
failSwapOn: false
imageGCHighThresholdPercent: 100
makeIPTablesUtilChains: false
protectKernelDefaults: true
volumePluginDir: $data/plugins
END
  kubelet --config kubelet.yaml --kubeconfig kubeconfig --hostname-override localhost \
    --root-dir "$data/kubelet" --cert-dir "$data/kubelet"
}

export PATH=$programs:$PATH KUBECONFIG=$data/kubeconfig
mkdir -p "$data/kubelet"
cd "$data"
isolate_from_host
write_credentials
run_etcd 2>etcd.log &
run_api_server 2>api.log &
run_containerd 2>containerd.log &
import_image
retry kubectl get --raw /readyz
run_controllers 2>controllers.log &
kube-scheduler --kubeconfig kubeconfig --secure-port 0 --leader-elect=false 2>scheduler.log &
run_kubelet 2>kubelet.log &
retry kubectl wait --for condition=Ready node/localhost --timeout 0
retry kubectl get serviceaccount default
echo ready
wait
