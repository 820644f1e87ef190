# Synapse: four users join one room, write, synchronize and search at once.
# As with PostgreSQL, it refuses a database with another locale:
# CREATE DATABASE: LOCALE 'C' TEMPLATE template0
source "$(dirname "$0")/../lib.sh"
pypi matrix-synapse==1.163.2 psycopg2-binary==2.9.13
cat >server.yaml <<CONFIG
server_name: localhost
report_stats: false
federation_domain_whitelist: []
trusted_key_servers: []
signing_key_path: $work/signing.key
macaroon_secret_key: secret
media_store_path: $work/media
enable_registration: true
enable_registration_without_verification: true
bcrypt_rounds: 4
rc_registration: {burst_count: 100}
rc_message: {burst_count: 100}
background_updates: {sleep_enabled: false}
listeners:
  - {type: http, bind_addresses: [127.0.0.1], port: $port, resources: [{names: [client]}]}
database:
  name: psycopg2
  args: {host: $PGHOST, port: $PGPORT, user: $PGUSER, dbname: $PGDATABASE}
CONFIG
python -m synapse.app.homeserver --config-path server.yaml --generate-keys
python -m synapse.app.homeserver --config-path server.yaml &>server.log &
trap 'grep -A25 -m3 " ERROR " server.log || tail server.log' ERR
await /health
# These build indexes and validate constraints while it serves.
until [[ $(sql --command 'SELECT count(*) FROM background_updates') == 0 ]]; do
    ! grep -A40 -m1 'Error doing update' server.log || fail "a background update"
    sleep 2
done

field() { sed -E 's/.*"'"$1"'": ?"([^"]*)".*/\1/'; }
register() {
    http /_matrix/client/v3/register --json '{"username": "'"$1"'", "password": "x", "auth": {"type": "m.login.dummy"}}' |
        field access_token
}
api() { http "/_matrix/client/v3$1" --oauth2-bearer "$token" "${@:2}"; }
client() {
    local token round event
    token=$(register "user$1")
    api "/join/$room" --json '{}' | contains room_id
    for round in 1 2 3; do
        event=$(api "/rooms/$room/send/m.room.message/$round" --request PUT \
            --json '{"msgtype": "m.text", "body": "green apples '"$1.$round"'"}' | field event_id)
        api "/rooms/$room/receipt/m.read/$event" --json '{}'
    done
    api /sync | contains "green apples $1.3"
    api "/rooms/$room/messages?dir=b&limit=50" | contains "green apples $1.1"
    api /search --json '{"search_categories": {"room_events": {"search_term": "apple"}}}' | contains 'green apples'
    api /user_directory/search --json '{"search_term": "own"}' | contains @owner
}
token=$(register owner)
room=$(api /createRoom --json '{"preset": "public_chat", "visibility": "private"}' | field room_id)
together 4 client
expect "SELECT count(*) FROM events WHERE type = 'm.room.message'" 12
! grep -A40 -m1 -E ' (ERROR|CRITICAL) ' server.log || fail "it has logged an error"
