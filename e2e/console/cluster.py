"""Runs `kv-cli dev` with two regions and a witness, TLS and users, and puts load on it."""

import re
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

import psycopg
from psycopg.rows import TupleRow

Connection = psycopg.Connection[TupleRow]
T = TypeVar("T")

# Only a failure waits this long. The server may be unoptimised, and the machine busy.
PATIENCE_S = 90
PASSWORD = "correct horse"


def wait_for(what: str, find: Callable[[], T | None]) -> T:
    """Returns the first result of `find` that is neither None nor empty."""
    deadline = time.monotonic() + PATIENCE_S
    while not (found := find()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited in vain for {what}")
        time.sleep(0.1)
    return found


@dataclass
class Cluster:
    """The addresses that `dev` has printed."""

    console: str
    # For each region, how the administrator connects with its certificate.
    postgres: dict[str, str]

    def connect(self, region: str, application: str = "") -> Connection:
        return psycopg.connect(self.postgres[region], autocommit=True, application_name=application)

    def add_user(self, name: str, options: str = "") -> None:
        """Returns when the user can log in with `PASSWORD`."""
        with self.connect("a") as admin:
            admin.execute(f"CREATE ROLE {name} LOGIN {options} PASSWORD '{PASSWORD}'")

        def logs_in(region: str) -> bool:
            without_certificate = re.sub(r"ssl(cert|key)=\S+", "", self.postgres[region])
            with suppress(psycopg.OperationalError):
                psycopg.connect(without_certificate, user=name, password=PASSWORD).close()
                return True
            return False

        wait_for(f"the user {name}", lambda: all(map(logs_in, self.postgres)))

    @contextmanager
    def load(
        self, region: str, application: str, step: Callable[[Connection], object], pause_s: float
    ) -> Iterator[None]:
        """Repeats `step` in a thread, and connects again after an error."""
        stop = threading.Event()

        def repeat() -> None:
            while not stop.wait(pause_s):
                with suppress(psycopg.Error), self.connect(region, application) as connection:
                    while not stop.wait(pause_s):
                        with suppress(psycopg.errors.SerializationFailure):
                            step(connection)

        thread = threading.Thread(target=repeat, daemon=True)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join(PATIENCE_S)


class Background:
    """A statement that runs in a thread until the block ends, and is then cancelled."""

    def __init__(self, connection: Connection, statement: str) -> None:
        self.connection = connection
        self.error: psycopg.Error | None = None
        self.thread = threading.Thread(target=self.run, args=[statement], daemon=True)

    def run(self, statement: str) -> None:
        try:
            self.connection.execute(statement)
        except psycopg.Error as error:
            self.error = error

    def __enter__(self) -> "Background":
        self.thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        if self.thread.is_alive():
            self.connection.cancel()
        self.thread.join(PATIENCE_S)


@contextmanager
def dev(kv_cli: str, *options: str) -> Iterator[Cluster]:
    """Starts a new cluster on free ports, and removes it afterwards."""
    with tempfile.TemporaryDirectory() as directory:
        log = Path(directory, "log")
        command = [kv_cli, "dev", "--no-shell", "--secure", "--data", f"{directory}/data"]
        command += ["--regions", "3", "--delay", "a-b=15ms,a-w=5ms,b-w=12ms", *options]
        for port in ["--listen", "--postgres", "--console"]:
            command += [port, "127.0.0.1:0"]
        with log.open("w") as output:
            server = subprocess.Popen(command, stdout=output, stderr=output)

        def printed() -> Cluster | None:
            text = log.read_text()
            if server.poll() is not None:
                raise RuntimeError(f"the server has ended: {text}")
            console = re.search(r"web console: (https://\S+)\s", text)
            postgres = dict(re.findall(r"PostgreSQL clients \(region (\w+)\): psql '(.*)'", text))
            return Cluster(console[1], postgres) if console and len(postgres) == 2 else None

        try:
            yield wait_for("the addresses of the cluster", printed)
        finally:
            server.kill()
            server.wait()
