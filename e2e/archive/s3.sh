#!/usr/bin/env bash
# Archives to a MinIO server over HTTPS, kills the server meanwhile, and brings the data back as a
# restore, as a fork, and as Parquet for pyarrow.
#
#   e2e/archive/s3.sh KV_CLI DIR      DIR keeps MinIO and pyarrow from run to run
set -euo pipefail
kv_cli=$(realpath "$1")
mkdir -p "$2"
kept=$(realpath "$2")
# shellcheck source=e2e/sql-clients/server.sh
source "$(dirname "${BASH_SOURCE[0]}")/../sql-clients/server.sh"

PATH=$PATH:$kept/minio/bin
if ! command -v minio >/dev/null; then
    if ! command -v micromamba >/dev/null; then
        echo "SKIPPED: there is neither minio nor micromamba here, so no object store was tried"
        exit
    fi
    micromamba create -qy -p "$kept/minio" -c conda-forge minio-server
fi
command -v openssl >/dev/null || install openssl
if ! "$kept/arrow/bin/python" -c 'import pyarrow' 2>/dev/null; then
    python3 -m venv "$kept/arrow"
    "$kept/arrow/bin/pip" install -q --disable-pip-version-check pyarrow
fi

dir=$(mktemp -d)
trap 'kill -9 $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$dir"' EXIT
cd "$dir"
read -r port console router < <(python3 -c '
import socket
print(*(s.getsockname()[1] for s in [socket.create_server(("127.0.0.1", 0)) for _ in range(3)]))')
mkdir -p store/backup certs
openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=minio -addext subjectAltName=IP:127.0.0.1 \
    -addext basicConstraints=critical,CA:FALSE -keyout certs/private.key -out certs/public.crt 2>/dev/null
openssl rand -hex 32 >key
unset "${!AWS_@}"
export AWS_ACCESS_KEY_ID=meridian AWS_SECRET_ACCESS_KEY=only-for-this-test NO_PROXY=127.0.0.1 \
    SSL_CERT_FILE=$dir/certs/public.crt MERIDIAN_ENDPOINT=127.0.0.1:$router MERIDIAN_ARCHIVE_KEY_FILE=key
url="s3://backup/one/cluster?endpoint=https://127.0.0.1:$port"

start_minio() {
    MINIO_ROOT_USER=$AWS_ACCESS_KEY_ID MINIO_ROOT_PASSWORD=$AWS_SECRET_ACCESS_KEY MINIO_UPDATE=off MINIO_BROWSER=off \
        minio server --quiet --certs-dir certs --address "127.0.0.1:$port" --console-address "127.0.0.1:$console" \
        store >minio.log 2>&1 &
    minio=$!
}

# Repeats kv-cli until it prints this text: prints TEXT ARGUMENT...
prints() {
    local said end=$((SECONDS + 120))
    until said=$(timeout 120 "$kv_cli" "${@:2}" 2>&1 || true) && [[ $said == *"$1"* ]]; do
        ((SECONDS < end)) || fail "kv-cli ${*:2} does not print '$1': $said"
        sleep 0.5
    done
    grep -F -m1 "$1" <<<"$said"
}

start_minio
"$kv_cli" dev --no-shell --data live --listen "$MERIDIAN_ENDPOINT" --postgres 127.0.0.1:0 2>live.log &
live=$!
prints committed put apple red
prints 'can be restored' archive start "$url" --interval 200ms --checkpoint-interval 2s --keep 4s
prints NoSuchBucket archive start "${url/backup/missing}"
AWS_SECRET_ACCESS_KEY=wrong prints SignatureDoesNotMatch archive list
first=$("$kv_cli" --format csv archive list | awk '/^checkpoint/ && !seen++')
end=$((SECONDS + 120))
while [[ $("$kv_cli" --format csv archive list 2>&1) == *"$first"* ]]; do
    ((SECONDS < end)) || fail "the first checkpoint is never removed"
    sleep 1
done
"$kv_cli" archive start "$url" --keep 1h --checkpoint-interval 1h

kill -9 "$minio"
at=$("$kv_cli" put pear green 2>&1 | grep -oE '[0-9]{19}')
"$kv_cli" -e 'begin; del apple; put plum blue; commit'
prints 'cannot list s3://backup' --format csv status
start_minio
prints restorable archive list
"$kv_cli" archive check --all
kill -9 "$live"

export MERIDIAN_ARCHIVE=$url
"$kv_cli" archive verify
"$kv_cli" archive restore --at latest --data restored
keys() { "$kv_cli" --format csv "$@" --postgres 127.0.0.1:0 -e scan | cut -d, -f1,2 | xargs; }
[[ $(keys dev --data restored) == 'key,value pear,green plum,blue' ]] || fail "the restore has other keys"
[[ $(keys fork --at "$at" --data fork) == 'key,value apple,red pear,green' ]] || fail "the fork has other keys"
"$kv_cli" archive export changes.parquet
"$kept/arrow/bin/python" - "$at" <<'PYTHON'
import sys
import pyarrow.parquet
rows, at = pyarrow.parquet.read_table("changes.parquet").to_pylist(), int(sys.argv[1])
changes = [(row["operation"], row["key"], row["value"]) for row in rows]
assert changes == [("put", b"pear", b"green"), ("delete", b"apple", None), ("put", b"plum", b"blue")], rows
assert rows[0]["commit_timestamp"] == at and int(rows[0]["time"].timestamp()) == at // 10**9, rows
assert rows[0]["transaction_id"] != rows[1]["transaction_id"] == rows[2]["transaction_id"], rows
PYTHON
echo "the archive works with MinIO, and pyarrow reads its export"
