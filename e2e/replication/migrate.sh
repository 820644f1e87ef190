#!/usr/bin/env bash
# Migrates from PostgreSQL 18 over TLS into `kv-cli dev`: migrate.sh KV-CLI DIR [PART...]
#
# Each part has its own databases, and can run alone. DIR gets the logs after a failure. PG18_BIN may
# name the directory of PostgreSQL's programs; otherwise they come from conda-forge. PORTS may name
# the source's port and Meridian's. With KEEP=1, Meridian keeps running after a success.
set -euo pipefail
kv_cli=$(realpath "$1")
mkdir -p "$2"
kept=$(realpath "$2")
parts=("${@:3}")
((${#parts[@]} > 0)) || parts=(connections report subscriptions abandon generated newer details partitions shop)
patience=${PATIENCE:-180}
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
source "$here/servers.sh"
source "$here/connections.sh"

# migrate STATUS OPTION...
migrate() {
    local status=0
    timeout "$patience" "$kv_cli" migrate "$owner" --to "$through" "${@:2}" &>"$dir/migrate.log" || status=$?
    ((status == $1)) || fail "kv-cli migrate ${*:2} has ended with $status, not $1"
    omits secret
}

# Checks the output of the last migrate: says PATTERN...
says() {
    local pattern
    for pattern; do grep -qE "$pattern" "$dir/migrate.log" || fail "kv-cli migrate does not say: $pattern"; done
}

omits() {
    ! grep -E "$1" "$dir/migrate.log" || fail "kv-cli migrate says: $1"
}

follow_advice() {
    sed -n 's/.*run in Meridian: \(.*\)/\1;/p' "$dir/migrate.log" | sql "$through"
}

# Whether Meridian answers a query as the source does.
agrees() {
    answers "$through" "$1" "$(sql "$from" -c "$1")"
}

alike() {
    local query expected
    for query; do
        expected=$(sql "$from" -c "$query")
        expect "$through" "$query" "$expected"
    done
}

# denied URL STATEMENT PATTERN
denied() {
    [[ $(sql "$1" -c "$2" 2>&1) =~ $3 ]] || fail "$1 does not refuse: $2"
}

# What would fail or behave differently is reported before anything is copied.
part_report() {
    sql "$from" -c 'CREATE ROLE clerk' -c 'CREATE ROLE office ROLE clerk'
    sql "$owner" --file "$here/findings.sql" -c 'GRANT ALL ON post TO team'
    migrate 1
    says 'problem: .*role "office" does not exist' 'problem: .*\(id\)=\(7\) of public.visit.*visit_url_idx' \
        'problem: .*public.pair.*pair_a_b_idx' 'problem: .*public.deep' 'problem: .*public.film.*268435457 bytes' \
        'unsupported: the column words of public.post .*stems' 'unsupported: table modern' \
        'note: .*has version 15' 'note: .*MAINTAIN' 'unsupported: .*public.part .*unlogged' 'note: .*collation de-DE' \
        'unsupported: routine public.in_'{trigger,loop,sql,dynamic,temporary,catalog,syntax,overload}
    omits '(problem|unsupported): .*(harmless|public.short|tagged_tags_idx|curve_points_key)'
    expect "$from" 'SELECT count(*) FROM pg_publication' 0
    expect "$through" "SELECT to_regclass('visit') IS NULL" t

    sql "$through" -c 'CREATE ROLE clerk' -c 'CREATE ROLE office'
    sql "$owner" -c 'DROP INDEX visit_url_idx' -c 'CREATE INDEX ON visit (md5(url))' -c 'TRUNCATE pair, tagged, curve, deep' \
        -c "DELETE FROM film $(grep -o 'WHERE .*' "$dir/migrate.log")"
    migrate 0 --skip-unsupported
    says 'unsupported: membership of clerk in office' 'note: .*TimeZone = Asia/Tokyo'
    omits 'privileges of team'
    follow_advice
    sql "$from" -c 'ALTER DATABASE report SET default_transaction_read_only = on'
    migrate 0 --cutover
    sql "$through" -c "UPDATE post SET words = to_tsvector('english', body)"
    alike "SELECT id FROM post WHERE words @@ to_tsquery('english', 'added')" 'SHOW TimeZone' \
        "SELECT has_table_privilege('clerk', 'visit', 'SELECT')"
}

# The initial copy gives the same rows as the stream.
part_subscriptions() {
    sql "$from" <<'SQL'
CREATE TABLE stored (id int PRIMARY KEY, g int GENERATED ALWAYS AS (id * 2) STORED);
CREATE TABLE listed (LIKE stored INCLUDING ALL, hidden int DEFAULT 1);
CREATE TABLE unsent (LIKE stored INCLUDING ALL);
CREATE TABLE computed (LIKE stored INCLUDING ALL);
CREATE TABLE bare ();
CREATE TABLE odd (body text, class regclass, span interval);
CREATE TABLE root (id int) PARTITION BY RANGE (id);
CREATE TABLE leaf PARTITION OF root DEFAULT;
CREATE PUBLICATION a FOR TABLE stored, computed, root
    WITH (publish_generated_columns = stored, publish_via_partition_root);
CREATE PUBLICATION b FOR TABLE listed (id, g) WHERE (id = 1), unsent, bare, odd, leaf;
CREATE PUBLICATION c FOR TABLE listed (id, g) WHERE (id = 2);
CREATE PROCEDURE fill(n int) LANGUAGE sql AS $$
    INSERT INTO stored VALUES (n); INSERT INTO listed VALUES (n), (-n); INSERT INTO unsent VALUES (n);
    INSERT INTO computed VALUES (n); INSERT INTO bare DEFAULT VALUES; INSERT INTO root VALUES (n);
    INSERT INTO odd VALUES (U&'\FEFFa', 'stored', 'infinity'), ('\.', NULL, '-infinity') $$;
CALL fill(1);
GRANT SELECT ON ALL TABLES IN SCHEMA public TO shop;
SQL
    sql "$through" <<SQL
CREATE TABLE stored (id int PRIMARY KEY, g int);
CREATE TABLE listed (id int PRIMARY KEY, g int, hidden int DEFAULT 7);
CREATE TABLE unsent (id int PRIMARY KEY, g int DEFAULT 7);
CREATE TABLE computed (id int PRIMARY KEY, g int GENERATED ALWAYS AS (id * 2) STORED);
CREATE TABLE bare (own text DEFAULT 'own');
CREATE TABLE odd (body text, class regclass, span interval);
CREATE TABLE root (id int);
CREATE SUBSCRIPTION s CONNECTION 'host=$dir,127.0.0.1 port=$source_port dbname=$part user=shop keepalives=1
    passfile=$PGPASSFILE sslmode=require channel_binding=require target_session_attrs=primary' PUBLICATION a, b, c;
SQL
    await "the copy" answers "$through" "SELECT bool_and(srsubstate = 'r') FROM pg_subscription_rel" t
    sql "$from" -c 'CALL fill(2)'
    await "the stream" agrees 'TABLE root ORDER BY 1'
    alike 'TABLE '{stored,computed}' ORDER BY 1' 'TABLE odd ORDER BY span'
    alike 'SELECT sum(span), avg(span), to_json(max(span)) FROM odd GROUP BY class ORDER BY 1' \
        "SELECT count(*) OVER (ORDER BY span RANGE 'infinity' PRECEDING), count(*) OVER (ORDER BY now() + span
            RANGE BETWEEN 'infinity' FOLLOWING AND 'infinity' FOLLOWING) FROM odd ORDER BY span"
    expect "$through" 'TABLE listed; TABLE unsent; TABLE bare' $'1|2|7\n2|4|7\n1|7\n2|7\nown\nown'
    sql "$through" -c 'DROP SUBSCRIPTION s'
}

# An adapted schema is reported, and is whole again after the migration is given up.
part_abandon() {
    local checked="id int PRIMARY KEY, due date CHECK (due > current_date)"
    sql "$owner" -c "CREATE TABLE t ($checked, more int UNIQUE, g int GENERATED ALWAYS AS (id) STORED)" \
        -c "INSERT INTO t VALUES (1, 'infinity')"
    sql "$through" -c "CREATE TABLE t ($checked, g int)"
    migrate 1 --data-only
    says 'problem: .*column "more"' 'unsupported: the column g of public.t is generated' 'note: constraint t_more_key'
    sql "$through" -c 'ALTER TABLE t ADD more int, DROP g'
    migrate 0 --data-only
    migrate 0 --abandon
    expect "$through" "SELECT convalidated FROM pg_constraint WHERE conname = 't_due_check'" t
}

# Generated values are not copied, so they can differ although all definitions are equal.
part_generated() {
    local tax='CREATE OR REPLACE FUNCTION tax(n int) RETURNS int IMMUTABLE RETURN n *'
    sql "$owner" -c "$tax 2" -c 'CREATE TABLE t (id int PRIMARY KEY, g int GENERATED ALWAYS AS (tax(id)) STORED)' \
        -c 'INSERT INTO t VALUES (1)' -c "$tax 3"
    migrate 1 --cutover
    says 'generated column "g" of public.t has other values'
    sql "$owner" -c 'UPDATE t SET id = id'
    migrate 0 --cutover
    alike 'TABLE t'
}

# A missing target is created with version 18, which takes the schemas and the stems of 18.
part_newer() {
    sql "$owner" --file "$here/../../crates/sql/gateway/tests/formats/version-18.sql" \
        -c 'ALTER TABLE room DROP pillows, REPLICA IDENTITY FULL' \
        -c "CREATE TABLE post AS SELECT 1 AS id, to_tsvector('english', 'added') AS words" \
        -c 'ALTER TABLE post ADD PRIMARY KEY (id)' -c 'GRANT ALL ON post TO team'
    sql "$meridian_server/postgres" -c 'DROP DATABASE newer'
    migrate 0
    omits 'stems|has version|MAINTAIN'
    migrate 0 --cutover
    alike 'TABLE room ORDER BY id' "SELECT conname, pg_get_constraintdef(oid) FROM pg_constraint
        WHERE connamespace = 'public'::regnamespace ORDER BY 1"
}

# The states of foreign keys' triggers, OWNED BY and the collations of domains are compared too.
part_details() {
    local triggers='triggers on public.t for constraint t_parent_fkey .*DISABLE'
    local changes='ALTER SEQUENCE s OWNED BY t.id; DROP DOMAIN d; CREATE DOMAIN d AS text COLLATE "C";
        ALTER DOMAIN d OWNER TO shop'
    sql "$owner" -c 'CREATE TABLE t (id int PRIMARY KEY, parent int REFERENCES t)' \
        -c 'CREATE SEQUENCE s' -c 'CREATE DOMAIN d AS text'
    sql "$from" -c 'ALTER TABLE t DISABLE TRIGGER ALL'
    migrate 1
    says "unsupported: $triggers"
    sql "$from" -c 'ALTER TABLE t ENABLE TRIGGER ALL'
    migrate 0

    sql "$from" -c "$changes" -c 'ALTER TABLE t DISABLE TRIGGER ALL'
    migrate 1 --cutover
    says "$triggers" 'OWNED BY of sequence public.s' 'type public.d: .*COLLATE "C"'
    sql "$from" -c 'ALTER TABLE t ENABLE TRIGGER ALL'
    sql "$through" -c "$changes"
    migrate 0 --cutover
}

# Later versions dump the constraints of partitions differently.
part_partitions() {
    sql "$owner" --file "$here/partitions.sql"
    migrate 0
    omits 'the source has .*; Meridian has'
    sql "$owner" -c 'CALL trade(100)'
    migrate 0 --cutover
    alike 'SELECT tableoid::regclass, * FROM '{sale,refund}' ORDER BY id' \
        "SELECT tgrelid::regclass, tgenabled FROM pg_trigger WHERE tgname = 'nothing' ORDER BY 2" \
        "SELECT count(*) FROM pg_constraint WHERE conname = 'past' AND convalidated"
}

# An ordinary database moves whole, although it changes during the migration.
part_shop() {
    sql "$owner" --file "$here/shop.sql" --file "$here/types.sql" -c 'ALTER TABLE sample ALTER lexemes TYPE text'
    sql "$from" -c "ALTER ROLE reader IN DATABASE shop SET work_mem = '8MB'"
    migrate 0
    omits 'the source has .*; Meridian has'
    expect "$through" "SELECT subconninfo ~ 'sslmode=verify-full .* channel_binding=require' FROM pg_subscription" t

    local scans="SELECT seq_scan FROM pg_stat_user_tables WHERE relname = 'move'" before
    before=$(sql "$through" -c "$scans")
    sql "$owner" --set n=1 --file "$here/changes.sql" -c "UPDATE customer SET kind = 'old' WHERE id = 3" \
        -c 'INSERT INTO bill (id, due) VALUES (3, now())' -c "INSERT INTO diary VALUES (3, 'other')" \
        -c 'UPDATE move SET n = 5 WHERE item < 3 OR item IS NULL' -c 'DELETE FROM move WHERE item = 9' >/dev/null
    migrate 0
    await "the counts" answers "$through" "${scans/seq_scan/n_tup_del}" 2
    expect "$through" "$scans" "$before"

    local changes="ALTER TABLE customer ADD phone text CHECK (phone <> mail);
        CREATE UNIQUE INDEX ON customer (upper(mail)); REVOKE SELECT ON customer FROM reader;
        ALTER TABLE bill ALTER n SET DEFAULT 3, ADD CONSTRAINT late CHECK (id > 1) NOT VALID;
        ALTER TABLE bill DROP CONSTRAINT IF EXISTS passing; ALTER TABLE customer DISABLE TRIGGER replica;
        CREATE OR REPLACE VIEW newcomer AS SELECT id, name FROM customer WHERE kind IN ('new', 'newer');
        ALTER POLICY own ON diary TO reader; ALTER FUNCTION report SECURITY INVOKER;
        ALTER SEQUENCE unused INCREMENT 2; ALTER TYPE mood ADD VALUE 'glad';
        ALTER DATABASE shop SET app.key = 'secret'; REVOKE TEMPORARY ON DATABASE shop FROM PUBLIC"
    sql "$from" -c "$changes" -c "UPDATE customer SET phone = '1' WHERE id = 1"
    migrate 1
    says 'cannot go on' 'missing replicated column: "phone"'
    migrate 1 --cutover
    says 'column phone of public.customer' 'index public.customer_upper_idx' 'reader on table public.customer' \
        'column n of public.bill' 'constraint late' 'query of view public.newcomer' 'option security_invoker' \
        'policy own' 'routine public.report' 'sequence public.unused' 'type public.mood' 'setting app.key' \
        'PUBLIC on the database'
    sql "$through" -c "$changes"

    sql "$through" -c "UPDATE diary SET author = 'x' WHERE id = 2" -c 'UPDATE move SET item = -7 WHERE item = 7'
    migrate 1 --cutover
    says '\(id\)=\(2\) has other values' '\(7,1\) is only in the source' '\(-7,1\) is only in Meridian'
    sql "$through" -c "UPDATE diary SET author = 'other' WHERE id = 2" -c 'UPDATE move SET item = 7 WHERE item = -7' \
        -c 'CREATE INDEX extra ON bill (payer)'
    migrate 0 --cutover --accept-definitions
    says 'accepted: index public.extra' 'bill_due_check .* is NOT VALID' 'is complete'
    expect "$from" 'SELECT count(*) FROM pg_replication_slots' 0

    alike 'SELECT id, changed, phone FROM customer ORDER BY 1' 'TABLE bill ORDER BY grace' 'TABLE move ORDER BY 1, 2' \
        'SELECT report() ORDER BY 1' "SELECT count(*) FROM customer WHERE words @@ to_tsquery('english', 'added')" \
        'SELECT tgname, tgenabled FROM pg_trigger WHERE NOT tgisinternal ORDER BY 1' \
        "SELECT conname, convalidated, obj_description(oid, 'pg_constraint') FROM pg_constraint
            WHERE contype IN ('c', 'f') AND oid >= 16384 AND conname !~ '_due_check' ORDER BY 1"
    expect "$through?user=reader" "SELECT id, current_setting('work_mem') FROM diary" '1|8MB'
    denied "$through?user=stranger" 'SELECT 1' 'permission denied for database'
    denied "$through" "INSERT INTO bill (id, due) VALUES (9, '2000-01-01')" bill_due_check
    expect "$through?user=shop" "INSERT INTO customer (mail) VALUES ('new@example.org') RETURNING id" 21
}

start_source() {
    programs=${PG18_BIN:-$dir/programs/bin}
    # In dir, because the server's user may not be able to enter DIR.
    [[ -n ${PG18_BIN:-} ]] || micromamba create --yes --quiet --prefix "$dir/programs" --channel conda-forge postgresql=18 ||
        fail "PostgreSQL 18 cannot be installed here. Set PG18_BIN to the directory of its initdb."
    unset "${!PG@}"
    export PATH=$programs:$PATH HOME=$dir/home LC_ALL=C.UTF-8 PGOPTIONS='-c client_min_messages=error'
    mkdir "$scratch" "$HOME"
    [[ $(id -u) != 0 ]] || chown nobody "$scratch"
    postgres initdb --username postgres --auth trust --encoding UTF8 --locale C.UTF-8 --no-sync
    cat >"$scratch/data/pg_hba.conf" <<HBA
local all all trust
hostssl all shop 127.0.0.1/32 scram-sha-256
hostssl all reader 127.0.0.1/32 cert
hostnossl all stranger 127.0.0.1/32 password
hostssl all postgres 127.0.0.1/32 trust
HBA
    make_certificates
    install_certificate old
    postgres pg_ctl start --log "$scratch/log" --options "-k $scratch -h 127.0.0.1 -p $source_port -F -c ssl=on \
        -c ssl_ca_file=$certs/ca.crt -c wal_level=logical -c autovacuum=off -c jit=off -c timezone=Asia/Tokyo"
}

stop() {
    local status=$?
    set +e
    if ((status != 0)); then
        last_errors >&2
        cp "$dir"/*.log "$kept"
    fi
    stop_postgres
    if ((status == 0)) && [[ -n ${KEEP:-} ]]; then
        echo "The process $server serves $through from $dir/data"
        return
    fi
    [[ -z ${server:-} ]] || { kill "$server" && wait "$server"; }
    rm -rf "$dir"
}

for part in "${parts[@]}"; do
    declare -F "part_$part" >/dev/null || fail "no part '$part'; there are: $(compgen -A function part_ | cut -c6- | xargs)"
done
dir=$(mktemp -d)
scratch=$dir/source certs=$dir/certs
trap stop EXIT
chmod a+x "$dir"
read -r source_port sql_port <<<"${PORTS:-$(free_ports 2)}"
start_source
"$kv_cli" dev --data "$dir/data" --no-shell --no-console --postgres "127.0.0.1:$sql_port" &>"$dir/sql.log" &
server=$!

# The user shop is no superuser, and has only its environment to log in with.
source_server="host=$scratch port=$source_port user=postgres"
meridian_server=postgres://postgres@127.0.0.1:$sql_port
export PGPASSFILE=$dir/passwords PGSERVICEFILE=$dir/services
(umask 077 && printf '%s\n' '*:1:*:shop:wrong' "*:$source_port:*:*:it's\\:secret" >"$PGPASSFILE")
printf '%s\n' '[other]' port=1 '# The source.' '[source]' host=localhost hostaddr=127.0.0.1 "port=$source_port" \
    user=shop sslmode=verify-full "sslrootcert=$certs/ca.crt" channel_binding=require >"$PGSERVICEFILE"
await "Meridian" sql "$meridian_server/postgres" -c ''
for url in "$source_server" "$meridian_server/postgres"; do
    sql "$url" -c 'CREATE ROLE shop LOGIN REPLICATION BYPASSRLS' -c 'CREATE ROLE team' \
        -c 'CREATE ROLE reader LOGIN IN ROLE team' -c 'CREATE ROLE stranger LOGIN'
done
sql "$source_server" -c "ALTER ROLE shop PASSWORD 'it''s:secret'" -c "ALTER ROLE stranger PASSWORD 'it''s:secret'"

for part in "${parts[@]}"; do
    began=$SECONDS
    from="$source_server dbname=$part" owner="service=source dbname=$part" through=$meridian_server/$part
    locale= version=18
    if [[ $part == report ]]; then
        locale="TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'de-DE'"
        through=$meridian_server/renamed version=15
    fi
    sql "$source_server" -c "CREATE DATABASE $part OWNER shop $locale"
    sql "$meridian_server/postgres" -c "CREATE DATABASE ${through##*/} meridian.postgres_version = $version"
    "part_$part"
    echo "ok: $part, in $((SECONDS - began)) s"
done
