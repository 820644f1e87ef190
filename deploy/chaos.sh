#!/usr/bin/env bash
# Injects faults into the three-region cluster of compose.yaml while clients in both regions use it.
# The checkers of the simulation then verify what the clients saw. The cluster archives all the
# while, and at the end a restore must equal it. `kv-cli verify` runs throughout and must find no
# violation.
#
#   deploy/chaos.sh --minutes 5 [--seed N] [--keep]
#
# The script kills, restarts, pauses and disconnects containers, one by one and whole regions at a
# time. The last line of its output is the verdict; the exit code is 0 only if all checks passed. It
# creates its own cluster (project meridian-chaos, other ports than those of compose.yaml) and
# removes it at the end; --keep keeps it with its volumes for inspection.
#
# MERIDIAN_IMAGE=NAME uses that image instead of building one, CHAOS_BIN=FILE and KV_CLI=FILE
# those programs. Needs Docker with Compose (either version) and cargo.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
minutes=5
seed=$((RANDOM + 1))
keep=
while (($# > 0)); do
    case $1 in
        --minutes) minutes=${2:?--minutes needs a number}; shift 2 ;;
        --seed) seed=${2:?--seed needs a number}; shift 2 ;;
        --keep) keep=1; shift ;;
        *) echo "chaos.sh: unknown argument $1 (there are --minutes, --seed, --keep)" >&2; exit 2 ;;
    esac
done

fail() {
    echo "FAILED: $*"
    exit 2
}

docker version >/dev/null 2>&1 || fail "Docker Engine does not answer"
if docker compose version >/dev/null 2>&1; then
    compose=(docker compose)
elif command -v docker-compose >/dev/null; then
    compose=(docker-compose)
else
    fail "neither 'docker compose' nor 'docker-compose' is installed"
fi

export MERIDIAN_NORTH_SQL_PORT=${MERIDIAN_NORTH_SQL_PORT:-7413} MERIDIAN_SOUTH_SQL_PORT=${MERIDIAN_SOUTH_SQL_PORT:-7414}
export MERIDIAN_NORTH_PORT=${MERIDIAN_NORTH_PORT:-7411} MERIDIAN_SOUTH_PORT=${MERIDIAN_SOUTH_PORT:-7412}
project=${CHAOS_PROJECT:-meridian-chaos}
work=$(mktemp -d)
history=${CHAOS_HISTORY:-$root/data/chaos-history.txt}
mkdir -p "$(dirname "$history")"

if [[ -z ${MERIDIAN_IMAGE:-} ]]; then
    "$root/deploy/image/build.sh" meridian:chaos
    export MERIDIAN_IMAGE=meridian:chaos
fi
if [[ -z ${CHAOS_BIN:-} ]]; then
    (cd "$root" && cargo build --locked --release -p sim-tests --bin chaos)
    CHAOS_BIN=${CARGO_TARGET_DIR:-$root/target}/release/chaos
fi
if [[ -z ${KV_CLI:-} ]]; then
    (cd "$root" && cargo build --locked --release -p kv-cli)
    KV_CLI=${CARGO_TARGET_DIR:-$root/target}/release/kv-cli
fi

