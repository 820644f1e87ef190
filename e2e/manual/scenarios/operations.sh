# Everyday commands of operations.md and security.md, and then one disaster after another.
start_regions
var=$dir/var

# Writes to two ranges. After each repair, the north must have all that was written.
written=0
write() {
    written=$((written + 1))
    eventually kv-cli -e "begin; put a/$written x; put z/$written x; commit"
}
check() {
    eventually kv-cli --endpoint "${1:-$north}" count a/
    expect "$written"$'\n'"$written" kv-cli --endpoint "${1:-$north}" -e 'count a/; count z/'
}
# A node must refuse to go on, with these words: stops NODE WORDS
stops() {
    eventually grep -r --include="meridian@$1.log" "$2" "$dir"
}
write

printed rolling-restart
check

printed users <<<'a password'
as_alice() { MERIDIAN_PASSWORD='a password' kv-cli --user alice "$@"; }
eventually as_alice -e 'put b 1; count z/'
if as_alice put z 1; then fail "alice may write everything"; fi

rm "$MERIDIAN_CERTS"/{router-north,users/admin}.{crt,key}
printed renew
systemctl restart meridian@router-north
check

# A journal node comes back with an older copy of its disk.
systemctl stop meridian@journal-north
cp -a "$var/journal-north" older
systemctl start meridian@journal-north
write
eventually kv-cli doctor
systemctl kill meridian@journal-north
rm -r "$var/journal-north"
mv older "$var/journal-north"
systemctl start meridian@journal-north || true
stops journal-north 'it acknowledged stream'
printed replace-disk
check

# A journal node of a new region joins. From now on, the journal stores the members.
{
    sed '/^\[\[node\]\]/,$d' "$MERIDIAN_CONFIG"
    printf '%s\n' '[[cluster.region]]' 'name = "east"' 'kind = "witness"' \
        '[[node]]' 'name = "journal-east"' 'region = "east"' 'address = "127.0.0.1:7612"' \
        'roles = ["journal"]' 'clock = { source = "fixed", bound_us = 50 }' "data_dir = \"$var/journal-east\""
} >"$dir/etc/east.toml"
meridian cert node journal-east --join --config "$dir/etc/east.toml"
start_east() { MERIDIAN_CONFIG=$dir/etc/east.toml MERIDIAN_JOIN=$south systemctl start meridian@journal-east; }
start_all() { systemctl start "${units[@]}" && start_east; }
start_east

# The disk of a journal node is lost. Afterwards it must stand in for another one.
systemctl kill meridian@journal-north
rm -r "$var"/journal-north/*
if systemctl start meridian@journal-north; then fail "a journal node starts on an empty disk"; fi
write
meridian cert node journal-north --join
export MERIDIAN_JOIN=$south
printed replace-disk
unset MERIDIAN_JOIN
systemctl kill meridian@journal-south
write
check
systemctl start meridian@journal-south

printed replace-store /var/lib/meridian "$var/storage-north"
check
kv-cli verify

# A storage node repairs a damaged store by itself.
storage=$var/storage-north/storage
systemctl kill meridian@storage-north
find "$storage" -path '*/fjall/*' -type f -size +0 -exec shred --iterations 0 --zero --size 64 {} +
systemctl start meridian@storage-north
check
find "$storage" -name aside-1 | grep .

# All journal nodes come back with older disks, from before some changes of the ranges.
systemctl kill 'meridian@*'
mkdir older
cp -a "$var"/journal-* older
start_all
statements <<<'create table account (id int primary key)'
printed ranges
kv-cli ranges | grep account
systemctl kill 'meridian@*'
rm -r "$var"/journal-*
mv older/* "$var"
start_all &
stops '*' 'delete the file NAME.members'
printed forget-members /var/lib/meridian "$var" /etc/meridian "$dir/etc"
wait "$!" || true
start_all
check

# The north is lost for good. Afterwards the east must stand in for another journal node.
write
systemctl kill 'meridian@*-north'
write
printed lost-region
if kv-cli status | grep '^[a-z]*-north '; then fail "the north is still known"; fi
systemctl kill meridian@journal-witness
write
check "$south"
systemctl start meridian@journal-witness

# The last replica is lost.
systemctl kill meridian@storage-south
rm -r "$var"/storage-south/*
printed lost-shard &>"$dir/lost-shard.log" &
check "$south"
