# What the scripts of each/ share. Their argument is postgres://USER@HOST:PORT/DATABASE, an empty
# database. They run in a temporary directory, and their background jobs end with them.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/../sql-clients/server.sh"
[[ $1 =~ ^postgres(ql)?://([^@]+)@([^:]+):([0-9]+)/(.+)$ ]] || fail "$1 lacks a user, port or database"
export PGUSER=${BASH_REMATCH[2]} PGHOST=${BASH_REMATCH[3]} PGPORT=${BASH_REMATCH[4]} PGDATABASE=${BASH_REMATCH[5]}
export LC_ALL=C.UTF-8 DO_NOT_TRACK=1
address=$PGUSER@$PGHOST:$PGPORT/$PGDATABASE
files=$(cd "$(dirname "$0")" && pwd)
app=${kept:?}/$(basename "$0" .sh)
PATH=$app/bin:$PATH
work=$(mktemp -d)
cd "$work"
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$work"' EXIT

# For the application's own servers.
read -r port second_port <<<"${APP_PORTS:-$(python3 -c 'import socket
sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(2)]
print(*(one.getsockname()[1] for one in sockets))')}"

# Runs a command that fills $app, unless the same one has done so. Exit code 77 means SKIPPED.
once() {
    [[ $(cat "$app/.installed" 2>/dev/null) != "$*" ]] || return 0
    rm -rf "$app"
    "$@" || exit 77
    echo "$*" >"$app/.installed"
}

pypi() { once install_with_pip "$@"; }
install_with_pip() {
    if command -v uv >/dev/null; then
        uv venv --quiet --no-python-downloads --python python3 "$app" && uv pip install --quiet --python "$app" "$@"
    else
        python3 -m venv "$app" && "$app/bin/pip" install --quiet --disable-pip-version-check --no-compile "$@"
    fi
}

# Unpacks packages of Debian into $app: installing them would set up services.
unpack() { once download_with_apt "$@"; }
download_with_apt() {
    local file
    apt-get download -qq "$@" || { install && apt-get download -qq "$@"; } || return
    for file in *.deb; do dpkg --extract "$file" "$app" && rm "$file" || return; done
}

# Installs libraries and programs of Debian.
needs() {
    dpkg --status "$@" &>/dev/null || install "$@" || {
        cat "$kept/apt.log"
        exit 77
    }
}

sql() { psql --no-psqlrc --quiet --no-align --tuples-only --set ON_ERROR_STOP=1 "$@"; }

# expect QUERY RESULT
expect() {
    local found
    found=$(sql --command "$1")
    [[ $found == "$2" ]] || fail "$1 gives $found instead of $2"
}

# Fails unless the input matches the pattern.
contains() {
    local text
    text=$(cat)
    grep --quiet -- "$1" <<<"$text" || fail "$1 is not in: ${text:0:2000}"
}

# http PATH [OPTION...]
http() { curl --silent --show-error --fail-with-body --max-time 120 "${@:2}" "http://127.0.0.1:$port$1"; }

# Waits until the server that was started last answers a request.
await() {
    until http "$@" &>/dev/null; do
        kill -0 $! || fail "the application has ended"
        sleep 0.5
    done
}

# together COUNT COMMAND...: runs the command that many times at once, each with its number.
together() {
    local number client clients=()
    for number in $(seq "$1"); do
        "${@:2}" "$number" &
        clients+=($!)
    done
    for client in "${clients[@]}"; do wait "$client" || fail "a client of: ${*:2}"; done
}
