# A Kubernetes of one node, for run.sh to source. The caller has a network, mount and process
# namespace of its own: so nothing of this is reachable from outside, and all of it ends with the caller.
#
# Needs $dir, an empty directory, and $kubernetes, the prefix in which the programs are installed.

node_ip=10.244.0.1
export KUBECONFIG=$dir/kubeconfig PATH=$kubernetes/bin:$PATH

# Runs a command once a second until it succeeds, at most so many times.
eventually() {
    local tries=$1
    shift
    until "$@" >"$dir/last-try.log" 2>&1; do
        ((--tries > 0)) || fail "$* keeps failing: $(tail -5 "$dir/last-try.log")"
        sleep 1
    done
}

daemon() {
    "$@" >"$dir/$1.log" 2>&1 </dev/null &
}

start_control_plane() {
    ip link set lo up
    openssl genrsa -out "$dir/accounts.key" 2048 2>/dev/null
    local token
    token=$(openssl rand -hex 16)
    echo "$token,admin,admin,system:masters" >"$dir/tokens.csv"
    daemon etcd --data-dir "$dir/etcd" --listen-client-urls http://127.0.0.1:2379 \
        --advertise-client-urls http://127.0.0.1:2379
    daemon kube-apiserver --etcd-servers http://127.0.0.1:2379 --bind-address 127.0.0.1 \
        --advertise-address "$node_ip" --cert-dir "$dir/api" --token-auth-file "$dir/tokens.csv" \
        --service-cluster-ip-range 10.96.0.0/24 --service-account-issuer https://kubernetes.default.svc \
        --service-account-{key-file,signing-key-file}="$dir/accounts.key" \
        --kubelet-preferred-address-types InternalIP --authorization-mode RBAC
    {
        kubectl config set-cluster local --server https://127.0.0.1:6443 --certificate-authority "$dir/api/apiserver.crt"
        kubectl config set-credentials admin --token "$token"
        kubectl config set-context local --cluster local --user admin
        kubectl config use-context local
    } >/dev/null
    eventually 180 kubectl get --raw /readyz
    daemon kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 \
        --service-account-private-key-file "$dir/accounts.key" --root-ca-file "$dir/api/apiserver.crt"
    daemon kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0
}

start_network() {
    ip link add pods type bridge
    ip address add "$node_ip/24" dev pods
    ip link set pods up
    # So that the test itself reaches Services.
    ip route add 10.96.0.0/24 dev pods
    mkdir -p "$dir/cni"
    cat >"$dir/cni/pods.conflist" <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{
  "type": "bridge", "bridge": "pods", "isDefaultGateway": true, "hairpinMode": true,
  "ipam": {"type": "host-local", "subnet": "10.244.0.0/24", "dataDir": "$dir/ipam"}}]}
END
    cat >"$dir/Corefile" <<END
cluster.local {
    bind $node_ip
    kubernetes cluster.local {
        kubeconfig $KUBECONFIG local
    }
}
. {
    bind $node_ip
    template ANY ANY {
        rcode NXDOMAIN
    }
}
END
    daemon coredns -conf "$dir/Corefile"
    daemon kube-proxy --kubeconfig "$KUBECONFIG" --hostname-override node --masquerade-all \
        --conntrack-{max-per-core,min}=0 --conntrack-tcp-timeout-{established,close-wait}=0
    printf 'nameserver %s\nsearch cluster.local\n' "$node_ip" >"$dir/resolv.conf"
    mount --bind "$dir/resolv.conf" /etc/resolv.conf
}

start_runtime() {
    # containerd keeps its sockets and namespaces there, whatever its configuration says.
    mount -t tmpfs tmpfs /run
    cat >"$dir/containerd.toml" <<END
version = 2
root = "$dir/containerd"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "docker.io/library/meridian-pause:1"
restrict_oom_score_adj = true
disable_hugetlb_controller = true
containerd.snapshotter = "native"
cni.bin_dir = "$kubernetes/lib/cni"
cni.conf_dir = "$dir/cni"
END
    daemon containerd --config "$dir/containerd.toml"
    eventually 60 ctr version
    ctr --namespace k8s.io images import --snapshotter native "$dir/images.tar" >/dev/null
}

start_kubelet() {
    # The kubelet would change these settings for the whole machine. It gets copies.
    local setting
    for setting in vm/{overcommit_memory,panic_on_oom} kernel/{panic,panic_on_oops,keys/root_max{keys,bytes}}; do
        cat "/proc/sys/$setting" >"$dir/${setting//\//.}"
        mount --bind "$dir/${setting//\//.}" "/proc/sys/$setting"
    done
    cat >"$dir/kubelet.yaml" <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
oomScoreAdj: 0
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
clusterDNS: [$node_ip]
clusterDomain: cluster.local
resolvConf: ""
podLogsDir: $dir/logs
volumePluginDir: $dir/plugins
cgroupsPerQOS: false
enforceNodeAllocatable: []
failSwapOn: false
localStorageCapacityIsolation: false
evictionHard: {memory.available: 50Mi}
imageGCHighThresholdPercent: 100
END
    mount -t tmpfs tmpfs /var/log
    daemon kubelet --config "$dir/kubelet.yaml" --kubeconfig "$KUBECONFIG" --root-dir "$dir/kubelet" \
        --cert-dir "$dir/kubelet/pki" --hostname-override node --node-ip "$node_ip"
    eventually 120 kubectl wait --for condition=Ready node/node --timeout 1s
}

# Offers empty volumes with these numbers to the claims of the pods.
add_volumes() {
    local number
    for number; do
        mkdir -p "$dir/volumes/$number"
        cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: volume-$number}
spec:
  capacity: {storage: 100Gi}
  accessModes: [ReadWriteOnce]
  local: {path: $dir/volumes/$number}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}
END
    done | kubectl apply -f - >/dev/null
}
