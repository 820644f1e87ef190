# The README, except for its installation.
need_ports 5433 5434 7400
printed first-steps

serve data/dev --listen 127.0.0.1:7400
expect 70 value account/alice
expect 30 value account/bob
[[ $(value 2) == *bob@x.org* ]] || fail "the file was not imported"
database=postgres://127.0.0.1:5433/meridian
grep -F "psql $database" "$dir/dev.log"
export MERIDIAN_PYTHON_VENV=${MANUAL_VENV:-$dir/python}
printed clients
expect 150 psql "$database" -Atc 'select sum(balance) from account'
expect 'read committed' psql "$database" -Atc 'show transaction_isolation'
kill "$server"
wait "$server"

printed lose-a-region
expect 2 kv-cli dev --data data/regions -e 'get apple --format raw'
