#!/usr/bin/env python3
"""Compares the index `hnsw` with that of pgvector: its build time, its recall and its query time.

Both servers get the same clustered vectors and the same queries, from one client. `hnsw.ef_search`
doubles until the recall of the ten nearest rows is reached. The exact answers are PostgreSQL's,
without an index. Each server has one node.

PG18_BIN names the programs of a PostgreSQL that has pgvector. Otherwise micromamba installs both
from conda-forge. The exit code is 1 if Meridian misses the recall, needs over three times as long
for a query, or builds more slowly.

    crates/bench/vectors.py target/dist/kv-cli
"""

import argparse
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from statistics import mean, median

NEAREST = 10
RECALL = 0.95
MAX_TIME_RATIO = 3
EFFORTS = (40, 80, 160, 320, 640)
# The queries run so many times, and the first time only fills the caches.
PASSES = 3
START_S = 120
OPERATORS = {"l2": "<->", "cosine": "<=>", "ip": "<#>"}
# PostgreSQL does not run as root.
POSTGRES_USER = "nobody" if os.geteuid() == 0 else None
READS = """SELECT i.idx_tup_read, t.idx_tup_fetch FROM pg_stat_user_indexes i
    JOIN pg_stat_user_tables t USING (relid) WHERE indexrelname = 'item_near';"""


@dataclass
class Server:
    name: str
    psql: Path
    port: int

    def run(self, script: str) -> list[str]:
        command = [str(self.psql), "-XqAt", "-v", "ON_ERROR_STOP=1", "-h", "127.0.0.1"]
        command += ["-p", str(self.port), "-U", "postgres", "postgres"]
        environment = os.environ | {"LC_ALL": "C"}
        done = subprocess.run(
            command, input=script, capture_output=True, text=True, env=environment
        )
        if done.returncode != 0:
            raise ConnectionError(f"{self.name}: {done.stderr}")
        return done.stdout.splitlines()

    def timed(self, setup: str, statements: list[str]) -> list[tuple[set[str], float]]:
        """The rows and the milliseconds of each statement."""
        results: list[tuple[set[str], float]] = []
        rows: set[str] = set()
        for line in self.run("\n".join([setup, "\\timing on", *statements])):
            if line.startswith("Time: "):
                results.append((rows, float(line.split()[1])))
                rows = set()
            else:
                rows.add(line)
        return results


@dataclass
class Result:
    build_s: float
    recall: float
    query_ms: float


def postgres_programs() -> Path:
    if given := os.environ.get("PG18_BIN"):
        return Path(given)
    prefix = Path(tempfile.gettempdir()) / "meridian-pgvector"
    if not (prefix / "bin/psql").exists():
        if not shutil.which("micromamba"):
            sys.exit(
                "Set PG18_BIN to the programs of a PostgreSQL with pgvector, or get micromamba."
            )
        install = ["micromamba", "create", "-qy", "-p", str(prefix), "-c", "conda-forge"]
        subprocess.run([*install, "postgresql=18", "pgvector"], check=True)
    return prefix / "bin"


@contextmanager
def running(server: Server, command: list[str], log: Path, user: str | None) -> Iterator[Server]:
    with log.open("w") as out:
        process = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=out, stderr=out, user=user, cwd=log.parent
        )
    try:
        deadline = time.monotonic() + START_S
        while True:
            time.sleep(0.5)
            if process.poll() is not None or time.monotonic() > deadline:
                sys.exit(f"{server.name} did not start:\n{log.read_text()}")
            try:
                server.run("SELECT")
                break
            except ConnectionError:
                continue
        yield server
    finally:
        process.send_signal(signal.SIGINT)
        process.wait()


def vectors(args: argparse.Namespace) -> Iterator[str]:
    """Normally distributed around centres, which are normally distributed too."""
    draw = random.Random(1)
    centres = [[draw.gauss() for _ in range(args.dimensions)] for _ in range(args.clusters)]
    while True:
        elements = (f"{draw.gauss(middle, args.spread):.4f}" for middle in draw.choice(centres))
        yield f"[{','.join(elements)}]"


def load(server: Server, rows: Path, dimensions: int) -> None:
    server.run(f"""CREATE EXTENSION vector;
        CREATE TABLE item (id int PRIMARY KEY, v vector({dimensions}));
        \\copy item FROM '{rows}'
        VACUUM ANALYZE item;""")


