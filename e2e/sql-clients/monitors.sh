#!/usr/bin/env bash
# Does known work on two SQL servers, and checks what stock monitors show of it: monitors.sh KV-CLI DIR
#
# KV-CLI is the built program; DIR keeps what is installed for the next run. The monitors are Debian's
# prometheus-postgres-exporter and pg_activity. With POSTGRES=postgres://USER@HOST:PORT/DATABASE, an
# otherwise idle PostgreSQL stands for both servers, which checks the expected figures.
set -euo pipefail
kv_cli=$(realpath "$1")
mkdir -p "$2"
kept=$(realpath "$2")
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
source "$here/server.sh"

exporter=$kept/exporter/usr/bin/prometheus-postgres-exporter
if [[ ! -x $exporter ]]; then
    # Only unpacked: an installation would start it. Installing nothing updates the lists of packages.
    mkdir -p "$kept/exporter"
    install && (cd "$kept/exporter" && apt-get download -qq prometheus-postgres-exporter &&
        dpkg-deb --extract ./*.deb . && rm ./*.deb) || fail "prometheus-postgres-exporter cannot be installed"
fi
pg_activity=$kept/monitors/bin/pg_activity
if [[ ! -x $pg_activity ]]; then
    python3 -m venv "$kept/monitors"
    "$kept/monitors/bin/pip" install --quiet --disable-pip-version-check 'pg_activity[psycopg]>=3.6,<3.7'
fi

if [[ -n ${POSTGRES:-} ]]; then
    dir=$(mktemp -d) urls=("$POSTGRES" "$POSTGRES")
else
    serve --regions 3 --delay a-b=1ms,a-w=1ms,b-w=1ms
    for _ in {1..100}; do
        mapfile -t urls < <(grep -o 'postgres://[^ ]*' "$dir/server.log")
        ((${#urls[@]} < 2)) || break
        sleep 0.1
    done
    ((${#urls[@]} == 2)) || fail "the cluster does not have two SQL servers: $(cat "$dir/server.log")"
fi
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
shop=shop_$$
a=${urls[0]%/*}/$shop b=${urls[1]%/*}/$shop

# sql URL ARGUMENT...
sql() {
    psql --no-psqlrc --set ON_ERROR_STOP=1 --quiet --no-align --tuples-only "$@"
}

# Starts an exporter, and sets `port`: export_from URL ARGUMENT...
export_from() {
    port=$(python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])')
    DATA_SOURCE_NAME="$1?sslmode=disable" "$exporter" --web.listen-address "127.0.0.1:$port" "${@:2}" \
        >>"$dir/exporter.log" 2>&1 &
}

# Stores the metrics of the last exporter in a file, which `figure` then reads: scrape NAME
scrape() {
    metrics=$dir/$1.txt
    curl --silent --fail --retry 20 --retry-delay 1 --retry-connrefused --output "$metrics" \
        "http://127.0.0.1:$port/metrics" || fail "the exporter does not answer: $(cat "$dir/exporter.log")"
    if ! grep -qx 'pg_up 1' "$metrics" || ! grep -qx 'pg_exporter_last_scrape_error 0' "$metrics" ||
        grep -q '^pg_scrape_collector_success.* 0$' "$metrics" || grep -q level=error "$dir/exporter.log"; then
        fail "a scrape has an error: $(cat "$dir/exporter.log")"
    fi
}

# The value of a metric of the shop, as an integer: figure NAME [LABEL]
figure() {
    awk -v name="$1{" -v database="datname=\"$shop\"" -v label="${2:-datname}" '
        index($0, name) == 1 && index($0, database) && index($0, label) { printf "%.0f", $NF; found++ }
        END { exit found != 1 }' "$metrics" || fail "not exactly one $*"
}

# How much a counter of pg_stat_database has grown since the first scrape.
growth() {
    echo $(($(figure "pg_stat_database_$1") - $(metrics=$dir/before.txt figure "pg_stat_database_$1")))
}

# expect WHAT FOUND LEAST [MOST]
expect() {
    [[ -n $2 ]] && (($2 >= $3 && $2 <= ${4:-$3})) || fail "$1 is $2, and not $3${4:+ to $4}"
    echo "$1: $2"
}

# Waits for a number of sessions of the shop that meet a condition: await COUNT CONDITION
await() {
    local query="SELECT count(*) FROM pg_stat_activity WHERE datname = '$shop' AND backend_type = 'client backend'"
    for _ in {1..100}; do
        [[ $(sql "${urls[0]}" --command "$query AND $2") != "$1" ]] || return 0
        sleep 0.1
    done
    fail "there are not $1 sessions with $2"
}

sql "${urls[0]}" --command "CREATE DATABASE $shop" --command "ALTER DATABASE $shop SET meridian.read_committed = on"
sql "$a" --command "CREATE TABLE item (id int PRIMARY KEY, note text) WITH (autovacuum_enabled = off)"
await 0 true
export_from "${urls[0]}"
scrape before

# Each server inserts 1,000 rows, reads 20 and then all, updates 100, deletes 10, and rolls back.
first=1
for server in "$a" "$b"; do
    {
        echo "INSERT INTO item SELECT n, repeat('x', 500) FROM generate_series($first, $first + 999) n;"
        seq -f "SELECT note FROM item WHERE id = %g;" "$first" $((first + 19))
        echo "SELECT count(*) FROM item WHERE note = 'none';"
        echo "SET enable_seqscan = off; SET enable_bitmapscan = off;"
        echo "UPDATE item SET note = 'sold' WHERE id BETWEEN $first AND $first + 99;"
        echo "DELETE FROM item WHERE id BETWEEN $first + 200 AND $first + 209;"
        echo "BEGIN; INSERT INTO item VALUES (-1); ROLLBACK;"
    } | sql "$server" >/dev/null
    first=$((first + 1000))
done
sql "$b" --command "SET work_mem = '64kB'" \
    --command "SELECT md5(n::text) FROM generate_series(1, 20000) n ORDER BY 1" >/dev/null
await 0 true
scrape after
# PostgreSQL also counts a transaction for each connection, and those of autovacuum.
expect "commits" "$(growth xact_commit)" 54 62
expect "rollbacks" "$(growth xact_rollback)" 2
expect "inserted rows" "$(growth tup_inserted)" 2002
expect "updated rows" "$(growth tup_updated)" 200
expect "deleted rows" "$(growth tup_deleted)" 20
expect "sessions" "$(growth sessions)" 3
expect "temporary files" "$(growth temp_files)" 1 3
expect "temporary bytes" "$(growth temp_bytes)" 500000 9000000
# An empty database of PostgreSQL has 8 MB.
expect "size" "$(figure pg_database_size_bytes)" 800000 10000000

# On the other server, one session is idle with a lock and one runs. A third waits on this one.
mkfifo "$dir/idle"
sql "$b" <"$dir/idle" &>/dev/null &
exec 3>"$dir/idle"
echo "BEGIN; LOCK item;" >&3
await 1 "state = 'idle in transaction' AND query LIKE 'LOCK%'"
sql "$b" --command "SELECT pg_sleep(600) AS runaway" &>/dev/null &
sql "$a" --command "BEGIN; LOCK item IN SHARE MODE; COMMIT" &>/dev/null &
await 1 "query LIKE '%runaway'"
await 1 "wait_event_type = 'Lock'"
scrape busy
expect "connections" "$(figure pg_stat_database_numbackends)" 3
expect "active sessions" "$(figure pg_stat_activity_count 'state="active"')" 2
expect "idle transactions" "$(figure pg_stat_activity_count 'state="idle in transaction"')" 1
expect "exclusive locks" "$(figure pg_locks_count 'mode="accessexclusivelock"')" 1

# Presses a key when pg_activity has shown a screen: press_after TITLE KEY
press_after() {
    for _ in {1..300}; do
        ! grep -q "$1 QUERIES" "$dir/raw.txt" || break
        sleep 0.1
    done
    printf %s "$2"
}

# Goes through its three screens, in a terminal. The options only add to what it asks.
watch_with_pg_activity() {
    local command="stty rows 50 cols 250; '$pg_activity' --db-size --tempfiles --walreceiver '${urls[0]}'"
    touch "$dir/raw.txt"
    { press_after RUNNING 2 && press_after WAITING 3 && press_after BLOCKING q; } |
        TERM=xterm timeout 120 script --quiet --return --command "$command" /dev/null >"$dir/raw.txt" ||
        fail "pg_activity: $(tail -20 "$dir/raw.txt")"
    sed -E 's/\x1b(\[[0-9;?]*[a-zA-Z]|\(B)//g' "$dir/raw.txt" >"$dir/screens.txt"
}

# shows WHAT FROM-LINE PATTERN
shows() {
    awk -v from="$2" -v pattern="$3" '/ QUERIES/ { on = 0 } $0 ~ from { on = 1 } on && $0 ~ pattern { found = 1 }
        END { exit !found }' "$dir/screens.txt" || fail "pg_activity does not show $1: $(grep -A3 QUERIES "$dir/screens.txt")"
    echo "pg_activity shows $1"
}

watch_with_pg_activity
shows "the size" "Global:" "[1-9][0-9.]*[KM] dbs size"
shows "the sessions by their states" "Sessions:" " 3 active.* 1 idle in txn.* 1 waiting"
shows "the query on the other server" "RUNNING QUERIES" "$shop.*active.*pg_sleep"
shows "the session that waits" "WAITING QUERIES" "$shop.*ShareLock.*active.*LOCK item IN SHARE MODE"
shows "the session that blocks it" "BLOCKING QUERIES" "$shop.*AccessExclusive.*idle in trans"
sql "${urls[0]}" --command "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = '$shop'" >/dev/null
exec 3>&-
await 0 true

# The queries for tables are an example that comes with the exporter. They run in the shop.
awk '/^pg_/ { on = /^pg_(stat|statio)_user_tables:|^pg_postmaster:|^pg_replication:/ } on' \
    "$kept/exporter/usr/share/doc/prometheus-postgres-exporter/examples/queries.yaml" >"$dir/queries.yaml"
export_from "$b" --extend.query-path "$dir/queries.yaml"
scrape tables
# PostgreSQL scans the empty table for its primary key, and its planner looks into the index.
expect "sequential scans" "$(figure pg_stat_user_tables_seq_scan)" 2 3
expect "their rows" "$(figure pg_stat_user_tables_seq_tup_read)" 2990
expect "index scans" "$(figure pg_stat_user_tables_idx_scan)" 44
expect "their rows" "$(figure pg_stat_user_tables_idx_tup_fetch)" 260
expect "live rows" "$(figure pg_stat_user_tables_n_live_tup)" 1980
expect "changed rows" "$(figure pg_stat_user_tables_n_mod_since_analyze)" 2220
sql "${urls[0]}" --command "DROP DATABASE $shop WITH (FORCE)"
