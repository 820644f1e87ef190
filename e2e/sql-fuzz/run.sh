#!/usr/bin/env bash
# Compares Meridian with PostgreSQL 15 on random statements: run.sh KV-CLI DIR [FIRST-SEED LAST-SEED]
#
# KV-CLI is the built program; DIR keeps what is installed for the next run. PG_BIN may name the
# directory of PostgreSQL's programs. Otherwise they are installed with apt-get or micromamba.
set -euo pipefail
kv_cli=$(realpath "$1")
mkdir -p "$2"
kept=$(realpath "$2")
seeds=("${3:-1}" "${4:-25}")
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
source "$here/../sql-clients/server.sh"
source "$here/../sql-clients/postgresql.sh"
source "$here/../python.sh"

cd "$here"
python3 -c 'import ensurepip' 2>/dev/null || install python3-venv || fail "Python with venv is missing"
install_python_packages
lint_python

scratch=$(mktemp -d)
trap 'stop_postgres; rm -rf "$scratch"' EXIT
find_postgres
start_postgres
POSTGRES_URL=$reference "$python" -m unittest discover --quiet --start-directory tests

# In a subshell, because `serve` sets a trap of its own.
(
    serve
    "$python" -m sqlfuzz "$reference" "$url" "${seeds[@]}"
)
