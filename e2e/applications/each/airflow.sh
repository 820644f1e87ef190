# Airflow: two schedulers share six runs of a graph. Its tasks are empty, so no worker is needed.
source "$(dirname "$0")/../lib.sh"
pypi apache-airflow-core==3.3.2 sqlalchemy==2.1.10 psycopg2-binary==2.9.13 asyncpg==0.32.0
export AIRFLOW_HOME=$work AIRFLOW__DATABASE__SQL_ALCHEMY_CONN=postgresql+psycopg2://$address
export AIRFLOW__CORE__{LOAD_EXAMPLES,DAGS_ARE_PAUSED_AT_CREATION}=false AIRFLOW__CORE__PARALLELISM=1
export AIRFLOW__CORE__DAGBAG_IMPORT_TIMEOUT=300 AIRFLOW__API__BASE_URL=http://127.0.0.1:$port
mkdir dags
cp "$files/airflow_graph.py" dags
airflow db migrate
airflow dags reserialize
for _ in 1 2; do airflow scheduler --skip-serve-logs &>>scheduler.log & done
until [[ $(sql --command "SELECT count(*) FILTER (WHERE state = 'success'), (SELECT count(*) FROM job) FROM dag_run") == '6|2' ]]; do
    (($(jobs -rp | wc -l) == 2)) || fail "a scheduler has ended: $(tail -n 60 scheduler.log)"
    sleep 2
done
expect "SELECT count(*), count(*) FILTER (WHERE state = 'success') FROM task_instance" '24|24'
! grep -A40 -m1 Traceback scheduler.log || fail "it has logged an error"
