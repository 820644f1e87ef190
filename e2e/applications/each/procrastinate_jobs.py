"""A task of Procrastinate. As a program, it defers jobs: procrastinate_jobs.py NUMBER"""

import sys
import time
from pathlib import Path

from procrastinate import App, PsycopgConnector

app = App(connector=PsycopgConnector())


@app.task(name="press")
def press(job: str, lock: str) -> None:
    # This fails if another job with the same lock is running.
    Path(lock).mkdir()
    time.sleep(0.05)
    with Path("done.txt").open("a") as done:
        done.write(f"{job}\n")
    Path(lock).rmdir()


if __name__ == "__main__":
    with app.open():
        for number in range(12):
            name = f"press{number % 4}"
            press.configure(lock=name).defer(job=f"{sys.argv[1]}.{number}", lock=name)
