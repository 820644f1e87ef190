#!/usr/bin/env bash
# Restores a slow pg_dump that was taken during pgbench: long-dump.sh KV-CLI [MINUTES]
#
# By default the dump takes 15 minutes, more than twice as long as storage keeps old versions that
# no snapshot pins. It reads the accounts first, and the other tables at its end.
set -euo pipefail
kv_cli=$1
seconds=$((${2:-15} * 60))
source "$(dirname "${BASH_SOURCE[0]}")/server.sh"

sql() {
    psql --no-psqlrc -Atq --set ON_ERROR_STOP=1 "$@"
}

# Copies its input, 1,000 lines at a time, so that 100,000 accounts take $seconds.
throttle() {
    awk -v pause="$((seconds * 10))e-3" '{ print } NR % 1000 == 0 && NR <= 100000 { system("sleep " pause) }'
}

serve
pgbench --initialize --quiet "$url" &>"$dir/pgbench.log" || fail "$(cat "$dir/pgbench.log")"
pgbench --no-vacuum --client 4 --rate 20 --max-tries 0 --time $((2 * seconds + 600)) "$url" &>"$dir/pgbench.log" &
load=$!
until (($(sql "$url" -c 'SELECT count(*) FROM pgbench_history') >= 100)); do
    kill -0 $load 2>/dev/null || fail "$(cat "$dir/pgbench.log")"
    sleep 1
done

began=$SECONDS
pg_dump "$url" | throttle >"$dir/dump.sql"
took=$((SECONDS - began))
# This signal ends its time.
kill -ALRM $load && wait $load || fail "$(cat "$dir/pgbench.log")"
((took >= seconds)) || fail "the dump took only $took s"

sql "$url" -c 'CREATE DATABASE restored'
restored=${url%/*}/restored
sql "$restored" --file "$dir/dump.sql" >/dev/null
IFS='|' read -r rows dumped history accounts tellers branches < <(sql "$restored" -c '
    SELECT (SELECT count(*) FROM pgbench_accounts), count(*), sum(delta),
        (SELECT sum(abalance) FROM pgbench_accounts), (SELECT sum(tbalance) FROM pgbench_tellers),
        (SELECT sum(bbalance) FROM pgbench_branches)
    FROM pgbench_history')
committed=$(sql "$url" -c 'SELECT count(*) FROM pgbench_history')
((rows == 100000)) || fail "$rows accounts were restored"
((history == accounts && history == tellers && history == branches)) ||
    fail "the totals differ: $history, $accounts, $tellers, $branches"
((committed > dumped + seconds)) || fail "pgbench made only $((committed - dumped)) commits during the dump"
echo "A dump of $took s, during $((committed - dumped)) commits, restores with four totals of $history"
