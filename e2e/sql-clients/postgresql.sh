# Runs a PostgreSQL 15 to compare with, for scripts that source this file after server.sh. They set
# `scratch`, a directory, and call stop_postgres at their end. PG_BIN may name the directory of
# PostgreSQL's programs. Otherwise they are installed with apt-get or micromamba.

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

# Starts an empty server. Sets `reference`, its URL.
start_postgres() {
    [[ $(id -u) != 0 ]] || chown nobody "$scratch"
    postgres initdb --username postgres --auth trust --encoding UTF8 --locale C --no-sync
    postgres pg_ctl start --log "$scratch/log" --options "-k '$scratch' -p 5432 -h '' -F"
    reference="postgres://postgres@/postgres?host=$scratch&port=5432"
}

stop_postgres() {
    [[ ! -e $scratch/data/postmaster.pid ]] || postgres pg_ctl stop --mode immediate
    rm -rf "$scratch/data"
}
