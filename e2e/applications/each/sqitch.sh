# Sqitch: three deployments of one plan race for its lock; then it verifies, reports and reverts.
source "$(dirname "$0")/../lib.sh"
needs libdbd-pg-perl sqitch
export HOME=$work SQITCH_FULLNAME=Ann SQITCH_EMAIL=ann@example.org SQITCH_PAGER=cat
sqitch init orchard --engine pg --target "db:pg://$address"

# change NAME DEPLOY REVERT VERIFY [OPTION...]
change() {
    sqitch add "$1" --note "Adds $1" "${@:5}"
    echo "BEGIN; $2; COMMIT;" >"deploy/$1.sql"
    echo "BEGIN; $3; COMMIT;" >"revert/$1.sql"
    echo "$4;" >"verify/$1.sql"
}
change trees 'CREATE TABLE tree (id serial PRIMARY KEY, kind text NOT NULL)' 'DROP TABLE tree' 'TABLE tree'
change plant 'CREATE FUNCTION plant(text) RETURNS int LANGUAGE sql AS $$INSERT INTO tree (kind) VALUES ($1) RETURNING id$$' \
    'DROP FUNCTION plant' "SELECT has_function_privilege('plant(text)', 'execute')" --requires trees
sqitch tag v1 --note 'First release'
change apples "SELECT plant('apple')" 'DELETE FROM tree' 'SELECT 1 / count(*) FROM tree' --requires plant

sqitch deploy --to trees
deploy() { sqitch deploy --verify; }
together 3 deploy
expect 'SELECT count(*) FROM tree' 1
sqitch verify
sqitch check
sqitch status --show-changes --show-tags | contains 'up-to-date'
sqitch rebase -y --onto @v1
sqitch log --event revert | contains apples
sqitch revert -y
expect "SELECT to_regclass('tree') IS NULL, count(*) FROM sqitch.events" 't|8'
