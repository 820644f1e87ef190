# The Python environment that the suites share, so that its packages are installed and analysed only
# once. Scripts source this file.

e2e=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
python_environment=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-$e2e/../target}/e2e-python")
python=$python_environment/bin/python

install_python_packages() {
    cmp --silent "$e2e/requirements.txt" "$python_environment/requirements.txt" && return
    python3 -m venv "$python_environment"
    # Few of the modules are ever imported, and Python compiles those then.
    "$python" -m pip install --quiet --disable-pip-version-check --no-compile --requirement "$e2e/requirements.txt"
    cp "$e2e/requirements.txt" "$python_environment/"
}

# Checks the project in the current directory.
lint_python() {
    "$python" -m ruff check --no-cache --quiet
    "$python" -m ruff format --no-cache --quiet --diff
    "$python" -m mypy --cache-dir "$python_environment/mypy"
}
