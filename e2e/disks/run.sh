#!/usr/bin/env bash
# Fills small file systems under real nodes: run.sh KV-CLI MERIDIAN CASE. Needs a mount namespace of
# its own (unshare -rm). The cases that wait for the retention take ten minutes, mostly idle.
set -euo pipefail
kv_cli=$(realpath "$1")
meridian=$(realpath "$2")
case=$3
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
patience=90
source "$here/../replication/servers.sh"
dir=$(mktemp -d)
cd "$dir"
read -ra ports <<<"${PORTS:-$(free_ports 6)}"
router=127.0.0.1:${ports[0]}
url=postgres://postgres@127.0.0.1:${ports[1]}/meridian
all='"journal", "adjudicator", "storage", "query", "router", "sql"'
count=0

finish() {
    local status=$?
    set +e
    ((status == 0)) || { du -ak ./*/ | sort -n | tail -n 25; tail -n 25 ./*.log | cut -c 1-400; } >&2
    # shellcheck disable=SC2046 # one word for each process
    { kill -KILL $(jobs -p) && wait; umount --lazy ./*/; } 2>/dev/null
    rm -rf "$dir"
}
trap finish EXIT

ok() {
    echo "ok: $case, after $SECONDS s: $1"
}

# disk NAME SIZE: mounts or resizes it.
disk() {
    if [[ -d $1 ]]; then
        mount --options-mode ignore -o "remount,size=$2" "$dir/$1"
    else
        mkdir "$1" && mount -t tmpfs -o "size=$2" tmpfs "$1"
    fi
}

# node NAME SIZE ROLES
node() {
    disk "$1" "$2"
    [[ -e cluster.toml ]] || echo '[cluster]' >cluster.toml
    cat >>cluster.toml <<TOML
[[node]]
name = "$1"
address = "127.0.0.1:${ports[2 * count]}"
roles = [$3]
clock = { source = "fixed", bound_us = 50 }
data_dir = "$1/data"
TOML
    [[ $3 != *sql* ]] || echo "postgres = \"127.0.0.1:${ports[2 * count + 1]}\"" >>cluster.toml
    [[ $3 != *journal* ]] || echo 'settings.journal = { trim_min_age_ms = 400000 }' >>cluster.toml
    count=$((count + 1))
}

start() {
    "$meridian" init --config cluster.toml &>init.log || fail "$(cat init.log)"
    for name; do start_node "$name"; done
    create_tables
}

create_tables() {
    await "the cluster" sql "$url" -c 'CREATE TABLE IF NOT EXISTS big (v text)'
    sql "$url" -c 'CREATE TABLE kept AS SELECT generate_series(1, 100) AS n' -c 'CREATE TABLE probe (n int)' \
        -c "CREATE TABLE noise AS SELECT string_agg(md5(g::text), '') AS v FROM generate_series(0, 29999) g GROUP BY g / 300"
}

admin() {
    "$kv_cli" --endpoint "$router" "$@"
}

# prints PATTERN COMMAND...
prints() {
    local said
    said=$("${@:2}" 2>&1) || true
    [[ $said =~ $1 ]] || { echo "${*:2}: expected '$1', got: $said" >&2 && false; }
}

# refuses NODES STATEMENT
refuses() {
    prints "53100: disk full: .* nodes? $1" sql "$url" --set VERBOSITY=verbose -c "$2"
}

megabyte='INSERT INTO big SELECT v FROM noise'
row='INSERT INTO probe VALUES (1)'

# Inserts until the refusal lasts, and checks that exactly the acknowledged rows exist: fill NODES
fill() {
    local rows refusals=0
    rows=$(sql "$url" -c 'SELECT count(*) FROM big')
    while ((refusals < 6)); do
        if sql "$url" --set VERBOSITY=verbose -c "$megabyte" 2>refusal.log; then
            rows=$((rows + 100)) refusals=0
        else
            prints "53100: disk full: .* nodes? $1" cat refusal.log
            refusals=$((refusals + 1))
            sleep 1
        fi
    done
    expect "$url" 'SELECT count(*) FROM big' "$rows"
    ok "53100 after $((rows / 100)) MB"
}

# Another program takes the last byte: flood NAME
flood() {
    local free
    free=$(df -B1 --output=avail "$1" | tail -n 1)
    head -c $((free)) /dev/zero >>"$1/other" 2>/dev/null || true
}

# It also takes what the node gives up.
exhaust() {
    for _ in {1..12}; do flood "$1" && sleep 0.5; done
}

# takes_less DIRECTORY MEGABYTES
takes_less() {
    (($(du -sm "$1" | cut -f 1) < $2))
}

reads() {
    await "a read" answers "$url" 'SELECT count(*) FROM kept' 100
}

resumes() {
    await "a write" sql "$url" -c "$megabyte"
    for name in "${!nodes[@]}"; do
        kill -0 "${nodes[$name]}" || fail "$name has ended"
        await "$name" "$meridian" health --config cluster.toml --node "$name"
    done
    ok "writes resume $1"
}

restart() {
    kill -KILL "${nodes[$1]}"
    wait "${nodes[$1]}" 2>/dev/null || true
    "${@:2}"
    start_node "$1"
}

