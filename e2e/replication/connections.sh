# The part of migrate.sh that gives the same connection strings to psql and to kv-cli.

# issue NAME COMMON-NAME AUTHORITY [OPTION...]. Without extensions, the certificate has version 1.
issue() {
    local options=("${@:4}")
    [[ $* == *-addext* ]] || options+=(-x509v1)
    [[ $3 == self ]] || options+=(-CA "$3.crt" -CAkey "$3.key")
    [[ $* == *-newkey* ]] || options+=(-newkey ec -pkeyopt ec_paramgen_curve:P-256)
    openssl req -config /dev/null -x509 -noenc -subj "/O=${1%_twin}/CN=$2" -keyout "$1.key" -out "$1.crt" "${options[@]}"
    [[ $3 == self || $3 == ca ]] || cat "$3.crt" >>"$1.crt"
}

make_certificates() (
    mkdir "$certs" "$certs/lists"
    cd "$certs"
    exec 2>"$dir/openssl.log"
    local authority=(-addext basicConstraints=critical,CA:true)
    issue ca authority self "${authority[@]}" -newkey rsa:2048
    issue ca_twin authority self "${authority[@]}" -newkey rsa:2048
    issue old localhost ca -newkey rsa:2048
    openssl x509 -in old.crt -noout -text | grep -q 'Version: 1'
    issue client reader ca
    issue own localhost self "${authority[@]}" -sha384
    issue named localhost ca -addext 'subjectAltName=DNS:*.shop.test,IP:127.0.0.1'
    issue middle middle ca "${authority[@]}"
    issue chained localhost middle
    issue narrow narrow ca "${authority[@]}" -addext 'nameConstraints=critical,permitted;DNS:shop.test'
    issue outside db.other.test narrow -addext basicConstraints=CA:false
    issue signer localhost ca "${authority[@]}" -addext keyUsage=keyCertSign -newkey rsa:2048
    issue by_server localhost old
    issue expired localhost ca -not_before 20200101000000Z -not_after 20210101000000Z
    touch index
    printf '%s\n' '[ca]' default_ca=ca database=index default_md=sha256 certificate=ca.crt private_key=ca.key >ca.cnf
    openssl ca -config ca.cnf -gencrl -crldays 2 -out empty.crl
    openssl ca -config ca.cnf -revoke old.crt
    openssl ca -config ca.cnf -revoke named.crt
    openssl ca -config ca.cnf -gencrl -crldays 2 -out lists/revoked.crl
    openssl rehash lists
)

install_certificate() {
    cp "$certs/$1.crt" "$scratch/data/server.crt"
    cp "$certs/$1.key" "$scratch/data/server.key"
    chown --reference "$scratch" "$scratch"/data/server.*
}

presents() {
    [[ $(openssl s_client -starttls postgres -connect "127.0.0.1:$source_port" </dev/null | openssl x509) == \
        "$(openssl x509 -in "$certs/$1.crt")" ]]
}

present() {
    install_certificate "$1"
    postgres pg_ctl reload
    await "the certificate $1" presents "$1"
}

# both in|out CONNECTION [PATTERN]. Without a migration, --abandon only connects.
both() {
    local found=out
    ! psql --no-psqlrc --no-password "$2" -c '' 2>"$dir/psql.log" || found=in
    [[ $found == "$1" ]] || fail "psql is $found with $2: $(cat "$dir/psql.log")"
    found=out
    ! "$kv_cli" migrate "$2" --to "$through" --abandon &>"$dir/migrate.log" || found=in
    [[ $found == "$1" ]] || fail "kv-cli is $found with $2"
    omits secret
    says "${@:3}"
}