# Four ranges instead of three, alternating between north and south. They divide the keys that the
# clients use, so most transactions cross ranges.
awk '
    /^\[\[cluster.range\]\]/ { skipping = 1; next }
    skipping && /^\[/ {
        skipping = 0
        print "[[cluster.range]]\nregion = \"north\"\n"
        print "[[cluster.range]]\nstart = \"bank/04\"\nregion = \"south\"\n"
        print "[[cluster.range]]\nstart = \"ledger/\"\nregion = \"north\"\n"
        print "[[cluster.range]]\nstart = \"pair/\"\nregion = \"south\"\n"
    }
    !skipping { print }
' "$root/deploy/compose/cluster.toml" >"$work/cluster.toml"
chmod 755 "$work"
chmod 644 "$work/cluster.toml"
export MERIDIAN_CLUSTER=$work/cluster.toml

cluster() {
    "${compose[@]}" -p "$project" -f "$root/deploy/compose.yaml" "$@"
}

verifier=
finish() {
    [[ -z $verifier ]] || kill "$verifier" 2>/dev/null || true
    if [[ -n $keep ]]; then
        echo "project $project is kept; '${compose[*]} -p $project down --volumes' removes it" >&2
    else
        cluster down --volumes --timeout 5 >/dev/null 2>&1 || true
        rm -rf "$work"
    fi
}
trap finish EXIT

cluster down --volumes --timeout 5 >/dev/null 2>&1 || true
cluster up -d >"$work/up.log" 2>&1 || { cat "$work/up.log" >&2; fail "the cluster could not be started"; }

# The certificates that the init containers have created.
docker cp "$(cluster ps -q router-north)":/etc/meridian/certs "$work/certs" >/dev/null ||
    fail "the cluster's certificates cannot be copied"

# Runs a statement of a PostgreSQL client in the region with this port.
sql() {
    local certs=$work/certs
    psql "host=127.0.0.1 port=$1 dbname=meridian user=admin connect_timeout=5 sslmode=verify-full sslrootcert=$certs/ca.crt
        sslcert=$certs/users/admin.crt sslkey=$certs/users/admin.key" -XAtqc "$2"
}

# The regions serve the same tables, as soon as the cluster has started.
if command -v psql >/dev/null; then
    tries=0
    until sql "$MERIDIAN_NORTH_SQL_PORT" 'create table if not exists chaos as select 42 as answer' 2>"$work/sql.log"; do
        ((++tries < 60)) || { cat "$work/sql.log" >&2; fail "PostgreSQL clients cannot use the cluster"; }
        sleep 1
    done
    [[ $(sql "$MERIDIAN_SOUTH_SQL_PORT" 'select answer from chaos') == 42 ]] || fail "the south lacks a table of the north"
else
    echo "SKIPPED: there is no psql here, so PostgreSQL clients were not tried" >&2
fi

archive() {
    timeout 300 "$KV_CLI" --endpoint "127.0.0.1:$MERIDIAN_NORTH_PORT" --certs "$work/certs" --user admin archive "$@"
}

tries=0
until archive start /var/lib/meridian-archive 2>"$work/archive.log"; do
    (($? != 124 && ++tries < 60)) || { cat "$work/archive.log" >&2; fail "the archive cannot be started"; }
    sleep 1
done

# Restores a copy of the archive, which must have no gap, and compares it with the cluster.
check_archive() {
    archive stop 2>&1 | grep 'the archive reaches' &&
        docker cp "$(cluster ps -q storage-north)":/var/lib/meridian-archive "$work/archive" >/dev/null &&
        archive verify --archive "$work/archive" &&
        [[ $(archive list --archive "$work/archive" --format csv | grep -c '^transactions') == 1 ]] &&
        archive check --archive "$work/archive" --at latest --all
} >&2

verify=("$KV_CLI" --endpoint "127.0.0.1:$MERIDIAN_NORTH_PORT" --far-endpoint "127.0.0.1:$MERIDIAN_SOUTH_PORT"
    --certs "$work/certs" --user admin verify)
"${verify[@]}" --continuous >"$work/verify.log" 2>&1 &
verifier=$!

# During the faults it cannot check everything, which is exit code 4. Afterwards it must.
check_invariants() {
    local code=0 tries=0
    kill -INT "$verifier" || code=1
    wait "$verifier" || (($? == 4)) || code=1
    verifier=
    grep -A 4 -E '^(violation|error|journal|storage|sql):' "$work/verify.log" || code=1
    while ((code == 0)); do
        timeout 300 "${verify[@]}" && break
        (($? == 4 && ++tries < 10)) || code=1
        sleep 3
    done
    return "$code"
} >&2

result=0
"$CHAOS_BIN" --project "$project" --minutes "$minutes" --seed "$seed" --history "$history" --certs "$work/certs" \
    --routers "north=127.0.0.1:$MERIDIAN_NORTH_PORT" "south=127.0.0.1:$MERIDIAN_SOUTH_PORT" >"$work/verdict" || result=$?
if ! check_invariants && ((result == 0)); then
    echo "FAILED: kv-cli verify has found a violation, or could not check the cluster" >>"$work/verdict"
    result=1
fi
if ((result == 0)) && ! check_archive; then
    echo "FAILED: the archive does not restore the cluster" >>"$work/verdict"
    result=1
fi
if ((result != 0)); then
    # Save the logs of the services beside the history of the clients.
    cluster logs --no-color --timestamps >"${history%.txt}.log" 2>&1 || true
    echo "seed $seed; services' logs: ${history%.txt}.log; clients' history, if a check failed: $history" >&2
fi
cat "$work/verdict"
exit "$result"