case_statements() {
    node one 200m "$all"
    start one
    sql "$url" <<SQL
CREATE TABLE parent (id int PRIMARY KEY, code int UNIQUE);
CREATE TABLE child (id int PRIMARY KEY, parent int REFERENCES parent ON DELETE CASCADE);
CREATE TABLE orphan (id int PRIMARY KEY, parent int REFERENCES parent ON DELETE SET NULL);
CREATE INDEX of_child ON child (parent);
CREATE INDEX ON orphan (parent);
INSERT INTO parent SELECT g, g FROM generate_series(1, 12000) g;
INSERT INTO child SELECT n, n FROM kept;
INSERT INTO orphan SELECT n, n FROM kept;
CREATE DATABASE other;
SQL
    admin put key value &>/dev/null
    fill one
    # The node may still free some space by itself.
    head -c 8M /dev/zero >one/other
    await "a refusal" refuses one "$row"
    refuses one 'UPDATE kept SET n = 0'
    refuses one 'CREATE INDEX refused ON parent (code, id)'
    expect "$url" "SELECT count(*) FROM pg_class WHERE relname = 'refused'" 0
    refuses one 'CREATE TABLE copied AS TABLE parent'
    seq 30000 | refuses one 'COPY probe FROM STDIN'
    prints 'disk full: .* node one' admin put key other
    prints 'the disk of one is full' admin doctor
    prints 'the disk of one is full' "$meridian" health --config cluster.toml
    restart one true
    reads
    refuses one "$row"
    admin del key &>/dev/null
    sql "$url" -c 'DELETE FROM parent WHERE id = 1' -c 'DELETE FROM parent'
    expect "$url" 'SELECT count(*), count(parent), (SELECT count(*) FROM child) FROM orphan' '100|0|0'
    sql "$url" -c 'TRUNCATE orphan' -c 'DROP INDEX of_child' -c 'DROP TABLE child' -c 'DROP DATABASE other'
    ok "deletions work, also after a restart"
    disk one 400m
    resumes "on a larger disk"
}

case_drop() {
    # Only on a large disk does the journal begin with a segment of the default size.
    node one 3g "$all"
    start one
    ! takes_less one/data/journal 64 || fail "the first segment is small"
    disk one 200m
    fill one
    sql "$url" -c 'DROP TABLE big' -c 'CREATE TABLE big (v text)'
    local deadline=$((SECONDS + 720))
    # At most one megabyte, because du rounds up.
    patience=720 await "the space of the journal" takes_less one/data/journal 2
    patience=$((deadline - SECONDS)) await "the space of storage" takes_less one/data/storage 4
    resumes "after DROP TABLE"
}

case_dev() {
    disk dev 200m
    "$kv_cli" dev --data dev/data --listen "$router" --postgres "127.0.0.1:${ports[1]}" --no-console --no-shell \
        --ranges 2 &>dev.log &
    create_tables
    fill '.*storage'
    sql "$url" -c 'DELETE FROM big'
    patience=720 await "the space" takes_less dev/data/*storage*/storage 4
    resumes "after DELETE"
}

case_flood() {
    node one 200m "$all"
    start one
    for _ in {1..15}; do sql "$url" -c "$megabyte"; done
    flood one
    await "a refusal" refuses one "$row"
    reads
    await "a deletion" sql "$url" -c 'DELETE FROM probe' -c 'TRUNCATE probe'
    rm one/other
    resumes "after the ballast has served"
    await "the ballast" test -s one/data/BALLAST
    restart one flood one
    reads
    await "a deletion" sql "$url" -c 'TRUNCATE probe'
    exhaust one
    restart one flood one
    reads
    refuses one "$row"
    rm one/other
    resumes "after a start without a free byte"
    expect "$url" 'SELECT count(*) FROM big' 1700
}

case_load() {
    node one 200m "$all"
    start one
    sql "$url" -c "$megabyte"
    # Its layer fits, but its fold would not.
    refuses one "INSERT INTO big SELECT repeat('x', 4000) FROM generate_series(1, 15000)"
    local writers=()
    for writer in 1 2 3; do
        while sql "$url" -c "$megabyte" 2>"writer-$writer.log"; do echo >>acknowledged; done &
        writers+=($!)
    done
    await "the load" eval '! takes_less one/data/storage 10'
    flood one
    wait "${writers[@]}"
    for writer in 1 2 3; do prints 'disk full' cat "writer-$writer.log"; done
    reads
    expect "$url" 'SELECT count(*) / 100 - 1 FROM big' "$(wc -l <acknowledged)"
    sql "$url" -c 'TRUNCATE big'
    disk one 400m
    resumes "after another program has filled the disk under load"
}

case_roles() {
    node front 10m '"adjudicator", "query", "router", "sql"'
    node log 30m '"journal"'
    node store 150m '"storage"'
    start log store front
    fill log
    sql "$url" -c 'TRUNCATE probe'
    disk log 200m
    resumes "on a larger disk of the journal"
    fill store
    sql "$url" -c 'TRUNCATE probe'
    disk store 300m
    resumes "on larger disks"
}

case_three() {
    for name in a b c; do node $name 150m "$all"; done
    start a b c
    exhaust a &
    for _ in {1..15}; do sql "$url" -c "$megabyte" && sleep 0.5; done
    wait $!
    expect "$url" 'SELECT count(*) FROM big' 1500
    prints 'the disk of a is full' admin doctor
    grep -q 'the replica starts again' a.log || fail "the store of a has not met the full disk"
    ok "two nodes serve for a full one"
    rm a/other
    resumes "on the full node"
    fill '[abc], [abc]'
    sql "$url" -c 'DELETE FROM kept WHERE n = 1' -c 'TRUNCATE probe'
    for name in a b c; do disk $name 300m; done
    resumes "on larger disks"
    admin verify >verify.log
}

"case_$case"