def reads(server: Server) -> list[int]:
    # A session's counts arrive after its end.
    time.sleep(1)
    return [int(count) for count in server.run(READS)[0].split("|")]


def measure(server: Server, metric: str, queries: list[str], exact: list[set[str]]) -> Result:
    create = f"CREATE INDEX item_near ON item USING hnsw (v vector_{metric}_ops);"
    build_s = server.timed("SET maintenance_work_mem = '1GB';", [create])[0][1] / 1000
    if not any("item_near" in line for line in server.run(f"EXPLAIN {queries[0]}")):
        sys.exit(f"{server.name} does not use its index.")
    for effort in EFFORTS:
        before = reads(server)
        runs = server.timed(f"SET hnsw.ef_search = {effort};", queries * PASSES)
        entries, rows = ((b - a) / len(runs) for a, b in zip(before, reads(server), strict=True))
        runs = runs[len(queries) :]
        pairs = zip(runs, exact * (PASSES - 1), strict=True)
        recall = mean(len(found & wanted) / NEAREST for (found, _), wanted in pairs)
        times = [ms for _, ms in runs]
        print(
            f"| {server.name} | {build_s:.1f} | {effort} | {recall:.3f} | {median(times):.2f} "
            f"| {mean(times):.2f} | {entries:.0f} | {rows:.0f} |",
            flush=True,
        )
        if recall >= RECALL:
            break
    return Result(build_s, recall, median(times))


def compare(args: argparse.Namespace, programs: Path, folder: Path) -> tuple[Result, Result]:
    source, rows = vectors(args), folder / "rows"
    with rows.open("w") as out:
        out.writelines(f"{number}\t{next(source)}\n" for number in range(args.rows))
    queries = [
        f"SELECT id FROM item ORDER BY v {OPERATORS[args.metric]} '{next(source)}' LIMIT {NEAREST};"
        for _ in range(args.queries)
    ]
    data = folder / "postgres"
    if POSTGRES_USER:
        shutil.chown(folder, POSTGRES_USER)
    initdb = [str(programs / "initdb"), "-U", "postgres", "-A", "trust", "--no-sync", str(data)]
    subprocess.run(initdb, check=True, stdout=subprocess.DEVNULL, user=POSTGRES_USER, cwd=folder)
    command = [str(programs / "postgres"), "-D", str(data), "-h", "127.0.0.1", "-k", ""]
    command += ["-p", str(args.port), "-c", "shared_buffers=1GB"]
    print("| server | build, s | ef_search | recall | median ms | mean ms | entries | rows read |")
    print("|---" * 8 + "|")
    server = Server("pgvector", programs / "psql", args.port)
    with running(server, command, folder / "postgres.log", POSTGRES_USER):
        load(server, rows, args.dimensions)
        exact = [found for found, _ in server.timed("", queries)]
        theirs = measure(server, args.metric, queries, exact)
    server = Server("Meridian", programs / "psql", args.port + 1)
    command = [str(args.kv_cli.resolve()), "dev", "--data", str(folder / "meridian"), "--no-shell"]
    command += ["--no-console", "--postgres", f"127.0.0.1:{server.port}"]
    with running(server, command, folder / "meridian.log", None):
        load(server, rows, args.dimensions)
        return measure(server, args.metric, queries, exact), theirs


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("kv_cli", type=Path)
    parser.add_argument("--rows", type=int, default=100_000)
    parser.add_argument("--dimensions", type=int, default=384)
    parser.add_argument("--clusters", type=int, default=100)
    parser.add_argument("--spread", type=float, default=1, help="of a cluster; the centres have 1")
    parser.add_argument("--metric", choices=OPERATORS, default="l2")
    parser.add_argument("--queries", type=int, default=100)
    parser.add_argument("--port", type=int, default=24_432, help="this one and the next are used")
    args = parser.parse_args()
    programs = postgres_programs()
    with tempfile.TemporaryDirectory() as folder:
        ours, theirs = compare(args, programs, Path(folder))
    query, build = ours.query_ms / theirs.query_ms, ours.build_s / theirs.build_s
    print(f"\nMeridian's time as a multiple of pgvector's: query {query:.2f}, build {build:.2f}")
    sys.exit(ours.recall < RECALL or query > MAX_TIME_RATIO or build >= 1)


if __name__ == "__main__":
    main()