part_connections() {
    local at="host=localhost hostaddr=127.0.0.1 port=$source_port dbname=$part user=shop"
    local full="$at sslmode=verify-full sslrootcert=$certs/ca.crt" mode
    for mode in allow prefer require; do both in "$at sslmode=$mode"; done
    both out "$at sslmode=disable" pg_hba
    both in "$at user=stranger"
    both out "$at user=stranger sslmode=require" pg_hba
    both in "$full keepalives_idle=5 keepalives_count=2 tcp_user_timeout=9000 gssencmode=disable sslsni=0"
    both in "$full ssl_max_protocol_version=TLSv1.2 channel_binding=require"
    both in "$full sslnegotiation=direct ssl_min_protocol_version=TLSv1.3"
    both out "$at sslnegotiation=direct" sslmode=require
    both out "$full host=other.test" 'not for other.test'
    both in "$full host=other.test sslmode=verify-ca"
    both out "$at sslmode=verify-ca" root.crt
    both out "$at sslrootcert=system sslmode=require" verify-full
    SSL_CERT_FILE=$certs/ca.crt both in "$at sslrootcert=system"
    SSL_CERT_FILE=$certs/own.crt both out "$at sslrootcert=system" 'not signed'
    both in "$full sslcrl=$certs/empty.crl"
    both out "$full sslcrldir=$certs/lists" revoked

    PGSSLMODE=verify-full PGSSLROOTCERT=$certs/ca_twin.crt both out "$at" 'not signed'
    PGSSLMODE=disable both in "$at sslmode=require"
    PGSSLMODE=disable PGSERVICE=source both in "dbname=$part"
    PGSSLMODE=verify both out "$at" PGSSLMODE
    PGREQUIRESSL=1 both out "$at user=stranger" pg_hba
    PGGSSENCMODE=require both out "$at" gssencmode
    PGHOST=127.0.0.1 PGPORT=$source_port PGUSER=shop both in "$part"
    both out "$at service=none" 'not defined'
    PGPASSWORD=wrong both out "$at" 'password authentication failed'
    chmod g+r "$PGPASSFILE"
    both out "$at" 'chmod 600'
    chmod 600 "$PGPASSFILE"
    mkdir "$HOME/.postgresql"
    cp "$certs/own.crt" "$HOME/.postgresql/root.crt"
    both out "$at sslmode=require" 'not signed'
    rm -r "$HOME/.postgresql"

    both in "$at channel_binding=disable require_auth=scram-sha-256"
    PGCHANNELBINDING=require both out "$at user=postgres" 'no channel binding'
    both out "$at user=stranger channel_binding=require" 'no channel binding'
    both out "$at user=stranger require_auth=!password,!md5" require_auth
    both out "$at user=postgres require_auth=scram-sha-256" require_auth
    both in "$full user=reader sslcert=$certs/client.crt sslkey=$certs/client.key sslcertmode=require"
    both out "$full user=reader sslcert=$certs/client.crt sslkey=$certs/own.key" 'cannot be used with the key'
    both out "$full sslcertmode=require" sslcertmode

    # The directory of the first host has no socket.
    local several="postgres://shop@${dir//\//%2F}:$source_port,127.0.0.1:$source_port/$part?target_session_attrs"
    for mode in any read-write prefer-standby; do both in "$several=$mode"; done
    both out "$several=standby" 'is not standby'
    both in "$from"

    present own
    both in "$full sslrootcert=$certs/own.crt channel_binding=require"
    both out "$full" 'not signed'
    present named
    both in "$full host=db.shop.test"
    both in "$full host=127.0.0.1"
    both out "$full" 'not for localhost'
    both out "$full host=a.db.shop.test" 'not for'
    both out "$full host=db.shop.test sslcrl=$certs/lists/revoked.crl" revoked
    present chained
    both in "$full"
    both out "$full sslcrl=$certs/empty.crl" 'revocation list'
    present outside
    both out "$full host=db.other.test" certificate
    present signer
    both out "$full" certificate
    present by_server
    both out "$full" 'not signed'
    present expired
    both out "$full" expired
    present old

    # psql skips the check of a file that is missing.
    owner="$at sslmode=require sslrootcert=$certs/none.crt" migrate 1 --abandon
    says none.crt
    owner="$full sslcrl=$certs/none.crl" migrate 1 --abandon
    says none.crl

    # The subscription checks the name too, although it has another address.
    migrate 1 --check --source-for-cluster "host=127.0.0.1 port=$source_port"
    says 'problem: Meridian could not connect.*not for 127.0.0.1'
    # The service of the string replaces that of the environment, also for pg_dump.
    PGSERVICE=none migrate 0 --check --source-for-cluster "host=localhost hostaddr=127.0.0.1 port=$source_port"
}
