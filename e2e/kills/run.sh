#!/usr/bin/env bash
# Kills a server during large statements: run.sh MERIDIAN [CASE…] [--rows N] [--port FIRST]
#
# MERIDIAN is the built server, which should be optimised.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/../python.sh"

install_python_packages
(cd "$e2e/kills" && lint_python)
"$python" -B "$e2e/kills/kills.py" "$@"
