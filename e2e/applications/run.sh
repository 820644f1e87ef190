#!/usr/bin/env bash
# Installs unchanged applications and uses each with several clients: run.sh KV-CLI DIR [NAME...]
#
# KV-CLI is the built program; DIR keeps the packages and the logs. NAME is a script of each/, and
# the default is all of them. SERVER=postgres://USER@HOST:PORT uses that server instead, such as a
# PostgreSQL that trusts the user, and replaces its databases application_NAME. LIMIT is the time
# for each in seconds, and APP_PORTS may name two ports for the applications' own servers.
set -euo pipefail
kv_cli=$(realpath "$1")
mkdir -p "$2"
kept=$(realpath "$2")
shift 2
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
source "$here/../sql-clients/server.sh"
(($# > 0)) || mapfile -t names < <(basename -s .sh "$here"/each/*.sh)

if [[ -z ${SERVER:-} ]]; then
    serve
    SERVER=${url%/*}
    SERVER=${SERVER/:\/\//://postgres@}
fi

failed=()
for name in "$@" "${names[@]}"; do
    script=$here/each/$name.sh database=application_$name log=$kept/$name.log began=$SECONDS
    [[ -e $script ]] || fail "there is no script $script"
    # A script may name the options of CREATE DATABASE that the application's manual asks for.
    psql --no-psqlrc --quiet --set ON_ERROR_STOP=1 "$SERVER/postgres" <<SQL
SET client_min_messages = warning;
DROP DATABASE IF EXISTS $database;
CREATE DATABASE $database $(sed -n 's/^# CREATE DATABASE: //p' "$script");
ALTER DATABASE $database SET meridian.read_committed = on;
SQL
    result=0
    kept=$kept timeout --kill-after 10 "${LIMIT:-1200}" bash "$script" "$SERVER/$database" &>"$log" &
    wait $! || result=$?
    # `timeout` has made a process group, in which workers of the application may be left.
    kill -9 -- "-$!" 2>/dev/null || true
    case $result in
        0) echo "$name: works ($((SECONDS - began)) s)" ;;
        77) echo "SKIPPED: $name cannot be installed here, see $log" ;;
        *)
            tail -n 40 "$log"
            echo "$name: fails with exit code $result, see $log"
            failed+=("$name")
            ;;
    esac
done
((${#failed[@]} == 0)) || fail "${failed[*]}"
