# MLflow: four clients log runs of one experiment, and register versions of their models.
source "$(dirname "$0")/../lib.sh"
pypi mlflow-skinny==3.19.0 sqlalchemy==2.1.10 alembic==1.20.1 psycopg2-binary==2.9.13 pandas flask
MLFLOW_DISABLE_TELEMETRY=true python "$files/mlflow_clients.py" "postgresql+psycopg2://$address"
expect 'SELECT count(*), (SELECT count(*) FROM latest_metrics WHERE step = 3) FROM metrics' '14|2'
