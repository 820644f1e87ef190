#!/usr/bin/env bash
# Measures large UPDATEs beside PostgreSQL: large.sh MERIDIAN POSTGRES-URL [ROWS…]
#
# MERIDIAN is the built server. It runs as one node with the store, and one for SQL that may use
# 1 GiB. In both systems, the script replaces the tables `large` and `other`. While an UPDATE runs,
# pgbench commits 50 times a second to the other table.
set -euo pipefail
meridian=$(realpath "$1")
postgres=$2
shift 2
sizes=("${@:-500000 5000000}")
source "$(dirname "${BASH_SOURCE[0]}")/server.sh"

dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"
read -r store_port sql_port postgres_port < <(python3 -c 'import socket
sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(3)]
print(*(one.getsockname()[1] for one in sockets))')
cat >cluster.toml <<TOML
[cluster]
[[node]]
name = "store"
address = "127.0.0.1:$store_port"
roles = ["journal", "adjudicator", "storage", "query", "router"]
clock = { source = "fixed", bound_us = 50 }
data_dir = "store"
[[node]]
name = "sql"
address = "127.0.0.1:$sql_port"
postgres = "127.0.0.1:$postgres_port"
roles = ["query", "sql"]
clock = { source = "fixed", bound_us = 50 }
TOML
"$meridian" init --config cluster.toml >log 2>&1 || fail "$(cat log)"
"$meridian" serve --config cluster.toml --node store >>log 2>&1 &
(ulimit -d $((1 << 20)) && exec "$meridian" serve --config cluster.toml --node sql) >>log 2>&1 &
sql_node=$!
ours=postgres://me@127.0.0.1:$postgres_port/meridian
until psql --no-psqlrc "$ours" --command 'TABLE pg_database' &>/dev/null; do
    ((SECONDS < 60)) || fail "$ours does not answer: $(cat log)"
    sleep 0.2
done
printf '%s\n' '\set id random(1, 1000)' 'UPDATE other SET n = n + 1 WHERE id = :id' >other.sql

sql() {
    PGOPTIONS='-c client_min_messages=error' psql --no-psqlrc -Atq --set ON_ERROR_STOP=1 "$url" "${@/#/--command=}"
}

# Prints the time of a statement, and the p99 of the other commits meanwhile.
measure() {
    rm -f latencies.*
    pgbench --no-vacuum --file other.sql --client 8 --rate 50 --time 3600 --log --log-prefix latencies "$url" &>/dev/null &
    local began=$EPOCHREALTIME other=$!
    sql "$1"
    local ended=$EPOCHREALTIME
    # This signal ends its time.
    kill -ALRM $other && wait $other
    cut -d' ' -f3 latencies.* | sort -n | awk -v began="$began" -v ended="$ended" \
        '{ all[NR] = $1 } END { printf "%.1f s, p99 %.0f ms", ended - began, all[int(NR * 0.99) + 1] / 1000 }'
}

for rows in ${sizes[*]}; do
    for url in "$postgres" "$ours"; do
        sql 'DROP TABLE IF EXISTS large, other' \
            'CREATE TABLE other (id int PRIMARY KEY, n int)' \
            'INSERT INTO other SELECT generate_series(1, 1000), 0' \
            'CREATE TABLE large (id int PRIMARY KEY, a int, b int, n int)' \
            'CREATE INDEX ON large (a)' 'CREATE INDEX ON large (b)' \
            "INSERT INTO large SELECT g, g * 7919::bigint % $rows, g % 1000, 0 FROM generate_series(1, $rows) g" \
            'VACUUM ANALYZE large' CHECKPOINT
        plain=$(measure 'UPDATE large SET n = n + 1')
        sql 'VACUUM large' CHECKPOINT
        indexed=$(measure 'UPDATE large SET a = a + 1, b = b + 1')
        [[ $(sql 'SELECT sum(n), count(*) FILTER (WHERE b = 0) FROM large') == "$rows|0" ]] || fail "wrong sums"
        [[ $url == "$ours" ]] && name=Meridian || name=PostgreSQL
        echo "$name, $rows rows: another column $plain; both indexed columns $indexed"
    done
    echo "Peak memory of the SQL node: $(awk '/VmHWM/ { print int($2 / 1024) }' /proc/$sql_node/status) MiB"
done
