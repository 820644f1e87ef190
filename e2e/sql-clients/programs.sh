#!/usr/bin/env bash
# Uses a cluster with more stock programs for PostgreSQL than run.sh: programs.sh KV-CLI DIR
#
# KV-CLI is the built program; DIR keeps what is installed for the next run. PROGRAMS chooses:
#
#   asyncpg metadata dumps   what is quick; the default
#   rust                     tokio-postgres and sqlx, which compile for some minutes
#   diesel                   the tool diesel, which does, too
#
# Clients that cannot be installed are skipped, loudly.
set -euo pipefail
kv_cli=$(realpath "$1")
mkdir -p "$2"
kept=$(realpath "$2")
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
source "$here/server.sh"
jdbc=/usr/share/java/postgresql.jar

serve

# Runs psql, which must succeed.
sql() {
    psql --no-psqlrc --set ON_ERROR_STOP=1 --quiet --no-align --tuples-only "$url" "$@"
}

# skip CLIENT WHAT-IS-MISSING
skip() {
    echo "SKIPPED: $1, because $2 is missing here"
}

# same WHAT FILE FILE
same() {
    diff "$2" "$3" >"$dir/difference.txt" || fail "$1: < expected, > found"$'\n'"$(head -40 "$dir/difference.txt")"
}

use_asyncpg() {
    local python=$kept/python/bin/python
    if ! "$python" -c 'import asyncpg' 2>/dev/null; then
        { [[ -x $python ]] || python3 -m venv "$kept/python"; } &&
            "$python" -m pip install --quiet --disable-pip-version-check 'asyncpg>=0.29,<1' ||
            { skip asyncpg "Python with venv or PyPI" && return; }
    fi
    "$python" "$here/asyncpg_client.py" "$url" || fail "asyncpg"
}

# What pgjdbc finds out about a schema is what it finds out in PostgreSQL 15: metadata.txt.
use_metadata() {
    [[ -e $jdbc ]] && type java psql &>/dev/null || { skip "pgjdbc's metadata" "$jdbc, java or psql" && return; }
    sql --file "$here/metadata.sql"
    java -cp "$jdbc" "$here/Metadata.java" "jdbc:postgresql:${url#postgres:}" postgres "" >"$dir/metadata.txt" ||
        fail "pgjdbc's metadata: $(tail -3 "$dir/metadata.txt")"
    same "pgjdbc's metadata" "$here/metadata.txt" "$dir/metadata.txt"
    echo "pgjdbc: $(grep -c '^==' "$dir/metadata.txt") calls for metadata"
}

# Without what differs from run to run.
dump() {
    pg_dump "$@" "$url" | grep --invert-match '^\\\(un\)\?restrict '
}

# Loads the dump of shop.sql from PostgreSQL 15. What is left out is in the errors. Then a dump of the
# cluster must give the same database again, in both formats.
use_dumps() {
    type pg_dump pg_restore psql &>/dev/null || { skip "pg_dump" "it" && return; }
    psql --no-psqlrc --quiet --file "$here/shop.dump.sql" "$url" >/dev/null 2>"$dir/errors.txt" || true
    sed -n 's/^psql:[^ ]* \(ERROR\|WARNING\):  //p' "$dir/errors.txt" >"$dir/skipped.txt"
    same "what is left out of a dump" "$here/shop.skipped.txt" "$dir/skipped.txt"
    dump --clean --if-exists >"$dir/first.sql"
    pg_dump --format=custom --file="$dir/first.dump" "$url"
    sql --file "$dir/first.sql" >/dev/null
    dump --clean --if-exists >"$dir/second.sql"
    same "a dump that was loaded with psql" "$dir/first.sql" "$dir/second.sql"
    rm -rf "$dir/parallel"
    pg_dump --format=directory --jobs=4 --file="$dir/parallel" "$url"
    pg_restore --clean --if-exists --file=- "$dir/parallel" | grep --invert-match '^\\\(un\)\?restrict ' >"$dir/second.sql"
    same "a dump with pg_dump --jobs=4" "$dir/first.sql" "$dir/second.sql"
    local jobs
    for jobs in 1 4; do
        pg_restore --jobs=$jobs --clean --if-exists --exit-on-error --dbname="$url" "$dir/first.dump"
        dump --clean --if-exists >"$dir/second.sql"
        same "a dump that was loaded with pg_restore --jobs=$jobs" "$dir/first.sql" "$dir/second.sql"
    done
    echo "$(pg_dump --version): loaded a dump of PostgreSQL without $(grep -c 'not supported' "$dir/skipped.txt") objects, and its own dumps"
}

# The macros of sqlx ask the server about statements while they are compiled, so the migrations run
# before.
use_rust() {
    command -v cargo >/dev/null || { skip "sqlx and tokio-postgres" cargo && return; }
    run() {
        DATABASE_URL=$url CARGO_TARGET_DIR=$kept/rust cargo run --quiet --locked \
            --manifest-path "$here/rust/Cargo.toml" --bin "$1" -- "$url" || fail "$1"
    }
    # A statement that was checked against another server must be checked again.
    touch "$here/rust/src/bin/checked.rs"
    run driver && run migrate && run checked
    (cd "$here/rust" && grep -A1 -E '^name = "(sqlx|tokio-postgres)"' Cargo.lock | grep version | xargs echo "sqlx and tokio-postgres:")
}

use_diesel() {
    local diesel=$kept/bin/diesel
    [[ -x $diesel ]] || cargo install --quiet --locked --root "$kept" --version '^2' --no-default-features \
        --features postgres diesel_cli || { skip diesel "cargo, libpq or crates.io" && return; }
    # The other programs leave their tables behind.
    sql --command 'CREATE DATABASE diesel'
    "$here/diesel.sh" "$diesel" "${url%/*}/diesel" "$dir/diesel" || fail "diesel"
}

for program in ${PROGRAMS:-asyncpg metadata dumps}; do
    "use_$program"
done
