#!/usr/bin/env bash
# Installs the Helm chart in a real Kubernetes of one node, and scales, restarts and damages the cluster.
# Two smaller releases try the other options. After each step, all commits must be there. Nothing is
# pulled, and nothing leaves the test's namespaces.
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
    helm upgrade --install "$release" "$here/../../deploy/helm/meridian" --namespace default \
        --values "$dir/values.yaml" --values "$dir/$release.yaml" --wait --timeout 5m "$@" >/dev/null
}

uninstall() {
    helm uninstall "$release" --wait >/dev/null
    eventually 120 has_no_pods
}

has_no_pods() {
    [[ -z $(kubectl get pods --selector "app.kubernetes.io/instance=$release,meridian/pool" -o name) ]]
}

# Lets kv and psql use these Services. With a directory, they log in with the certificate in it.
connect() {
    kv_options=(--endpoint "$1.default.svc.cluster.local:7400")
    export PGHOST=$2.default.svc.cluster.local PGUSER=admin PGDATABASE=meridian PGSSLMODE=disable
    [[ -n ${3:-} ]] || return 0
    kv_options+=(--ca "$3/ca.crt" --cert "$3/tls.crt" --cert-key "$3/tls.key")
    export PGSSLMODE=verify-full PGSSLROOTCERT=$3/ca.crt PGSSLCERT=$3/tls.crt PGSSLKEY=$3/tls.key
}

kv() {
    "$kv_cli" "${kv_options[@]}" "$@"
}

has_members() {
    [[ $(kv status | awk '/^members/ { on = 1 } !NF { on = 0 } on && $NF == "active" { print $1 }' | sort | xargs) == "$*" ]]
}

# Whether these journal nodes are a group with streams, and no stream moves.
has_group() {
    local status
    status=$(kv status)
    [[ $status != *"moving streams"* ]] && grep -qE "^ *[0-9]+ +$* +[0-9]" <<<"$status"
}

has_lock_timeout() {
    [[ $(psql -XAtc 'show lock_timeout') == "$1" ]]
}

create_tables() {
    psql -Xq -c 'create table account (id int primary key, balance int)' -c 'create table history (delta int)' \
        -c 'insert into account select generate_series(1, 1000), 0'
    commits=0
}

# Commits more, and checks that all earlier commits are still there.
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

create_certificate() {
    local file=$1
    shift
    openssl req -x509 -config /dev/null -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -days 90 \
        -keyout "$file.key" -out "$file.crt" "$@" 2>"$dir/openssl.log" || fail "$(cat "$dir/openssl.log")"
}

# Creates a certificate with this common name and these further options, and a Secret that holds it.
create_secret() {
    local name=$1 files=$dir/my-$1
    shift
    mkdir "$files"
    cp "$dir/authority.crt" "$files/ca.crt"
    create_certificate "$files/tls" -subj "/CN=$name" -CA "$dir/authority.crt" -CAkey "$dir/authority.key" \
        -addext basicConstraints=critical,CA:FALSE "$@"
    kubectl create secret generic "my-$name" --from-file "$files" >/dev/null
}

step "starting Kubernetes"
start_control_plane
start_network
start_runtime
start_kubelet
add_volumes {1..14}
trap '(($? == 0)) || show_pods' EXIT
kubectl label namespace default pod-security.kubernetes.io/enforce=restricted >/dev/null
cat >"$dir/values.yaml" <<END
image: {repository: "${image%:*}", tag: "${image##*:}", pullPolicy: Never}
poolDefaults:
  antiAffinity: preferred
  resources: {requests: {cpu: 100m, memory: 256Mi}, limits: {memory: 2Gi}}
  configuration: clock = { source = "fixed", bound_us = 50 }
END
cat >"$dir/deposit.sql" <<'END'
\set id random(1, 1000)
begin;
update account set balance = balance + :id where id = :id;
insert into history values (:id);
commit;
END

step "installing three nodes"
release=db
echo '{}' >"$dir/db.yaml"
deploy
for file in ca.crt tls.crt tls.key; do
    (umask 077 && kubectl get secret db-admin -o "go-template={{index .data \"$file\" | base64decode}}" >"$dir/$file")
done
connect db db-sql "$dir"
eventually 60 has_members db-node-{0,1,2}
create_tables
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
has_lock_timeout 7s || fail "the setting has no effect"
use

step "the data survives an uninstallation"
uninstall
deploy
use
kv verify
uninstall

step "installing two regions and a witness, without TLS"
release=wide
cluster_id=6f1c1f0e-8f5a-4b53-9c1d-0a2b3c4d5e6f
cat >"$dir/wide.yaml" <<END
clusterId: $cluster_id
tls: {enabled: false}
firstPool: north
pools:
  node: null
  north: {replicas: 1, region: north}
  south: {replicas: 1, region: south}
  witness: {replicas: 1, region: witness, roles: [journal]}
END
deploy
connect wide-in-north wide-sql-in-north
eventually 60 has_members wide-{north,south,witness}-0
eventually 60 has_group wide-{north,south,witness}-0
[[ $(kubectl logs wide-witness-0 --container meridian) == *"$cluster_id"* ]] || fail "the cluster has another id"
create_tables
use

step "another id, TLS, and the removal of the witness are refused"
[[ $(deploy --set clusterId= 2>&1) == *"clusterId cannot be changed"* ]] || fail "another id was accepted"
[[ $(deploy --set tls.enabled=true 2>&1) == *"tls.enabled cannot be changed"* ]] || fail "TLS was turned on"
! deploy --set pools.witness.replicas=0 2>/dev/null || fail "the witness was removed"
kubectl logs job/wide-shrink | grep 'cannot be decommissioned' || fail "no reason is given"

step "a new configuration restarts no pod of a paused pool"
before=$(kubectl get pod/wide-{south,witness}-0 -o 'jsonpath={..metadata.uid}')
deploy --set configuration=$'[cluster.sql]\nlock_timeout = "7s"' --set=pools.{south,witness}.paused=true
eventually 120 has_lock_timeout 7s
[[ $(kubectl get pod/wide-{south,witness}-0 -o 'jsonpath={..metadata.uid}') == "$before" ]] || fail "paused pods were replaced"

step "the second region continues without the first"
connect wide-in-south wide-sql-in-south
eventually 120 kv doctor
kubectl scale statefulset/wide-north --replicas 0 >/dev/null
eventually 60 kubectl wait --for delete pod/wide-north-0 --timeout 5s
eventually 60 psql -Xc 'update account set balance = balance where id = 1'
use
uninstall

step "installing with Secrets of another authority"
release=own
create_certificate "$dir/authority" -subj /CN=authority -addext basicConstraints=critical,CA:TRUE
services=default.svc.cluster.local
create_secret node -addext extendedKeyUsage=serverAuth,clientAuth \
    -addext "subjectAltName=DNS:$cluster_id.meridian.internal,DNS:*.own-nodes.$services,DNS:own.$services,DNS:own-sql.$services"
create_secret admin -addext extendedKeyUsage=clientAuth
cat >"$dir/own.yaml" <<END
clusterId: $cluster_id
tls: {nodeSecret: my-node, adminSecret: my-admin}
pools: {node: {replicas: 1}}
END
deploy --set pools.sql.replicas=1 --set 'pools.sql.roles={query,router,sql}'
! kubectl get secret own-ca &>/dev/null || fail "the chart has created an authority"
connect own own-sql "$dir/my-admin"
eventually 60 has_members own-{node,sql}-0
create_tables
use
deploy
eventually 60 kubectl wait --for delete pod/own-sql-0 --timeout 5s
eventually 60 has_members own-node-0
use
step "passed"
