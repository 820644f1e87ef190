#!/usr/bin/env bash
# Compares Meridian with PostgreSQL 15 on random statements: run.sh KV-CLI DIR [FIRST-SEED LAST-SEED]
#
# KV-CLI is the built program; DIR keeps the Python packages for the next run. PG_BIN may name the
# directory of PostgreSQL's programs. Otherwise they are installed with apt-get or micromamba.
set -euo pipefail
kv_cli=$(realpath "$1")
mkdir -p "$2"
kept=$(realpath "$2")
seeds=("${3:-1}" "${4:-25}")
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
source "$here/../sql-clients/server.sh"
source "$here/../sql-clients/postgresql.sh"
python=$kept/fuzz-python/bin/python
export PYTHONDONTWRITEBYTECODE=1

install_python() {
    cmp --silent requirements.txt "$kept/fuzz-python/requirements.txt" && return
    python3 -c 'import ensurepip' 2>/dev/null || install python3-venv || fail "Python with venv is missing"
    python3 -m venv "$kept/fuzz-python"
    "$python" -m pip install --quiet --disable-pip-version-check --requirement requirements.txt
    cp requirements.txt "$kept/fuzz-python/"
}

cd "$here"
install_python
"$python" -m ruff check --no-cache --quiet
"$python" -m ruff format --no-cache --quiet --diff
"$python" -m mypy --cache-dir "$kept/mypy"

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
