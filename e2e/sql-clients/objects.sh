#!/usr/bin/env bash
# Takes every kind of object through dumps and an archive: objects.sh KV-CLI DIR
#
#   objects/schema.sql ──> Meridian ──pg_dumpall──> PostgreSQL ──pg_dumpall──> Meridian
#                             └──archive restore──> Meridian
#
# Each of them must describe its objects and behave like a PostgreSQL that has run the same file.
# PSQLS may name further versions of psql, whose descriptions are compared too.
set -euo pipefail
kv_cli=$(realpath "$1")
mkdir -p "$2"
kept=$(realpath "$2")
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
source "$here/server.sh"
source "$here/postgresql.sh"
export PGUSER=postgres PGDATABASE=postgres PGPORT=5432

scratch=$(mktemp -d)
cluster=
trap 'stop_cluster; stop_postgres; rm -rf "$scratch"' EXIT
cd "$scratch"

# Runs the cluster of a directory, and lets clients connect to it.
start_cluster() {
    touch "$1.log"
    "$kv_cli" dev --no-shell --data "$1" --postgres 127.0.0.1:0 --listen 127.0.0.1:0 &>"$1.log" &
    cluster=$!
    for _ in {1..600}; do
        PGPORT=$(sed -nE 's|.*postgres://[^ ]*:([0-9]+)/.*|\1|p' "$1.log")
        [[ -z $PGPORT ]] || break
        sleep 0.1
    done
    [[ -n $PGPORT ]] || fail "the cluster does not serve clients of PostgreSQL: $(cat "$1.log")"
    export PGHOST=127.0.0.1
}

stop_cluster() {
    [[ -z $cluster ]] || { kill "$cluster" && wait "$cluster"; } || true
    cluster=
}

new_postgres() {
    stop_postgres
    start_postgres
    export PGHOST=$scratch PGPORT=5432
}

sql() {
    "$programs/psql" --no-psqlrc --quiet "$@"
}

# Runs a script of pg_dumpall, which also creates what every server has.
restore() {
    sql --file "$1" 2>&1 >/dev/null | { ! grep -vE '"(postgres|meridian)" already exists'; } ||
        fail "$1 does not load"
}

# Writes what the server does and shows into a directory.
observe() {
    mkdir "$1"
    sql --dbname library <"$here/objects/behaviour.sql" &>"$1/behaviour"
    local psql number=0
    for psql in "$programs/psql" ${2:-}; do
        number=$((number + 1))
        "$psql" --no-psqlrc --dbname library <"$here/objects/describe.sql" &>"$1/described-$number"
    done
}

# The sorted lines leave out the order of rows, and what differs between empty servers or runs.
dump() {
    "$programs/pg_dumpall" --file "$1.sql"
    grep -vE '^\\(un)?restrict |^-- Dumped from|meridian|ROLE postgres' "$1.sql" | sort --unique >"$1.sorted"
}

# same WHAT EXPECTED FOUND
same() {
    diff --recursive --unified=2 "$2" "$3" || fail "$1 differs"
    echo "the same: $1"
}

find_postgres
new_postgres
sql --set ON_ERROR_STOP=1 --file "$here/objects/schema.sql"
dump original
observe expected
observe expected-by-all "${PSQLS:-}"

start_cluster first
sql --set ON_ERROR_STOP=1 --file "$here/objects/schema.sql"
dump created
observe created "${PSQLS:-}"
same "the schema in Meridian" expected-by-all created
for psql in "$programs/psql" ${PSQLS:-}; do
    "$psql" --no-psqlrc --dbname library --set ON_ERROR_STOP=1 --file "$here/objects/listings.sql" >/dev/null
done

"$programs/pg_dump" --format custom --file library.dump library
"$programs/pg_restore" --clean --exit-on-error --jobs 2 --dbname library library.dump
observe cleaned
same "the schema after pg_restore --clean" expected cleaned

dump archived
endpoint=$(sed -n 's/^serving other clients at //p' first.log)
"$kv_cli" --endpoint "$endpoint" archive start "$scratch/archive" &>archive.log || fail "$(cat archive.log)"
stop_cluster
"$kv_cli" archive restore --archive "$scratch/archive" --at latest --data second &>archive.log ||
    fail "$(cat archive.log)"
start_cluster second
dump restored
same "the dump of a restored archive" archived.sorted restored.sorted
observe restored
same "the schema in a restored archive" expected restored
stop_cluster

new_postgres
restore created.sql
dump there
same "Meridian's dump, as PostgreSQL dumps it" original.sorted there.sorted
observe there
same "Meridian's dump in PostgreSQL" expected there

start_cluster third
restore there.sql
observe back
same "the dump of that in Meridian" expected back
