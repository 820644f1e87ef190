#!/usr/bin/env bash
# Installs the Helm chart in a real Kubernetes of one node, and scales, restarts and damages the cluster.
# After each step, all commits must be there. Nothing is pulled, and nothing leaves the test's namespaces.
#
#   e2e/kubernetes/run.sh IMAGE KV_CLI TOOLS      TOOLS: a directory that keeps the downloaded programs
#
# Needs root, docker with that image, containerd, runc, iptables, micromamba, openssl, a C compiler,
# psql and pgbench. KEEP=1 leaves the logs.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
image=$1 kv_cli=$2 kubernetes=$3/kubernetes

fail() {
    echo "FAILED: $*" >&2
    exit 1
}

if [[ -z ${IN_NAMESPACES:-} ]]; then
    [[ -x $kubernetes/bin/kubelet ]] || micromamba create --quiet --yes --prefix "$kubernetes" --channel conda-forge \
        kubernetes-{server,node,client}=1.34 kubernetes-helm=4.2 etcd=3.4 cni-plugins coredns
    dir=$(mktemp -d)
    trap '[[ -n ${KEEP:-} ]] && echo "the logs are in $dir" || rm -rf "$dir"' EXIT
    # The process that holds the namespaces of a pod.
    printf '#include <unistd.h>\nint main(void) { for (;;) pause(); }\n' | cc -static -x c -o "$dir/pause" -
    tar -C "$dir" -c pause | docker import --change 'ENTRYPOINT ["/pause"]' - meridian-pause:1 >/dev/null
    docker save --output "$dir/images.tar" meridian-pause:1 "$image"
    IN_NAMESPACES=$dir unshare --net --mount --pid --fork --mount-proc --kill-child "$0" "$@"
    exit
fi
dir=$IN_NAMESPACES
source "$here/cluster.sh"

step() {
    echo "--- $* (at $SECONDS s)"
}

show_pods() {
    kubectl get pods
    kubectl logs --selector app.kubernetes.io/name=meridian --all-containers --prefix --ignore-errors --tail 8
}

# Installs or changes the release, and waits until all pods are ready.
deploy() {
    helm upgrade --install db "$here/../../deploy/helm/meridian" --namespace default --values "$dir/values.yaml" \
        --wait --timeout 5m "$@" >/dev/null
}

kv() {
    "$kv_cli" --endpoint db.default.svc.cluster.local:7400 --ca "$dir/ca.crt" --cert "$dir/tls.crt" --cert-key "$dir/tls.key" "$@"
}

has_members() {
    [[ $(kv status | awk '/^members/ { on = 1 } !NF { on = 0 } on && $NF == "active" { print $1 }' | sort | xargs) == "$*" ]]
}

# Commits more, and checks that all earlier commits are still there.
commits=0
use() {
    eventually 60 psql -c 'select count(*) from history'
    pgbench --no-vacuum --file "$dir/deposit.sql" --client 2 --transactions 10 --max-tries 100 >"$dir/pgbench.log" 2>&1 || fail "$(cat "$dir/pgbench.log")"
    commits=$((commits + 20))
    local found
    found=$(psql -XAtc 'select count(*), sum(delta) = (select sum(balance) from account) from history')
    [[ $found == "$commits|t" ]] || fail "$commits transactions were committed, but count and totals are $found"
}

all_ready() {
    eventually 60 kubectl wait --for condition=Ready pod/db-node-{0,1,2} --timeout 5s
}

step "starting Kubernetes"
start_control_plane
start_network
start_runtime
start_kubelet
add_volumes {1..9}
trap '(($? == 0)) || show_pods' EXIT
kubectl label namespace default pod-security.kubernetes.io/enforce=restricted >/dev/null
cat >"$dir/values.yaml" <<END
image: {repository: "${image%:*}", tag: "${image##*:}", pullPolicy: Never}
poolDefaults:
  antiAffinity: preferred
  resources: {requests: {cpu: 100m, memory: 256Mi}, limits: {memory: 2Gi}}
  configuration: clock = { source = "fixed", bound_us = 50 }
