#!/usr/bin/env bash
# Compares Meridian's functions, catalogs and protocol with those of PostgreSQL 15, and the differences
# with gaps.txt: run.sh KV-CLI DIR [--shrink | --record] [--explain PATTERN]
#
# KV-CLI is the built program; DIR keeps what is installed for the next run. PG_BIN may name the
# directory of PostgreSQL's programs. Otherwise they are installed with apt-get or micromamba.
set -euo pipefail
kv_cli=$(realpath "$1")
mkdir -p "$2"
kept=$(realpath "$2")
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
source "$here/../sql-clients/server.sh"
source "$here/../sql-clients/postgresql.sh"
source "$here/../python.sh"

cd "$here"
python3 -c 'import ensurepip' 2>/dev/null || install python3-venv || fail "Python with venv is missing"
install_python_packages
lint_python
"$python" -m unittest discover --quiet --start-directory tests

scratch=$(mktemp -d)
trap 'stop_postgres; rm -rf "$scratch"' EXIT
find_postgres
start_postgres

# In a subshell, because `serve` sets a trap of its own.
(
    serve
    for address in "$reference" "$url"; do
        "$programs/psql" --no-psqlrc --quiet --set ON_ERROR_STOP=1 --username postgres --dbname "$address" \
            --file ../sql-clients/objects/schema.sql --file objects.sql >"$scratch/load.log" 2>&1 ||
            fail "the schema does not load into $address: $(cat "$scratch/load.log")"
    done
    "$python" -m conformance "$reference" "$url" "${@:3}"
)
