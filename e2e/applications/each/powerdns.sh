# PowerDNS: four clients change zones through its API and query them over DNS; one zone is signed.
source "$(dirname "$0")/../lib.sh"
needs bind9-dnsutils libboost-program-options1.74.0 libcurl4 libluajit-5.1-2 libp11-kit0 libpq5 libsodium23
unpack 'pdns-server=4.7*' 'pdns-backend-pgsql=4.7*'
PATH=$app/usr/bin:$app/usr/sbin:$PATH
sql --file "$app/usr/share/pdns-backend-pgsql/schema/schema.pgsql.sql"
# Without caches, every query reaches the database.
cat >pdns.conf <<CONFIG
module-dir=$(echo "$app"/usr/lib/*/pdns)
launch=gpgsql
gpgsql-host=$PGHOST
gpgsql-port=$PGPORT
gpgsql-user=$PGUSER
gpgsql-dbname=$PGDATABASE
gpgsql-dnssec=yes
local-address=127.0.0.1:$second_port
webserver-port=$port
api=yes
api-key=key
socket-dir=$work
security-poll-suffix=
disable-syslog=yes
cache-ttl=0
query-cache-ttl=0
negquery-cache-ttl=0
CONFIG
pdns_server --config-dir="$work" &
await /api/v1/servers --header 'X-API-Key: key'

api() { http "/api/v1/servers/localhost$1" --header 'X-API-Key: key' "${@:2}"; }
ask() { dig @127.0.0.1 -p "$second_port" +time=30 +tries=1 "$@"; }
add_zone() { api /zones --data '{"name": "'"$1"'.", "kind": "Native", "nameservers": ["ns.'"$1"'."], "dnssec": '"$2"'}'; }
# set_address ZONE HOST ADDRESS
set_address() {
    api "/zones/$1." --request PATCH --data '{"rrsets": [{"name": "'"$2.$1"'.", "type": "A", "ttl": 60,
        "changetype": "REPLACE", "records": [{"content": "'"$3"'"}], "comments": [{"content": "note", "account": ""}]}]}'
}
client() {
    local round
    add_zone "zone$1.test" false | contains SOA
    for round in 1 2 3 4 5; do
        set_address "zone$1.test" www "192.0.2.$round"
        ask +short "www.zone$1.test" | contains "^192.0.2.$round$"
        ask +dnssec "none$round.signed.test" | contains NSEC
    done
}
add_zone signed.test true | contains SOA
set_address signed.test www 192.0.2.9
together 4 client
api '/search-data?q=www.zone*' | contains www.zone4.test
ask AXFR signed.test | contains 'www.signed.test.*RRSIG'
api /zones/zone1.test. --request DELETE
pdnsutil --config-dir="$work" rectify-all-zones
pdnsutil --config-dir="$work" check-zone signed.test
expect "SELECT count(*), (SELECT count(*) FROM comments) FROM records WHERE content = '192.0.2.5'" '3|4'
