#!/usr/bin/env bash
# Replicates into Meridian and out again, with real programs: run.sh KV-CLI MERIDIAN DIR [PART...]
#
#   source (PostgreSQL) ──kv-cli migrate──> Meridian ──CREATE SUBSCRIPTION──> sink (PostgreSQL)
#
# Each part has its own databases, and can run alone. DIR gets the logs after a failure. ROWS is the
# size of the large transaction, and PATIENCE the seconds after which a wait fails. PORTS may name
# the five ports of the servers.
set -euo pipefail
kv_cli=$(realpath "$1")
meridian=$(realpath "$2")
mkdir -p "$3"
kept=$(realpath "$3")
parts=("${@:4}")
((${#parts[@]} > 0)) || parts=(refusals recvlogical types partitions roots pgbench)
rows=${ROWS:-1000000}
patience=${PATIENCE:-$((120 + rows / 1000))}
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
source "$here/servers.sh"

# Creates a database in each server. The source's belongs to a user who is no superuser.
new_databases() {
    name=$1
    from=$source_server/$name through=$meridian_server/$name to=$sink_server/$name
    owner=postgres://shop:it%27s%20secret@127.0.0.1:$source_port/$name
    sql "$source_server/postgres" -c "CREATE DATABASE $name OWNER shop"
    sql "$meridian_server/postgres" -c "CREATE DATABASE $name"
    sql "$sink_server/postgres" -c "CREATE DATABASE $name"
}

# Runs kv-cli migrate, and kills it after some seconds: migrate_for SECONDS OPTION...
migrate_for() {
    local options=("${@:2}")
    [[ $* == *--data-only* ]] || options+=(--no-owner)
    timeout --foreground --signal KILL "$1" "$kv_cli" migrate "$owner" --to "$through" "${options[@]}" \
        &>"$dir/migrate.log"
}

migrate() {
    migrate_for "$patience" "$@" || fail "kv-cli migrate $* has ended with $?"
}

# refused OPTION PATTERN...
refused() {
    local status=0 pattern
    migrate_for "$patience" ${1:+"$1"} || status=$?
    ((status == 1)) || fail "kv-cli migrate $1 has ended with $status, not 1"
    for pattern in "${@:2}"; do
        grep -qE "$pattern" "$dir/migrate.log" || fail "kv-cli migrate $1 does not say: $pattern"
    done
    ! grep -q secret "$dir/migrate.log" || fail "kv-cli migrate $1 shows the password"
}

is_over() {
    answers "$through" "SELECT count(*) FROM pg_namespace WHERE nspname ~ '^meridian_migrate'" 0
}

nothing_is_left() {
    expect "$from" 'SELECT count(*) FROM pg_replication_slots WHERE database = current_database()' 0
    expect "$from" 'SELECT count(*) FROM pg_publication' 0
    expect "$through" 'SELECT count(*) FROM pg_subscription' 0
    is_over || fail "the migration's schema is left"
}

# Lets the sink follow Meridian.
subscribe() {
    pg_dump --schema-only --no-owner --no-publications "$from" | sql "$to" >/dev/null
    sql "$through" -c 'CREATE PUBLICATION back FOR ALL TABLES'
    sql "$to" -c "CREATE SUBSCRIPTION back CONNECTION '$through' PUBLICATION back"
    await "the sink's copy" answers "$to" "SELECT bool_and(srsubstate = 'r') FROM pg_subscription_rel" t
}

unsubscribe() {
    sql "$to" -c 'DROP SUBSCRIPTION back'
    expect "$through" 'SELECT count(*) FROM pg_replication_slots' 0
}

# Commits a row in the first database, and waits for it in the others: drain URL URL...
drain() {
    local url
    sql "$1" -c "INSERT INTO mark VALUES ($((++marks)))"
    for url in "${@:2}"; do
        await "the changes to reach $url" answers "$url" 'SELECT max(id) FROM mark' "$marks"
    done
}

# Compares all tables, without the checksums of kv-cli: same URL URL...
same() {
    local table url tables=0
    while read -r table; do
        for url; do
            sql "$url" -c "COPY (SELECT * FROM $table) TO STDOUT" | sort >"$dir/found"
            [[ $url != "$1" ]] || cp "$dir/found" "$dir/expected"
            cmp -s "$dir/expected" "$dir/found" ||
                fail "$table differs in $url: $(diff "$dir/expected" "$dir/found" | head -n 10 | cut -c 1-600)"
        done
        tables=$((tables + 1))
    done < <(sql "$from" -c "SELECT oid::regclass FROM pg_class WHERE relkind = 'r' AND oid >= 16384")
    ((tables > 1)) || fail "only $tables tables were compared"
    echo "$tables tables are equal in $# databases"
}

# What kv-cli migrate reports and refuses, and that it can be abandoned.
part_refusals() {
    sql "$owner" -c 'CREATE TABLE item (id serial PRIMARY KEY, n int)' -c 'INSERT INTO item (n) VALUES (1), (2)' \
        -c 'CREATE TABLE keyless (n int)' -c 'INSERT INTO keyless VALUES (1)' \
        -c 'CREATE TABLE page (id int PRIMARY KEY, body gtsvector)' -c 'CREATE UNLOGGED TABLE cache (id int)'
    sql "$from" -c 'CREATE TABLE others (id int PRIMARY KEY)' -c 'GRANT SELECT ON others TO shop' \
        -c 'ALTER ROLE shop NOREPLICATION'
    local problems=('ALTER TABLE public.keyless REPLICA IDENTITY FULL' 'ALTER ROLE shop REPLICATION' public.others)
    refused --check "${problems[@]}" 'table page .*gtsvector' 'public.cache.*unlogged'
    refused --skip-unsupported "${problems[@]}"
    sql "$from" -c 'ALTER TABLE keyless REPLICA IDENTITY FULL' -c 'ALTER ROLE shop REPLICATION' \
        -c 'ALTER TABLE others OWNER TO shop'
    refused '' skip-unsupported
    mv "$dir"/subscription.{key,away}
    refused --skip-unsupported 'problem: .*key file'
    mv "$dir"/subscription.{away,key}
    migrate --check --skip-unsupported
    expect "$through" "SELECT to_regclass('item') IS NULL" t
    nothing_is_left

    migrate --skip-unsupported
    expect "$through" 'SELECT sum(n) FROM item' 3
    sql "$through" -c 'UPDATE item SET n = 5 WHERE id = 2'
    refused --cutover 'public.item.*differ'
    sql "$through" -c 'UPDATE item SET n = 2 WHERE id = 2'
    sql "$owner" -c 'CREATE TABLE late (id int PRIMARY KEY)'
    refused --cutover public.late
    sql "$owner" -c 'DROP TABLE late'

    echo 'UPDATE item SET n = n + 1' >"$dir/writer.sql"
    pgbench --no-vacuum --file "$dir/writer.sql" --rate 200 --time 3600 "$owner" &>"$dir/pgbench.log" &
    local writer=$!
    await "the writer" answers "$from" 'SELECT sum(n) > 3 FROM item' t
    refused --cutover 'still written'
    # This signal ends its time.
    kill -ALRM $writer && wait $writer || fail "the writer has failed"

    # A second migration must not take the slot of the first.
    sql "$meridian_server/postgres" -c 'CREATE DATABASE second'
    through=$meridian_server/second refused --skip-unsupported 'another migration'
    migrate --abandon
    nothing_is_left
    refused --skip-unsupported 'not empty'

    # A schema that the user has adapted. Then the source is freed while Meridian is down.
    through=$meridian_server/second
    sql "$through" -c 'CREATE TABLE item (id serial PRIMARY KEY, n int)' -c 'CREATE TABLE page (id int, body text)'
    migrate --data-only --skip-unsupported
    expect "$through" 'SELECT count(*) FROM item' 2
    kill -KILL "${nodes[sql]}"
    wait "${nodes[sql]}" 2>/dev/null || true
    migrate_for "$patience" --abandon && fail "kv-cli migrate --abandon does not miss Meridian"
    expect "$from" 'SELECT count(*) FROM pg_replication_slots' 0
    start_node sql
    await_meridian
    migrate --abandon
    nothing_is_left
}

# pg_recvlogical reads a slot of Meridian, and continues where it has stopped.
part_recvlogical() {
    local slot=(--dbname "$through" --slot reader --no-loop)
    receive() {
        rm -f "$dir/received"
        timeout "$patience" pg_recvlogical "${slot[@]}" --start --file "$dir/received" --option proto_version=1 \
            --option publication_names=words --endpos "$(sql "$through" -c 'SELECT pg_current_wal_lsn()')" ||
            fail "pg_recvlogical has ended with $?"
        local found
        found=$(grep -aoE 'word-[a-z]+' "$dir/received" | xargs) || true
        [[ $found == "$1" ]] || fail "pg_recvlogical has received '$found' instead of '$1'"
    }
    sql "$through" -c 'CREATE TABLE word (word text PRIMARY KEY)' -c 'CREATE TABLE private (word text)' \
        -c 'CREATE PUBLICATION words FOR TABLE word' -c "INSERT INTO word VALUES ('word-early')"
    pg_recvlogical "${slot[@]}" --create-slot --plugin pgoutput
    sql "$through" -c "INSERT INTO word VALUES ('word-one'), ('word-two')" \
        -c "INSERT INTO private VALUES ('word-private')" -c "BEGIN; INSERT INTO word VALUES ('word-undone'); ROLLBACK" \
        -c "UPDATE word SET word = 'word-three' WHERE word = 'word-two'"
    receive 'word-one word-two word-two word-three'
    sql "$through" -c "DELETE FROM word WHERE word = 'word-early'"
    await "the slot to be free" answers "$through" 'SELECT active FROM pg_replication_slots' f
    receive word-early
    await "the slot to be dropped" pg_recvlogical "${slot[@]}" --drop-slot
    expect "$through" 'SELECT count(*) FROM pg_replication_slots' 0
}

# Types, large values and difficult transactions pass through Meridian, and later begin there.
part_types() {
    sql "$owner" --file "$here/types.sql" -c 'CREATE TABLE mark (id int PRIMARY KEY)'
    migrate
    subscribe
    same "$from" "$through" "$to"
    sql "$owner" --set n=1 --file "$here/changes.sql" >/dev/null
    drain "$from" "$through" "$to"
    same "$from" "$through" "$to"

    migrate --cutover
    nothing_is_left
    expect "$through" "SELECT nextval('sample_id_seq'), nextval('countdown'), nextval('unused'), seats(), n
        FROM crowd" '7|-2|1|3|3'
    sql "$to" -c 'ALTER SUBSCRIPTION back SET (binary = true)'
    drain "$through" "$to"
    sql "$through" --set n=2 --file "$here/changes.sql" >/dev/null
    drain "$through" "$to"
    same "$through" "$to"
    unsubscribe
}

# Partitioned tables pass through Meridian as their partitions, and later begin there.
part_partitions() {
    sql "$owner" --file "$here/partitions.sql" -c 'CREATE TABLE mark (id int PRIMARY KEY)'
    migrate
    ! grep 'the source has .*; Meridian has' "$dir/migrate.log" || fail "kv-cli migrate finds other definitions"
    subscribe
    sql "$owner" -c 'CALL trade(100)'
    drain "$from" "$through" "$to"
    same "$from" "$through" "$to"

    sql "$owner" -c 'ALTER TABLE refund DETACH PARTITION refund_0'
    refused --cutover 'partition public.refund_0: the source has none'
    sql "$owner" -c 'ALTER TABLE refund ATTACH PARTITION refund_0 FOR VALUES WITH (MODULUS 2, REMAINDER 0)'
    migrate --cutover
    nothing_is_left
    sql "$through" -c 'CALL trade(200)'
    drain "$through" "$to"
    same "$through" "$to"
    unsubscribe
}

# has_sales URL URL
has_sales() {
    local query='SELECT id, day, shop, amount, note FROM sale ORDER BY id'
    answers "$2" "$query" "$(sql "$1" -c "$query")"
}

# A plain table follows partitions, and partitions follow a plain table: each through its root.
part_roots() {
    local plain='CREATE TABLE sale (id int, day date, shop text, amount int, note text, PRIMARY KEY (id, day, shop))'
    local ready="SELECT bool_and(srsubstate = 'r') FROM pg_subscription_rel" url
    local publish=(-c 'CREATE PUBLICATION root FOR TABLE sale WITH (publish_via_partition_root)'
        -c 'CREATE PUBLICATION leaf FOR TABLE sale_east')
    for url in "$from" "$through"; do sql "$url" --file "$here/partitions.sql" "${publish[@]}"; done
    sql "$through" -c 'DROP TABLE refund; TRUNCATE sale' \
        -c "CREATE SUBSCRIPTION s CONNECTION '$from' PUBLICATION root, leaf"
    sql "$to" -c "$plain" -c "CREATE SUBSCRIPTION back CONNECTION '$through' PUBLICATION root"
    for url in "$through" "$to"; do await "the copy" answers "$url" "$ready" t; done
    sql "$from" -c 'CALL trade(100)'
    await "the changes" has_sales "$from" "$to"
    sql "$from" -c 'TRUNCATE sale CASCADE' -c 'CALL trade(200)'
    await "the truncation" has_sales "$from" "$to"

    # The updates of a plain table move rows only in the subscriber.
    sql "$through" -c 'DROP SUBSCRIPTION s'
    sql "$from" -c 'CREATE TABLE kept AS TABLE sale' -c 'DROP TABLE sale CASCADE' -c "$plain" \
        -c 'INSERT INTO sale SELECT id, day, shop, amount, note FROM kept' -c 'ALTER PUBLICATION root ADD TABLE sale'
    sql "$through" -c "CREATE SUBSCRIPTION s CONNECTION '$from' PUBLICATION root WITH (copy_data = false)"
    sql "$from" -c 'CALL trade(300)' -c 'ALTER TABLE sale REPLICA IDENTITY FULL' -c 'CALL trade(400)'
    for url in "$through" "$to"; do await "the moved rows" has_sales "$from" "$url"; done
    sql "$through" -c 'DROP SUBSCRIPTION s'
    unsubscribe
}

# Succeeds when a database has the large transaction. Fails the test if it shows a part of one.
has_large_transaction() {
    local found
    found=$(sql "$1" -c "SELECT (SELECT count(*) FROM large WHERE id IN (1, $rows)),
        (SELECT sum(bbalance) FROM pgbench_branches) = (SELECT sum(tbalance) FROM pgbench_tellers)") || return
    [[ $found == [02]'|t' ]] || fail "$1 shows a part of a transaction: $found" 2>&4
    [[ $found == '2|t' ]]
}

# Kills kv-cli migrate later and later, until a command succeeds: kill_until COMMAND OPTION...
kill_until() {
    local tenths=1 kills=0 status
    until "$1"; do
        ((tenths < 10 * patience)) || fail "kv-cli migrate ${*:2} gets nowhere"
        status=0
        migrate_for "$((tenths / 10)).$((tenths % 10))" "${@:2}" || status=$?
        ((status == 0 || status == 124 || status == 137)) || fail "kv-cli migrate ${*:2} has ended with $status"
        ((status == 0)) || kills=$((kills + 1))
        tenths=$((2 * tenths))
    done
    echo "kv-cli migrate ${2:+$2 }was killed $kills times"
}

is_subscribed() {
    answers "$through" 'SELECT count(*) FROM pg_subscription' 1
}

has_connected() {
    ! kill -0 "$1" || answers "$from" "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND granted" 1
}

# All three end equal after pgbench, a large transaction, and kills in each phase.
part_pgbench() {
    pgbench --initialize --quiet --foreign-keys "$owner" &>"$dir/pgbench.log" || fail "pgbench cannot begin"
    sql "$owner" -c 'ALTER TABLE pgbench_history REPLICA IDENTITY FULL' -c 'CREATE TABLE mark (id int PRIMARY KEY)' \
        -c 'CREATE TABLE large (id int PRIMARY KEY, n int)'
    pgbench --no-vacuum --client 2 --rate 20 --time 86400 "$owner" &>"$dir/pgbench.log" &
    local load=$! migration

    kill_until is_subscribed
    crash sql
    # This run has to outlast a crash of Meridian, unless the copy is complete before.
    migrate &
    migration=$!
    await "kv-cli migrate to connect" has_connected $migration
    crash store
    wait $migration
    subscribe
    crash store sql
    drain "$from" "$through" "$to"

    local began=$SECONDS
    sql "$owner" -c "INSERT INTO large SELECT g, g % 1000 FROM generate_series(1, $rows) g"
    sleep $((1 + rows / 500000))
    crash sql
    await "the large transaction in Meridian" has_large_transaction "$through"
    crash store
    await "the large transaction in the sink" has_large_transaction "$to"
    echo "a transaction of $rows rows has reached the sink after $((SECONDS - began)) s and two kills"

    drain "$from" "$through"
    kill -ALRM $load && wait $load || fail "pgbench has failed"
    grep 'actually processed' "$dir/pgbench.log"
    kill_until is_over --cutover
    nothing_is_left
    drain "$through" "$to"
    sql "$from" -c "INSERT INTO mark VALUES ($marks)"
    same "$from" "$through" "$to"
    unsubscribe
}

for part in "${parts[@]}"; do
    declare -F "part_$part" >/dev/null || fail "no part '$part'; there are: $(compgen -A function part_ | cut -c6- | xargs)"
done
((rows > 1)) || fail "ROWS must be at least 2"

dir=$(mktemp -d)
trap stop_servers EXIT
chmod a+x "$dir"
# Not in dir, so that it is installed only once.
scratch=$kept find_postgres
export PATH=$programs:$PATH LC_ALL=C PGTZ=UTC PGCLIENTENCODING=UTF8 PGCONNECT_TIMEOUT=10
export PGOPTIONS="-c client_min_messages=error -c statement_timeout=${patience}s"
# await hides the errors of its attempts.
exec 4>&2
start_servers
sql "$source_server/postgres" -c "CREATE ROLE shop LOGIN REPLICATION PASSWORD 'it''s secret'"
marks=0
for part in "${parts[@]}"; do
    began=$SECONDS
    new_databases "$part"
    "part_$part"
    echo "ok: $part, in $((SECONDS - began)) s"
done
