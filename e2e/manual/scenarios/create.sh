# Creates a cluster from the sample configuration, on one machine. Then exports, extends,
# secures and copies it.
need_ports {7601..7606} 7611 7612 7614 7621 7622 7631 7632
awk '/^postgres =/ { $3 = "\"127.0.0.1:" 7620 + nodes "\"" }
    /^address =/ { $3 = "\"127.0.0.1:" 7600 + ++nodes "\"" }
    /^data_dir =/ { $3 = "\"nodes/" nodes "\""; print "clock = { source = \"fixed\", bound_us = 50 }" }
    { print }' deploy/regions/cluster.toml >cluster.toml
units=(meridian@{witness,south,north}-1)
printed create NAME north-1 'meridian serve' 'echo $BASHPID >"$dir/meridian@north-1.pid"; exec meridian serve' &
eventually meridian health --node north-1 --service live
systemctl start "${units[@]}"
kv-cli --endpoint 127.0.0.1:7601 put a 1
expect 1 value --endpoint 127.0.0.1:7602 a

export MERIDIAN_ENDPOINT=127.0.0.1:7601
database='host=127.0.0.1 port=7621 dbname=meridian user=admin'
statements <<<'create table account (id serial primary key, name text unique);
    insert into account (name) values ($$ann$$), ($$bob$$)'
# The cluster has the key and the table: has_data ENDPOINT DATABASE
has_data() {
    eventually value --endpoint "$1" a
    expect 1 value --endpoint "$1" a
    eventually psql "$2" -c 'table account'
    expect 2 psql "$2" -Atc "select id from account where name = 'bob'"
}
rolling_restart() {
    for unit in "${units[@]}"; do systemctl restart "$unit"; done
}

serve imported --listen 127.0.0.1:7605 --postgres 127.0.0.1:7606
printed export-import new-router:7400 127.0.0.1:7605
has_data 127.0.0.1:7605 postgres://127.0.0.1:7606/meridian
expect 3 psql postgres://127.0.0.1:7606/meridian -qAtc 'insert into account default values returning 3'
refused 'tables' kv-cli import all.jsonl
kill "$server"
wait "$server"

# A storage node joins, so that the journal stores the members. It changes its engine.
cat >>cluster.toml <<'END'

[[node]]
name = "storage-north"
region = "north"
address = "127.0.0.1:7604"
roles = ["storage"]
data_dir = "nodes/4"
clock = { source = "fixed", bound_us = 50 }
[node.settings.storage]
checkpoint_interval_ms = 1000
END
MERIDIAN_JOIN=$MERIDIAN_ENDPOINT systemctl start meridian@storage-north
units+=(meridian@storage-north)
eventually grep 'checkpoint written' "$dir/meridian@storage-north.log"
eventually kv-cli doctor
echo 'engine = "sled"' >>cluster.toml
printed change-engine /var/lib/meridian nodes/4
ls -d nodes/4/storage/{db,fjall.old}
eventually kv-cli doctor
eventually kv-cli verify --check storage

printed turn-on-tls
rolling_restart
has_data "$MERIDIAN_ENDPOINT" "$database sslmode=disable"
sed -i 's/^mode = "optional"/mode = "required"/' cluster.toml
rolling_restart
refused 'TLS' kv-cli get a
export MERIDIAN_CERTS=$PWD/certs MERIDIAN_USER=admin
database+=' sslmode=verify-full sslrootcert=certs/ca.crt sslcert=certs/users/admin.crt sslkey=certs/users/admin.key'
has_data "$MERIDIAN_ENDPOINT" "$database"

rm certs/users/admin.{crt,key}
printed lost-password <<<'a new password'
eventually env -u MERIDIAN_CERTS MERIDIAN_PASSWORD='a new password' kv-cli --ca certs/ca.crt get a

# Both the old and the new certificate of `admin` work until the old authority is dropped.
cp -a certs old
printed add-authority
cp certs/ca.crt old/
printed reissue witness-1 'witness-1 storage-north'
has_data "$MERIDIAN_ENDPOINT" "$database"
expect 1 value --certs old a
printed drop-authority
for node in 1 2; do
    eventually refused 'unknown ca' psql "${database//certs\//old/} port=762$node" -c 'select 1'
    refused 'a certificate of its current authority' kv-cli --endpoint "127.0.0.1:760$node" --certs old get a
done

# The copy's south is on another machine: its directory is not there at first.
systemctl stop "${units[@]}"
cp -a nodes copies
mv copies/2 other-machine
sed 's/:760/:761/; s/:762/:763/; s/"nodes/"copies/' cluster.toml >copy.toml
printed new-identity $'MERIDIAN_NODE\n' $'\nmv other-machine copies/2\n'
systemctl start "${units[@]}"
has_data "$MERIDIAN_ENDPOINT" "$database"
# By mistake, the copy names the original's witness.
sed -i 's/:7613/:7603/' copy.toml
for node in north-1 south-1 storage-north; do
    meridian serve --config copy.toml --node $node &>"copy-$node.log" &
done
has_data 127.0.0.1:7611 "$database port=7631"
eventually kv-cli --endpoint 127.0.0.1:7611 put a 2
expect 1 value a
eventually refused wrong-cluster kv-cli --endpoint 127.0.0.1:7611 doctor --format json
