"""A cluster of one process, which can be killed and started again."""

import subprocess
import time
from collections.abc import Callable
from pathlib import Path

import psycopg
from psycopg.rows import TupleRow

Session = psycopg.Connection[TupleRow]

# Only detects a test that hangs.
PATIENCE_S = 180


def until(what: str, holds: Callable[[], object], pause_s: float = 0.1) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while not holds():
        assert time.monotonic() < deadline, f"waited in vain until {what}"
        time.sleep(pause_s)


class Server:
    """Listens on `port`, and for SQL on the next one."""

    def __init__(self, program: Path, directory: Path, port: int) -> None:
        config = directory / "cluster.toml"
        config.write_text(f"""[cluster]
[[node]]
name = "only"
address = "127.0.0.1:{port}"
postgres = "127.0.0.1:{port + 1}"
roles = ["journal", "adjudicator", "storage", "query", "router", "sql"]
clock = {{ source = "fixed", bound_us = 50 }}
data_dir = "data"
""")
        subprocess.run([program, "init", "--config", config], check=True, stdout=subprocess.DEVNULL)
        self.command = [str(program), "serve", "--config", str(config)]
        self.url = f"postgres://me@127.0.0.1:{port + 1}/meridian"
        self.log = directory / "log"

    def start(self) -> None:
        with self.log.open("a") as log:
            self.process = subprocess.Popen(self.command, stdout=log, stderr=log)
        until("the server answers", self.answers)

    def answers(self) -> bool:
        assert self.process.poll() is None, "the server has ended"
        try:
            with self.connect() as session:
                session.execute("TABLE pg_database")
        except psycopg.OperationalError:
            return False
        return True

    def connect(self) -> Session:
        options = f"-c statement_timeout={PATIENCE_S}s"
        return psycopg.connect(self.url, autocommit=True, prepare_threshold=None, options=options)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()
