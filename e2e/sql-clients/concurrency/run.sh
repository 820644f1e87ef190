#!/usr/bin/env bash
# Runs concurrent clients over two SQL nodes, with READ COMMITTED and without: run.sh MERIDIAN
#
# MERIDIAN is the built server. Further arguments go to the patterns, such as `--clients 8 --rounds
# 20`. With POSTGRES_URL they also run there, which checks the patterns themselves; they replace the
# schemas that have their names.
set -euo pipefail
meridian=$(realpath "$1")
shift
source "$(dirname "${BASH_SOURCE[0]}")/../../python.sh"
cd "$(dirname "${BASH_SOURCE[0]}")"
source ../server.sh

install_python_packages
lint_python
[[ -z ${POSTGRES_URL:-} ]] || "$python" -m patterns "$POSTGRES_URL" "$@"

dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
read -r first second sql_first sql_second < <("$python" -c 'import socket
sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(4)]
print(*(one.getsockname()[1] for one in sockets))')

# node NAME PORT SQL-PORT ROLES
node() {
    printf '[[node]]\nname = "%s"\naddress = "127.0.0.1:%s"\npostgres = "127.0.0.1:%s"\n' "$1" "$2" "$3"
    printf 'roles = [%s]\nclock = { source = "fixed", bound_us = 50 }\n' "$4"
}
{
    # Advisory locks and tables of the first database lie in different ranges.
    printf '%s\n' '[cluster]' '[[cluster.range]]' '[[cluster.range]]' "start = '\\xffSm'"
    node first "$first" "$sql_first" '"journal", "adjudicator", "storage", "query", "router", "sql"'
    echo 'data_dir = "first"'
    node second "$second" "$sql_second" '"query", "sql"'
} >"$dir/cluster.toml"
"$meridian" init --config "$dir/cluster.toml" >"$dir/log" 2>&1 || fail "$(cat "$dir/log")"
for name in first second; do
    "$meridian" serve --config "$dir/cluster.toml" --node $name >>"$dir/log" 2>&1 &
done

servers=("postgres://me@127.0.0.1:$sql_first" "postgres://me@127.0.0.1:$sql_second")
for server in "${servers[@]}"; do
    deadline=$((SECONDS + 60))
    until psql --no-psqlrc "$server/meridian" --command 'TABLE pg_database' &>/dev/null; do
        ((SECONDS < deadline)) || fail "$server does not answer: $(cat "$dir/log")"
        sleep 0.2
    done
done
psql --no-psqlrc --quiet --set ON_ERROR_STOP=1 "${servers[0]}/meridian" --command 'CREATE DATABASE plain' \
    --command 'ALTER DATABASE meridian SET meridian.read_committed = on'

# Side by side, because much of the time goes to waiting for locks.
"$python" -m patterns "${servers[@]/%//plain}" --snapshot "$@" >"$dir/plain.txt" 2>&1 &
plain=$!
failed=()
echo "With meridian.read_committed = on:"
"$python" -m patterns "${servers[@]/%//meridian}" "$@" || failed+=("with READ COMMITTED")
wait "$plain" || failed+=("by default")
echo "By default:"
cat "$dir/plain.txt"
((${#failed[@]} == 0)) || fail "patterns ${failed[*]}"
