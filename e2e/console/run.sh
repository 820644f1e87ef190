#!/usr/bin/env bash
# Uses the web console of `kv-cli dev` in headless Chromium: run.sh KV-CLI DIR [PICTURES]
#
# KV-CLI is the built program; DIR keeps the Python packages for the next run, and a picture of how
# each test has ended. With PICTURES, it puts screenshots of every page there, and runs no tests.
# CHROMIUM may name the browser. Otherwise it is installed with apt-get.
set -euo pipefail
kv_cli=$(realpath "$1")
mkdir -p "$2"
kept=$(realpath "$2")
pictures=${3:+$(realpath --canonicalize-missing "$3")}
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
source "$here/../sql-clients/server.sh"
python=$kept/console-python/bin/python
export PYTHONDONTWRITEBYTECODE=1

install_python() {
    cmp --silent requirements.txt "$kept/console-python/requirements.txt" && return
    python3 -c 'import ensurepip' 2>/dev/null || install python3-venv || fail "Python with venv is missing"
    python3 -m venv "$kept/console-python"
    "$python" -m pip install --quiet --disable-pip-version-check --requirement requirements.txt
    cp requirements.txt "$kept/console-python/"
}

cd "$here"
install_python
"$python" -m ruff check --no-cache --quiet
"$python" -m ruff format --no-cache --quiet --diff
"$python" -m mypy --cache-dir "$kept/mypy"

command -v "${CHROMIUM:-chromium}" >/dev/null || install chromium ||
    fail "Chromium cannot be installed here. Set CHROMIUM to its program."
CHROMIUM=$(command -v "${CHROMIUM:-chromium}")
export CHROMIUM

if [[ -z $pictures ]]; then
    KV_CLI=$kv_cli PICTURES=$kept "$python" -m unittest --verbose test_console
else
    # The console prefers this font, but loads none.
    [[ -n $(fc-list Inter) ]] || install fonts-inter || echo "the font Inter is missing, so another one is used"
    "$python" screenshots.py "$kv_cli" "$pictures"
fi
