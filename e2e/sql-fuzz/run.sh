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
python=$kept/fuzz-python/bin/python
export PYTHONDONTWRITEBYTECODE=1

install_python() {
    cmp --silent requirements.txt "$kept/fuzz-python/requirements.txt" && return
    python3 -c 'import ensurepip' 2>/dev/null || install python3-venv || fail "Python with venv is missing"
    python3 -m venv "$kept/fuzz-python"
    "$python" -m pip install --quiet --disable-pip-version-check --requirement requirements.txt
    cp requirements.txt "$kept/fuzz-python/"
}

# Sets `programs`. Other versions of PostgreSQL give other answers.
find_postgres() {
    for programs in ${PG_BIN:+"$PG_BIN"} /usr/lib/postgresql/15/bin; do
        [[ ! -x $programs/initdb ]] || return 0
    done
    install postgresql-15 && return
    programs=$scratch/programs/bin
    micromamba create --yes --quiet --prefix "$scratch/programs" --channel conda-forge postgresql=15 ||
        fail "PostgreSQL 15 cannot be installed here. Set PG_BIN to the directory of its initdb."
}

# Runs one of PostgreSQL's programs, which refuse to run as root.
postgres() {
    local as=()
    [[ $(id -u) != 0 ]] || as=(runuser --user nobody --)
    (cd "$scratch" && "${as[@]}" "$programs/$1" --pgdata "$scratch/data" "${@:2}" >/dev/null)
}

cd "$here"
install_python
"$python" -m ruff check --no-cache --quiet
"$python" -m ruff format --no-cache --quiet --diff
"$python" -m mypy --cache-dir "$kept/mypy"

scratch=$(mktemp -d)
trap '[[ ! -e $scratch/data/postmaster.pid ]] || postgres pg_ctl stop --mode immediate; rm -rf "$scratch"' EXIT
find_postgres
[[ $(id -u) != 0 ]] || chown nobody "$scratch"
postgres initdb --username postgres --auth trust --encoding UTF8 --locale C --no-sync
postgres pg_ctl start --log "$scratch/log" --options "-k '$scratch' -p 5432 -h '' -F"
reference="postgres://postgres@/postgres?host=$scratch&port=5432"
POSTGRES_URL=$reference "$python" -m unittest discover --quiet --start-directory tests

# In a subshell, because `serve` sets a trap of its own.
(
    serve
    "$python" -m sqlfuzz "$reference" "$url" "${seeds[@]}"
)
