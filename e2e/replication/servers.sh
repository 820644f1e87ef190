# The three servers of run.sh, and how it waits for them. It sets here, meridian, kept, dir and
# patience. migrate.sh uses the functions too.
source "$here/../sql-clients/server.sh"
source "$here/../sql-clients/postgresql.sh"

declare -A nodes=()

# sql URL OPTION...
sql() {
    psql --no-psqlrc -Atq --set ON_ERROR_STOP=1 "$1" "${@:2}"
}

# answers URL QUERY EXPECTED
answers() {
    [[ $(sql "$1" -c "$2") == "$3" ]]
}

# expect URL QUERY EXPECTED
expect() {
    local found
    found=$(sql "$1" -c "$2")
    [[ $found == "$3" ]] || fail "$1 answers '$found' instead of '$3' to: $2"
}

# Repeats a command until it succeeds, with growing pauses: await WHAT COMMAND...
await() {
    local end=$((SECONDS + patience)) pauses=(0.1 0.2 0.5 1 1 2) tries=0
    until "${@:2}" 2>"$dir/attempt.log"; do
        ((SECONDS < end)) || fail "waited $patience s for $1. $(cat "$dir/attempt.log")"
        sleep "${pauses[tries++]:-2}"
    done
}

# start_database NAME PORT
start_database() {
    local scratch=$dir/$1
    mkdir "$scratch"
    [[ $(id -u) != 0 ]] || chown nobody "$scratch"
    postgres initdb --username postgres --auth trust --encoding UTF8 --locale C --no-sync
    sed -i '1i host all shop 127.0.0.1/32 scram-sha-256' "$scratch/data/pg_hba.conf"
    postgres pg_ctl start --log "$scratch/log" --options "-k '' -h 127.0.0.1 -p $2 -F -c wal_level=logical \
        -c autovacuum=off -c jit=off -c wal_retrieve_retry_interval=1s -c max_worker_processes=16 \
        -c max_logical_replication_workers=12"
}

start_node() {
    "$meridian" serve --config "$dir/cluster.toml" --node "$1" &>>"$dir/$1.log" &
    nodes[$1]=$!
}

# A read could come from a cache of the SQL node.
await_meridian() {
    await "a commit in Meridian" sql "$meridian_server/postgres" -c 'CREATE TABLE IF NOT EXISTS alive (n int)' \
        -c 'INSERT INTO alive VALUES (1)'
}

# Kills nodes of Meridian, and starts them again: crash NODE...
crash() {
    local node
    for node; do
        kill -KILL "${nodes[$node]}" || fail "the node $node had ended"
        wait "${nodes[$node]}" 2>/dev/null || true
        start_node "$node"
    done
    await_meridian
}

# free_ports COUNT
free_ports() {
    python3 -c 'import socket, sys
sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(int(sys.argv[1]))]
print(*(one.getsockname()[1] for one in sockets))' "$1"
}

# Sets source_server, meridian_server and sink_server: URLs without a database.
start_servers() {
    local store_port node_port sql_port sink_port
    read -r source_port store_port node_port sql_port sink_port <<<"${PORTS:-$(free_ports 5)}"
    source_server=postgres://postgres@127.0.0.1:$source_port
    meridian_server=postgres://postgres@127.0.0.1:$sql_port
    sink_server=postgres://postgres@127.0.0.1:$sink_port
    start_database source "$source_port"
    start_database sink "$sink_port"
    python3 -c 'import secrets; print(secrets.token_hex(32))' >"$dir/subscription.key"
    cat >"$dir/cluster.toml" <<TOML
[cluster]
subscription_key_file = "subscription.key"
[[node]]
name = "store"
address = "127.0.0.1:$store_port"
roles = ["journal", "adjudicator", "storage", "query", "router"]
clock = { source = "fixed", bound_us = 50 }
data_dir = "store"
[[node]]
name = "sql"
address = "127.0.0.1:$node_port"
postgres = "127.0.0.1:$sql_port"
roles = ["query", "sql"]
clock = { source = "fixed", bound_us = 50 }
TOML
    "$meridian" init --config "$dir/cluster.toml" &>"$dir/store.log" || fail "$(cat "$dir/store.log")"
    start_node store
    start_node sql
    await_meridian
}

last_errors() {
    local log server
    for log in "$dir"/{source/log,store.log,sql.log,sink/log}; do
        echo "--- the last errors in ${log#"$dir/"}"
        grep -sE 'WARN|ERROR|FATAL|PANIC|panicked|DETAIL' "$log" | tail -n 12 | cut -c 1-400
    done
    for log in "$dir"/{migrate,pgbench}.log; do
        [[ ! -e $log ]] || { echo "--- the end of ${log#"$dir/"}" && tail -n 20 "$log"; }
    done
    for server in ${from:+"$from"} ${through:-} ${to:-}; do
        echo "--- the slots and subscriptions of $server"
        timeout 10 psql --no-psqlrc -Atq "$server" \
            -c 'SELECT slot_name, active, confirmed_flush_lsn, pg_current_wal_lsn() FROM pg_replication_slots' \
            -c 'TABLE pg_stat_subscription' -c 'SELECT srrelid::regclass, srsubstate FROM pg_subscription_rel'
    done
}

# For the end of the script. After a failure it keeps the logs.
stop_servers() {
    local status=$? name
    set +e
    if ((status != 0)); then
        last_errors >&2
        cp "$dir"/*.log "$kept"
        for name in source sink; do cp "$dir/$name/log" "$kept/$name.log"; done
        echo "The logs are in $kept" >&2
    fi
    # shellcheck disable=SC2046 # one word for each process
    { kill -KILL $(jobs -p) && wait; } 2>/dev/null
    for name in source sink; do scratch=$dir/$name stop_postgres; done
    rm -rf "$dir"
}
