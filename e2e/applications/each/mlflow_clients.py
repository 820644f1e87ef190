"""Clients of MLflow. Two at a time log to the same run: mlflow_clients.py URL"""

import sys
from concurrent.futures import ThreadPoolExecutor

from mlflow import MlflowClient

client = MlflowClient(sys.argv[1], sys.argv[1])
experiment = client.create_experiment("yield")
runs = [client.create_run(experiment).info.run_id for _ in range(2)]
for run in runs:
    client.log_metric(run, "score", 0.0, step=0)


def train(number: int) -> None:
    run = runs[number % 2]
    client.log_param(run, f"depth{number}", number)
    for step in (1, 2, 3):
        client.log_metric(run, "score", number + step / 10, step=step)
    client.create_registered_model(f"model{number}")
    client.create_model_version(f"model{number}", f"/models/{number}", run)


with ThreadPoolExecutor(4) as pool:
    list(pool.map(train, range(4)))
assert len(client.search_runs([experiment], "metrics.score > 0")) == 2
assert len(client.search_model_versions()) == 4
