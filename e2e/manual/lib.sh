# What scenarios share. They begin in a directory that looks like a fresh clone.

# Nothing of the user's may name another cluster, or change the output.
unset "${!MERIDIAN_@}" "${!PG@}"
touch "$dir/empty"
export MERIDIAN_PROFILE=$dir/empty MERIDIAN_HISTORY= PSQLRC=$dir/empty PSQL_HISTORY=$dir/history
machine_path=$PATH
export PATH=$manual/bin:$programs:$PATH
shopt -s expand_aliases

mkdir "$dir/clone"
cd "$dir/clone"
ln -s "$root"/{Cargo.toml,crates,deploy,examples,proto} .

fail() {
    echo "FAILED: $*" >&2
    exit 1
}

# Runs the blocks of a mark in this shell: printed NAME [OLD NEW]...
printed() {
    python3 "$manual/pages.py" script "$@" >"$dir/$1.sh"
    echo "--- $1 (after $SECONDS s)"
    source "$dir/$1.sh"
    place=
}

# A scenario replaces this if it leaves more than processes and files.
at_exit() { :; }
trap '[[ -z ${place:-} ]] || echo "in the block at $place"; at_exit' EXIT

# The lines of standard input must have been printed since the last call.
shown() {
    local end
    end=$(wc -c <"$dir/scenario.txt")
    head -c "$end" "$dir/scenario.txt" | tail -c "+$((${compared:-0} + 1))" >"$dir/output.txt"
    compared=$end
    python3 "$manual/pages.py" compare "$dir/output.txt" "$@"
}

typed() {
    python3 "$manual/terminal.py" "$1"
}

# Runs the SQL on standard input in the scenario's `database`.
statements() {
    psql -v ON_ERROR_STOP=1 "$database"
}

value() {
    kv-cli get --format raw "$@"
}

# A command must print this: expect TEXT COMMAND...
expect() {
    local output
    output=$("${@:2}")
    [[ $output == "$1" ]] || fail "'${*:2}' has printed '$output' instead of '$1'"
}

# Succeeds if a command fails with these words: refused WORDS COMMAND...
refused() {
    local output status=0
    output=$("${@:2}" 2>&1) || status=$?
    echo "exit code $status: $output"
    [[ $status != 0 && $output == *"$1"* ]]
}

# Repeats a command until it succeeds.
eventually() {
    local deadline=$((SECONDS + 60))
    until "$@" &>"$dir/attempt.txt"; do
        ((SECONDS < deadline)) || fail "$*: $(cat "$dir/attempt.txt")"
        sleep 0.2
    done
}

# The pages name their ports, and their commands must not reach another program there.
need_ports() {
    python3 -c '
import socket, sys
for port in sys.argv[1:]:
    socket.create_server(("127.0.0.1", int(port))).close()' "$@" || fail "another program uses one of the ports $*"
}

# Starts a cluster in one process, and sets `server` to its id: serve DATA OPTION...
serve() {
    # The lines of an earlier one must not count.
    rm -f "$dir/dev.log"
    kv-cli dev --no-shell --data "$@" &>"$dir/dev.log" &
    server=$!
    eventually grep 'PostgreSQL clients' "$dir/dev.log"
}

# Creates the nodes of deploy/compose/cluster.toml as processes, with TLS, and starts them. Their
# files are in $dir/etc, and in $dir/var/NAME.
start_regions() {
    need_ports {7601..7612} 7621 7622
    mkdir "$dir/etc" "$dir/var"
    export MERIDIAN_CONFIG=$dir/etc/cluster.toml MERIDIAN_CERTS=$dir/etc/certs MERIDIAN_USER=admin
    awk -v var="$dir/var" '
        /^metrics =/ { next }
        /^postgres =/ { $3 = "\"127.0.0.1:" 7621 + servers++ "\"" }
        /^name =/ { name = $3; gsub(/"/, "", name) }
        /^address =/ { $3 = "\"127.0.0.1:" 7600 + ++nodes "\"" }
        /^data_dir =/ { $3 = "\"" var "/" name "\"" }
        { print }' deploy/compose/cluster.toml >"$MERIDIAN_CONFIG"
    mapfile -t units < <(sed -nE 's/^name = "(.*-.*)"/meridian@\1/p' "$MERIDIAN_CONFIG")
    north=127.0.0.1:7605 south=127.0.0.1:7610
    export MERIDIAN_ENDPOINT=$south
    database="host=127.0.0.1 port=7622 dbname=meridian user=admin sslmode=verify-full
        sslrootcert=$MERIDIAN_CERTS/ca.crt sslcert=$MERIDIAN_CERTS/users/admin.crt sslkey=$MERIDIAN_CERTS/users/admin.key"
    meridian init
    systemctl start "${units[@]}"
}
