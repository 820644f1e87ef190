# Starts a cluster for the scripts beside this file, which source it. They set kv_cli and kept.

fail() {
    echo "FAILED: $*" >&2
    exit 1
}

# Starts the cluster, which ends with the script. Sets `url`, and `dir` for files. The arguments go
# to `kv-cli dev`.
serve() {
    dir=$(mktemp -d)
    touch "$dir/server.log"
    "$kv_cli" dev --no-shell --data "$dir/data" --postgres 127.0.0.1:0 "$@" >"$dir/server.log" 2>&1 &
    server=$!
    trap 'kill "$server" 2>/dev/null; wait "$server" || true; rm -rf "$dir"' EXIT
    url=
    for _ in {1..300}; do
        url=$(grep -o 'postgres://[^ ]*' "$dir/server.log" || true)
        [[ -z $url ]] || break
        kill -0 "$server" 2>/dev/null || fail "the server has ended: $(cat "$dir/server.log")"
        sleep 0.1
    done
    [[ -n $url ]] || fail "the server does not serve clients of PostgreSQL: $(cat "$dir/server.log")"
}

# Installs packages with apt-get, as root or with sudo: install PACKAGE...
install() {
    local as=()
    [[ $(id -u) == 0 ]] || as=(sudo --non-interactive)
    command -v apt-get >/dev/null || return 1
    "${as[@]}" apt-get update -qq && "${as[@]}" env DEBIAN_FRONTEND=noninteractive \
        apt-get install -y -qq --no-install-recommends "$@"
} >"$kept/apt.log" 2>&1