END

step "installing three nodes"
deploy
for file in ca.crt tls.crt tls.key; do
    (umask 077 && kubectl get secret db-admin -o "go-template={{index .data \"$file\" | base64decode}}" >"$dir/$file")
done
export PGHOST=db-sql.default.svc.cluster.local PGUSER=admin PGDATABASE=meridian PGSSLMODE=verify-full \
    PGSSLROOTCERT=$dir/ca.crt PGSSLCERT=$dir/tls.crt PGSSLKEY=$dir/tls.key
eventually 60 has_members db-node-{0,1,2}
psql -Xq -c 'create table account (id int primary key, balance int)' -c 'create table history (delta int)' \
    -c 'insert into account select generate_series(1, 1000), 0'
cat >"$dir/deposit.sql" <<'END'
\set id random(1, 1000)
begin;
update account set balance = balance + :id where id = :id;
insert into history values (:id);
commit;
END
use

step "growing to four nodes and a pool for SQL restarts no pod"
before=$(kubectl get pod/db-node-{0,1,2} -o 'jsonpath={..metadata.uid}')
deploy --set pools.node.replicas=4 --set pools.sql.replicas=1 --set 'pools.sql.roles={query,router,sql}'
eventually 60 has_members db-node-{0,1,2,3} db-sql-0
[[ $(kubectl get pod/db-node-{0,1,2} -o 'jsonpath={..metadata.uid}') == "$before" ]] || fail "pods were replaced"
use

step "shrinking to three decommissions the others"
deploy
has_members db-node-{0,1,2} || fail "$(kv status)"
eventually 60 kubectl wait --for delete pod/db-node-3 pod/db-sql-0 --timeout 5s
use

step "an unsafe size is refused, and deletes no pod"
! deploy --set pools.node.replicas=2 2>/dev/null || fail "two nodes were accepted"
kubectl logs job/db-shrink | grep 'cannot be decommissioned' || fail "no reason is given"
has_members db-node-{0,1,2} || fail "$(kv status)"

step "a pod on the volume of a removed node joins under a new name"
deploy --set pools.node.replicas=4
eventually 60 has_members db-node-{0,1,2} db-node-3.2
deploy
eventually 60 kubectl wait --for delete pod/db-node-3 --timeout 5s

step "the budget allows one eviction at a time"
evict() {
    echo "{\"apiVersion\": \"policy/v1\", \"kind\": \"Eviction\", \"metadata\": {\"name\": \"$1\"}}" |
        kubectl create --raw "/api/v1/namespaces/default/pods/$1/eviction" -f -
}
eventually 30 evict db-node-1
[[ $(evict db-node-2 2>&1) == *"disruption budget"* ]] || fail "a second pod was evicted"
eventually 60 kubectl wait --for jsonpath='{.status.disruptionsAllowed}'=1 poddisruptionbudget/db --timeout 5s
use

step "the first pod loses its volume, and creates no second cluster"
kubectl delete --wait=false persistentvolumeclaim/data-db-node-0 >/dev/null
kubectl delete pod/db-node-0 >/dev/null
all_ready
eventually 120 kv doctor
has_members db-node-{0,1,2} || fail "$(kv status)"
use

step "a new configuration restarts the pods one by one"
deploy --set configuration=$'[cluster.sql]\nlock_timeout = "7s"'
kubectl rollout status statefulset/db-node --timeout 5m >/dev/null
[[ $(psql -XAtc 'show lock_timeout') == 7s ]] || fail "the setting has no effect"
use

step "the data survives an uninstallation"
helm uninstall db --wait >/dev/null
eventually 60 kubectl wait --for delete pod/db-node-{0,1,2} --timeout 5s
deploy
use
kv verify
step "passed"
