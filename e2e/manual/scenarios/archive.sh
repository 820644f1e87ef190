# A mistake deletes keys, and every way of archive.md brings them back.
need_ports 7601 7602 7603 7604
export MERIDIAN_ENDPOINT=127.0.0.1:7601
serve data/live --listen "$MERIDIAN_ENDPOINT" --postgres 127.0.0.1:7602
database=postgres://127.0.0.1:7602/meridian
printed start-archive /backup/meridian "$dir/backup"

statements <<<'create table orders as select 1 as id; create table other as select 2 as id'
timestamp=$(kv-cli put orders/1 apples 2>&1 | grep -oE '[0-9]{19}')
# The first whole second after that.
sleep 1
moment=$(date -u '+%F %T')
kv-cli del orders/1
kv-cli put late 1
is_archived() {
    kv-cli fork --at latest --data "$(mktemp -d -p .)" --postgres 127.0.0.1:0 -e 'get late --format raw'
}
eventually is_archived

cat >new.toml <<'END'
[cluster]

[[node]]
name = "new"
address = "127.0.0.1:7603"
roles = ["journal", "adjudicator", "storage", "query", "router"]
data_dir = "new"
END
printed restore '2026-12-19 14:03:07' "$moment" 1797688987000000000 "$timestamp"
expect apples value old-orders/1
MERIDIAN_CONFIG=new.toml systemctl start meridian@new
expect $'apples\n0' kv-cli --endpoint 127.0.0.1:7603 -e 'get orders/1 --format raw; count late'

printed fork '2026-12-24 18:00' "$moment"
printed export-changes '2026-12-19 14:00' "$moment"
[[ $(head -c 4 changes.parquet) == PAR1 ]] || fail "the export is no Parquet file"

live=$server
statements <<<'drop table orders'
serve data/yesterday --postgres 127.0.0.1:7604
FORK_URL=postgres://127.0.0.1:7604/meridian CLUSTER_URL=$database
printed copy-table
expect 1 psql "$database" -Atc 'table orders'
kill "$server"
wait "$server"

# The copies need no cluster.
kill "$live"
wait "$live"
in_copy() { kv-cli dev --data "$1" --postgres 127.0.0.1:0 -e "$2"; }
expect apples in_copy data/yesterday 'get orders/1 --format raw'
expect $'0\n1' in_copy data/new 'count orders/; count late'
serve data/part --postgres 127.0.0.1:7602
expect '1|0' psql "$database" -Atc 'select (select id from orders), (select count(*) from other)'
kill "$server"
wait "$server"

# The only checkpoint is damaged. Afterwards the archive must suffice when the cluster is lost.
serve data/live --listen "$MERIDIAN_ENDPOINT" --postgres 127.0.0.1:7602
# The archiver looks for faults every ten intervals.
kv-cli archive start "$dir/backup" --interval 100ms
FILE=$(find "$dir/backup/checkpoint" -type f)
echo damaged >"$FILE"
refused "${FILE##*/}" kv-cli archive verify
printed damaged-archive
kv-cli archive verify
kill -9 "$server"
wait "$server" || true
rm -r data/live
kv-cli archive restore --archive "$dir/backup" --at latest --data data/last
expect 1 in_copy data/last 'get late --format raw'
