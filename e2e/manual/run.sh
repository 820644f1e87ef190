#!/usr/bin/env bash
# Runs the commands of the manual as they are printed: run.sh PROGRAMS SCENARIO...
#
# PROGRAMS is a directory with the built `meridian` and `kv-cli`. A file in scenarios/ prepares a
# cluster, runs blocks of the pages with `printed`, and checks the outcome. pages.py explains the
# marks in the pages. The commands differ from the printed ones only by the stand-ins in bin/, and
# by the words that a call of `printed` replaces.
#
# MANUAL_VERBOSE=1    shows the output also after success
# MANUAL_TIMEOUT_S    the limit of one scenario; 600 by default
# MANUAL_VENV         keeps the packages of the Python example there
set -euo pipefail
manual=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
root=$(cd "$manual/../.." && pwd)
programs=$(realpath "$1")
shift
export manual root programs dir PYTHONDONTWRITEBYTECODE=1

# Ends the scenario's processes: `timeout` has made them a process group.
clean_up() {
    [[ -z ${group:-} ]] || kill -9 -- "-$group" 2>/dev/null || true
    [[ -z ${dir:-} ]] || rm -rf "$dir"
}
dir=
trap clean_up EXIT

for scenario in "$@"; do
    dir=$(mktemp -d)
    began=$SECONDS
    timeout "${MANUAL_TIMEOUT_S:-600}" bash -ec 'source "$manual/lib.sh"; source "$1"' - \
        "$manual/scenarios/$scenario.sh" </dev/null &>"$dir/scenario.txt" &
    group=$!
    if ! wait "$group"; then
        find "$dir/" -maxdepth 4 -name '*.log' -not -name 'wal-*' -exec tail -vn 5 {} + >&2
        cat "$dir/scenario.txt" >&2
        echo "FAILED: the scenario $scenario of the manual, after $((SECONDS - began)) s" >&2
        exit 1
    fi
    [[ -z ${MANUAL_VERBOSE:-} ]] || cat "$dir/scenario.txt"
    clean_up
    group=
    echo "$scenario works as printed ($((SECONDS - began)) s)"
done
