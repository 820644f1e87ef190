#!/usr/bin/env bash
# Uses a cluster through pools of connections: pools.sh KV-CLI DIR
#
# KV-CLI is the built program; DIR is for what is kept.
set -euo pipefail
kv_cli=$(realpath "$1")
mkdir -p "$2"
kept=$(realpath "$2")
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
source "$here/server.sh"
type pgbench pgbouncer &>/dev/null || install postgresql pgbouncer || {
    echo "SKIPPED: pools, because pgbench or pgbouncer cannot be installed here: $(tail -1 "$kept/apt.log")"
    exit
}
serve
server_port=${url##*:}
server_port=${server_port%%/*}
port=$(python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])')

cat >"$dir/pgbouncer.ini" <<INI
[databases]
* = host=127.0.0.1 port=$server_port
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = $port
unix_socket_dir =
auth_type = trust
auth_file = $dir/users
pool_mode = transaction
max_client_conn = 500
default_pool_size = 10
server_reset_query_always = 1
INI
echo '"me" ""' >"$dir/users"
chmod a+rx "$dir"
run_bouncer=(pgbouncer "$dir/pgbouncer.ini")
# It refuses to run as root.
[[ $(id -u) != 0 ]] || run_bouncer=(setpriv --reuid nobody --regid nogroup --clear-groups "${run_bouncer[@]}")
"${run_bouncer[@]}" >"$dir/pgbouncer.log" 2>&1 &
bouncer=$!
trap 'kill "$bouncer" "$server" 2>/dev/null; wait; rm -rf "$dir"' EXIT

pooled=postgres://me@127.0.0.1:$port/meridian
for _ in {1..50}; do
    psql "$pooled" --command "SELECT 1" >/dev/null 2>&1 && break
    sleep 0.1
done
psql --quiet "$url" --command "CREATE TABLE counter (id int PRIMARY KEY, n int)" \
    --command "INSERT INTO counter SELECT n, 0 FROM generate_series(1, 1000) n" || fail "no table"
cat >"$dir/count.sql" <<'SQL'
\set a random(1, 1000)
BEGIN;
SET LOCAL statement_timeout = '60s';
UPDATE counter SET n = n + 1 WHERE id = :a;
COMMIT;
SQL

total=0
# count WHAT PGBENCH-ARGUMENT...
count() {
    local what=$1 done
    shift
    pgbench --no-vacuum --file "$dir/count.sql" --jobs 2 --time 5 --max-tries 100 "$@" >"$dir/pgbench.txt" 2>&1 ||
        fail "$what: $(cat "$dir/pgbench.txt")"
    done=$(sed -n 's/^number of transactions actually processed: \([0-9]*\).*/\1/p' "$dir/pgbench.txt")
    total=$((total + done))
    [[ $(psql -At "$url" --command "SELECT sum(n) FROM counter") == "$total" ]] || fail "$what: lost or repeated changes"
    echo "$what: $done transactions"
}
count "200 clients share 10 connections of pgbouncer" --client 200 "$pooled"
count "100 clients connect for each transaction" --client 100 --connect "$url"
