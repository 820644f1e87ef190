#!/usr/bin/env bash
# Uses the web console of `kv-cli dev` in headless Chromium: run.sh KV-CLI DIR [PICTURES]
#
# KV-CLI is the built program; DIR keeps a picture of how each test has ended.
# With PICTURES, it puts screenshots of every page there, and runs no tests.
# CHROMIUM may name the browser. Otherwise it is installed with apt-get.
set -euo pipefail
kv_cli=$(realpath "$1")
mkdir -p "$2"
kept=$(realpath "$2")
pictures=${3:+$(realpath --canonicalize-missing "$3")}
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
source "$here/../sql-clients/server.sh"
source "$here/../python.sh"

cd "$here"
python3 -c 'import ensurepip' 2>/dev/null || install python3-venv || fail "Python with venv is missing"
install_python_packages
lint_python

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
