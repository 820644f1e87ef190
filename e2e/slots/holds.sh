#!/usr/bin/env bash
# A lagging slot outlives moves of the journal. Then it is forgotten: it warns, and is lost without
# harm to another one. holds.sh KV-CLI MERIDIAN
set -euo pipefail
kv_cli=$(realpath "$1")
meridian=$(realpath "$2")
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
patience=180
source "$here/../replication/servers.sh"
dir=$(mktemp -d)
# shellcheck disable=SC2046 # one word for each process
trap '{ kill -KILL $(jobs -p) && wait; } 2>/dev/null; rm -rf "$dir"' EXIT
cd "$dir"

# Adds a node to its file, and sets router and url to its addresses: configure NODE
configure() {
    local port sql_port
    read -r port sql_port < <(python3 -c 'import socket
sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(2)]
print(*(one.getsockname()[1] for one in sockets))')
    router=127.0.0.1:$port url=postgres://postgres@127.0.0.1:$sql_port/meridian
    cat >>"$1.toml" <<TOML
[[node]]
name = "$1"
address = "$router"
postgres = "127.0.0.1:$sql_port"
roles = ["journal", "adjudicator", "storage", "query", "router", "sql"]
clock = { source = "fixed", bound_us = 50 }
data_dir = "$1"
settings.journal = { segment_bytes = 65536, trim_min_age_ms = 8000, slot_hold_bytes = 6000000 }
settings.storage = { checkpoint_interval_ms = 1000 }
TOML
}

admin() {
    "$kv_cli" --endpoint "$router" "$@"
}

# says COMMAND PATTERN
says() {
    [[ $(admin "$1" 2>&1) =~ $2 ]]
}

# Commits 20 rows of 3 kB that cannot be compressed, so many times.
write() {
    local rows="SELECT string_agg(md5(i::text), '') FROM generate_series(0, 1879) i GROUP BY i / 94"
    for _ in $(seq "$1"); do echo "INSERT INTO t $rows;"; done | sql "$url"
}

# has_inserts SLOT COUNT
has_inserts() {
    expect "$url" "SELECT count(*) FROM pg_logical_slot_peek_binary_changes('$1', NULL, NULL, 'proto_version', '1',
        'publication_names', 'p') WHERE get_byte(data, 0) = ascii('I')" "$2"
}

# Writes while the slot `slow` has this wal_status, and returns how often in `written`.
write_while() {
    written=0
    while answers "$url" "SELECT wal_status FROM pg_replication_slots WHERE slot_name = 'slow'" "$1"; do
        ((written < 100)) || fail "the slot stays $1"
        write 2
        written=$((written + 2))
        sleep 1
    done
}

echo '[cluster]' >n0.toml
configure n0
"$meridian" init --config n0.toml &>n0.log || fail "$(cat n0.log)"
"$meridian" serve --config n0.toml &>n0.log &
await "the first node" sql "$url" -c 'CREATE TABLE IF NOT EXISTS t (note text)'
sql "$url" -c 'CREATE PUBLICATION p FOR TABLE t' -c "SELECT FROM pg_create_logical_replication_slot('slow', 'pgoutput')"
write 5
# Half of the changes are in a stream that has ended.
admin split m >/dev/null
write 5
sleep 10

for n in 1 2; do
    old=$! through=$router
    sed '/^\[\[node/,$d' n0.toml >n$n.toml
    configure n$n
    "$meridian" serve --config n$n.toml --join "$through" &>n$n.log &
    await "n$n to join" sql "$url" -c 'SELECT FROM t LIMIT 0'
    await "n$((n - 1)) to leave" admin node decommission n$((n - 1)) >/dev/null
    kill "$old" 2>/dev/null || true
    sleep 10
done
has_inserts slow 200
echo "ok: a lagging slot outlives two moves of the journal"

! says doctor 'slot' || fail "doctor warns too early: $(admin doctor)"
write_while reserved
expect "$url" "SELECT wal_status, safe_wal_size BETWEEN 1 AND 3000000 FROM pg_replication_slots" 'extended|t'
await "doctor's warning" says doctor 'slot slow holds [5-8]. %'
says status 'slot slow holds' || fail "the status names no slot"
sql "$url" -c "SELECT FROM pg_create_logical_replication_slot('later', 'pgoutput')"
write_while extended
write 4
await "the loss" says doctor 'slot slow is lost'
has_inserts later $((20 * (written + 4)))
sql "$url" -c "SELECT FROM pg_drop_replication_slot('slow')" \
    -c "SELECT FROM pg_replication_slot_advance('later', pg_current_wal_lsn())"
await "the end of the alarms" eval '! says doctor slot'
echo "ok: a forgotten slot warns, and is lost alone"

sql "$url" -c "CREATE SUBSCRIPTION broken CONNECTION '$url' PUBLICATION p WITH (connect = false)" \
    -c 'ALTER SUBSCRIPTION broken ENABLE' 2>/dev/null
await "doctor to name the subscription" says doctor 'subscription broken fails'
expect "$url" "SELECT last_error ~ 'slot.*does not exist' FROM pg_stat_subscription" t
sql "$url" -c "SELECT FROM pg_create_logical_replication_slot('broken', 'pgoutput')"
await "the end of that alarm" eval '! says doctor subscription'
echo "ok: a failing subscription is reported until it is repaired"
