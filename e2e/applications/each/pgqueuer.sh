# PgQueuer: three workers share the jobs of two producers; then its reports and its maintenance.
source "$(dirname "$0")/../lib.sh"
pypi pgqueuer==1.6.0 asyncpg==0.32.0
pgq install
pgq verify --expect present
# It compares the catalog with what it has installed.
pgq upgrade
python "$files/pgqueuer_clients.py"
for report in failed stale workers backlog schedules; do pgq "$report"; done
pgq autovac
pgq durability durable
pgq uninstall
pgq verify --expect absent
