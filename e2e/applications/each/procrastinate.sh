# Procrastinate: three workers share the jobs of three producers. Jobs with one lock take turns.
source "$(dirname "$0")/../lib.sh"
pypi procrastinate==3.10.0 'psycopg[binary]==3.3.11'
cp "$files/procrastinate_jobs.py" .
export PYTHONPATH=$work PROCRASTINATE_APP=procrastinate_jobs.app
procrastinate schema --apply
procrastinate healthchecks
for _ in 1 2 3; do procrastinate worker --concurrency 2 &>>worker.log & done
together 3 python -m procrastinate_jobs
while [[ $(sql --command "SELECT bool_or(status IN ('todo', 'doing')) FROM procrastinate_jobs") == t ]]; do
    (($(jobs -rp | wc -l) == 3)) || fail "a worker has ended: $(tail -n 60 worker.log)"
    sleep 1
done
expect "SELECT status, count(*), max(attempts) FROM procrastinate_jobs GROUP BY 1" 'succeeded|36|1'
[[ $(sort -u done.txt | wc -l) == 36 && $(wc -l <done.txt) == 36 ]] || fail "the jobs that ran: $(cat done.txt)"
