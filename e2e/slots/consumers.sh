#!/usr/bin/env bash
# Installs Debezium and psycopg2 into DIR, and runs consumers.py in the database with this URL, or in
# a new cluster: consumers.sh URL|KV-CLI DIR [--seed N] [--restarts N] [--only CONSUMER]
set -euo pipefail
mkdir -p "$2"
kept=$(realpath "$2")
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
source "$here/../sql-clients/server.sh"

command -v javac >/dev/null || install default-jdk-headless || fail "Debezium needs a JDK, 17 or later"
python=$kept/python/bin/python
[[ -x $python ]] || python3 -m venv "$kept/python"
"$python" -m pip install --quiet --disable-pip-version-check --no-deps --requirement "$here/requirements.txt"
url=$1
[[ $url == *://* ]] || kv_cli=$1 serve --no-console
"$python" "$here/consumers.py" "$url" "${@:3}"
