"""A graph of Airflow with six days to catch up, two at a time."""

from datetime import UTC, datetime

from airflow.providers.standard.operators.empty import EmptyOperator
from airflow.sdk import DAG, chain

first, last = datetime(2024, 9, 1, tzinfo=UTC), datetime(2024, 9, 6, tzinfo=UTC)
with DAG(
    "harvest", schedule="@daily", start_date=first, end_date=last, catchup=True, max_active_runs=2
):
    chain(*(EmptyOperator(task_id=step) for step in ("pick", "wash", "press", "bottle")))
