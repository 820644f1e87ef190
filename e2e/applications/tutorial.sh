#!/usr/bin/env bash
# Runs the commands of the SQL tutorial as they are printed: tutorial.sh MERIDIAN [PAGE]
#
# MERIDIAN is the built server, which takes the place of the page's build. The lines that the page
# shows as output must appear, in their order; only their numbers may differ.
set -euo pipefail
meridian=$(realpath "$1")
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
page=$(realpath "${2:-$here/../../docs/sql-tutorial.md}")
source "$here/../sql-clients/server.sh"
dir=$(mktemp -d)
trap 'kill -9 -- "-${shell:-}" 2>/dev/null || true; rm -rf "$dir"' EXIT
cd "$dir"
mkdir -p target/release
ln -s "$meridian" target/release/meridian

blocks() { sed -n "/^\`\`\`$1\$/,/^\`\`\`\$/{/^\`\`\`/!p}" "$page"; }
without_numbers() { tr -d '\r' | sed -E 's/[1-9][0-9]*/N/g'; }

blocks sh | grep -v '^cargo build ' >commands.sh
# `timeout` makes a process group, which ends with this script.
timeout 900 bash -e commands.sh </dev/null &>output.txt &
shell=$!
wait "$shell" || fail "a command of the tutorial: $(cat output.txt; tail -n 5 data/trac/*.log)"
cat output.txt

exec 3< <(without_numbers <output.txt)
checked=0
while read -r expected; do
    until [[ ${line:-} == "$expected" ]]; do
        read -r -u 3 line || fail "the tutorial shows a line that its commands did not print: $expected"
    done
    line=
    checked=$((checked + 1))
done < <(blocks text | without_numbers)
((checked > 0)) || fail "the tutorial shows no output"
echo "the tutorial works: $checked lines are as it shows them"
