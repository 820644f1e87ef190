#!/usr/bin/env python3
"""Runs pgbench's TPC-B on three nodes with an archive, and operates them as the manual says.

Between the first and the last ten minutes it builds an index, restarts a node after SIGKILL, and
replaces that node with an empty disk. If this ends late, the load lasts up to ten minutes longer.
Then it checks the cluster, and a restore of the archive. Shorter runs shrink these periods.

A stage that fails sets the exit code, and the others still run. Speed, memory and disk are only
reported. Clients connect again each minute, and retry conflicts. Needs Linux, psql and pgbench 15.

    crates/bench/soak.py target/dist
"""

import argparse
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from statistics import mean
from subprocess import DEVNULL, PIPE, STDOUT, Popen
from typing import IO

CLIENTS_PER_NODE = 5
# These only detect a command that hangs.
PATIENCE_S = 2400
PGBENCH_PATIENCE_S = 300
# With less free disk everything stops. The load ends at twice as much, so that the checks can run.
MIN_FREE_MB = 2000
# Warnings of `doctor` that full load causes where nodes share processors.
HARMLESS = {"node-slow", "link-slow"}
# With this exit code `verify` asks for another run, as when the journal is trimmed meanwhile.
INCOMPLETE = 4
SUMS = """SELECT * FROM (SELECT count(*), sum(abalance) FROM pgbench_accounts) a,
    (SELECT sum(tbalance) FROM pgbench_tellers) t, (SELECT sum(bbalance) FROM pgbench_branches) b,
    (SELECT coalesce(sum(delta), 0), count(*) FROM pgbench_history) h"""


def say(text: str) -> None:
    print(f"{time.strftime('%T')} {text}\n", end="", flush=True)


def require(holds: object, otherwise: str) -> None:
    if not holds:
        raise RuntimeError(otherwise)


def disk_mb(directory: Path) -> float:
    blocks = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            with suppress(FileNotFoundError):
                blocks += Path(parent, name).stat().st_blocks
    return blocks * 512 / 1e6


def free_mb() -> float:
    return shutil.disk_usage(".").free / 1e6


class Processes:
    """Starts all programs, so that none outlives `close`, whichever thread wants it."""

    def __init__(self, programs: Path) -> None:
        self.env = {k: v for k, v in os.environ.items() if not k.startswith(("MERIDIAN_", "PG"))}
        self.env |= {"PATH": f"{programs}:{os.environ['PATH']}", "LC_ALL": "C"}
        self.started: list[Popen[str]] = []
        self.lock = threading.Lock()
        self.closed = threading.Event()

    def start(self, words: list[str], output: IO[str] | int) -> Popen[str]:
        with self.lock:
            require(not self.closed.is_set(), "the run has ended")
            self.started.append(
                Popen(words, env=self.env, text=True, stdin=DEVNULL, stdout=output, stderr=STDOUT)
            )
            return self.started[-1]

    def attempt(self, line: str, *more: str, limit_s: float = PATIENCE_S) -> tuple[int, str]:
        process = self.start([*line.split(), *more], PIPE)
        try:
            output = process.communicate(timeout=limit_s)[0]
        except subprocess.TimeoutExpired:
            process.kill()
            output = f"{process.communicate()[0]}error: killed after {limit_s:.0f} s\n"
        with open("commands.log", "a") as log:
            log.write(f"{time.strftime('%T')} exit code {process.returncode}: {line}\n{output}")
        return process.returncode, output.strip()

    def run(self, line: str, *more: str) -> str:
        code, output = self.attempt(line, *more)
        require(code == 0, f"`{line}` has the exit code {code}:\n{output[-3000:]}")
        return output

    def close(self) -> None:
        with self.lock:
            self.closed.set()
            for process in self.started:
                process.kill()
                process.wait()


@dataclass
class Node:
    """Listens on `port`, and for SQL on the next one."""

    processes: Processes
    config: str
    name: str
    port: int
    takes_clients: bool = False

    @property
    def url(self) -> str:
        return f"postgres://me@127.0.0.1:{self.port + 1}/meridian"

    def section(self) -> str:
        return f"""[[node]]
name = "{self.name}"
address = "127.0.0.1:{self.port}"
postgres = "127.0.0.1:{self.port + 1}"
roles = ["journal", "adjudicator", "storage", "query", "router", "sql"]
data_dir = "{self.name}"
clock = {{ source = "fixed", bound_us = 50 }}
settings = {{ memory_bytes = {os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") // 4} }}
"""

    def start(self) -> None:
        with open(f"{self.name}.log", "a") as log:
            line = f"meridian serve --config {self.config} --node {self.name}"
            self.process = self.processes.start(line.split(), log)

    def kill(self) -> None:
        self.takes_clients = False
        self.process.kill()
        self.process.wait()

    def wait(self, obstacle: Callable[[], str]) -> None:
        """Returns when there is no obstacle, and names the present one each minute."""
        began = said = time.monotonic()
        while found := obstacle():
            require(self.process.poll() is None, f"the node has ended: see {self.name}.log")
            require(time.monotonic() - began < PATIENCE_S / 2, f"waited in vain: {found}")
            if time.monotonic() - said > 60:
                said = time.monotonic()
                say(f"waiting for {self.name}: {found}")
            time.sleep(1)

    def wait_until_healthy(self) -> None:
        def obstacle() -> str:
            line = f"meridian health --config {self.config} --node {self.name}"
            code, output = self.processes.attempt(line)
            return f"exit code {code}: {output}" if code else ""

        self.wait(obstacle)
        self.takes_clients = True

    def sql(self, statement: str) -> str:
        return self.processes.run(f"psql -XAt {self.url} -c", statement)

    def memory_mb(self) -> float:
        with suppress(OSError):
            pages = int(Path(f"/proc/{self.process.pid}/statm").read_text().split()[1])
            return pages * os.sysconf("SC_PAGE_SIZE") / 1e6
        return 0


def show(figures: dict[str, float]) -> str:
    return ", ".join(f"{name} {value:.0f}" for name, value in figures.items())


class Soak:
    """Keeps its files in the current directory."""

    def __init__(self, args: argparse.Namespace) -> None:
        self.args = args
        self.processes = Processes(args.bindir)
        self.run = self.processes.run
        self.failures: list[str] = []
        self.totals: Counter[str] = Counter()
        self.nodes = self.configure("n", args.port)
        endpoints = ",".join(f"127.0.0.1:{node.port}" for node in self.nodes)
        self.processes.env |= {"MERIDIAN_ENDPOINT": endpoints, "MERIDIAN_TIMEOUT": "60"}

    def configure(self, prefix: str, port: int) -> list[Node]:
        config = f"{prefix}.toml"
        nodes = [Node(self.processes, config, f"{prefix}{n + 1}", port + 2 * n) for n in range(3)]
        Path(config).write_text("[cluster]\n" + "".join(node.section() for node in nodes))
        return nodes

    def fail(self, name: str, why: object) -> None:
        if not self.processes.closed.is_set():
            self.failures.append(name)
            say(f"FAILED {name}: {why}")

    @contextmanager
    def stage(self, name: str) -> Iterator[Callable[[str], None]]:
        """Times the block, and reports its error. Yields a function that prints the time so far."""
        began = time.monotonic()
        try:
            yield lambda part: say(f"{name}, {part}: {time.monotonic() - began:.1f} s")
            say(f"{name}: {time.monotonic() - began:.1f} s")
        except Exception as error:
            self.fail(name, f"after {time.monotonic() - began:.1f} s: {error}")

    def guard_disk(self) -> None:
        while not self.processes.closed.wait(1):
            if free_mb() < MIN_FREE_MB:
                self.fail("disk", f"less than {MIN_FREE_MB} MB are free, so everything stops")
                self.processes.close()

    def start(self, nodes: list[Node]) -> None:
        for node in nodes:
            node.start()
        for node in nodes:
            node.wait_until_healthy()

    def restart_crashed(self) -> None:
        for node in self.nodes:
            if node.process.poll() is not None and node.takes_clients:
                node.takes_clients = False
                self.fail(node.name, f"it has ended with the code {node.process.returncode}")
                with self.stage(f"start of {node.name}"):
                    self.start([node])

    def findings(self) -> str:
        code, output = self.processes.attempt("kv-cli doctor --format json")
        found = [json.loads(line) for line in output.splitlines() if line.startswith("{")]
        serious = [it for it in found if it["severity"] != "note"]
        if code and not serious:
            return f"exit code {code}: {output}"
        return "; ".join(it["what"] for it in serious if it["kind"] not in HARMLESS)

    def sizes(self) -> dict[str, float]:
        return (
            {f"{node.name} memory": node.memory_mb() for node in self.nodes}
            | {f"{node.name} disk": disk_mb(Path(node.name)) for node in self.nodes}
            | {"archive": disk_mb(Path("archive")), "free": free_mb()}
        )

    def clients(self, home: Node, end: float) -> Counter[str]:
        """Runs the clients of one node until `end`, at another one while it is away."""
        counts: Counter[str] = Counter()
        while (left_s := round(end - time.monotonic())) > 0:
            node = next((it for it in [home, *self.nodes] if it.takes_clients), home)
            server = node.process
            line = f"pgbench -n -c {CLIENTS_PER_NODE} -T {left_s} --max-tries 0 {node.url}"
            code, output = self.processes.attempt(line, limit_s=PGBENCH_PATIENCE_S)
            for name, count in re.findall(r"transactions (?:actually )?(\w+): (\d+)", output):
                counts[name] += int(count)
            counts["failed"] += len(set(re.findall(r"client (\d+) .*aborted", output)))
            if code:
                if node.takes_clients and node.process is server:
                    errors = [it for it in output.splitlines() if "error" in it]
                    self.fail(f"clients of {node.name}", "\n".join(errors[:2]))
                time.sleep(1)
        return counts

    def operate(self, delay_s: float, interval_s: float) -> None:
        first = time.monotonic() + delay_s
        # Both faults hit the same node, so that a failed restart cannot cost the quorum.
        node = self.nodes[0]
        self.processes.closed.wait(delay_s)
        with self.stage("index build"):
            # No transaction changes this column, so the last minutes do the work of the first.
            self.nodes[1].sql("CREATE INDEX ON pgbench_accounts (bid)")
        for number, name in enumerate(["restart", "replacement"], 1):
            self.processes.closed.wait(first + number * interval_s - time.monotonic())
            with self.stage(f"{name} of {node.name}") as reached:
                for other in self.nodes[1:]:
                    other.wait_until_healthy()
                self.processes.attempt("kv-cli ranges")
                node.kill()
                reached("killed")
                if name == "replacement":
                    shutil.rmtree(node.name)
                    self.run(f"meridian init --config n.toml --replace-lost-disk {node.name}")
                self.start([node])
                reached("healthy")
                node.wait(self.findings)

    def pgbench(self) -> None:
        steps = max(9, self.args.minutes)
        step_s, window = 60 * self.args.minutes / steps, min(10, steps * 2 // 9)
        # The replacement begins at half time, when the journal has had time to be trimmed.
        times = (window * step_s + 1, (steps / 2 - window) / 2 * step_s)
        operator = threading.Thread(target=self.operate, args=times, daemon=True)
        operator.start()
        pool, start, calm_steps = ThreadPoolExecutor(), time.monotonic(), 0
        rows: list[dict[str, float]] = []
        while len(rows) < steps + (window if calm_steps < window else 0):
            calm_steps += not operator.is_alive()
            began = time.monotonic()
            counts = sum(pool.map(self.clients, self.nodes, [began + step_s] * 3), Counter[str]())
            self.totals += counts
            rate = {"tps": counts["processed"] / (time.monotonic() - began)}
            rows.append(rate | {it: counts[it] for it in ("retried", "failed")} | self.sizes())
            say(f"minute {(time.monotonic() - start) / 60:.1f}: {show(rows[-1])}")
            self.restart_crashed()
            if free_mb() < 2 * MIN_FREE_MB:
                self.fail("disk", "it is nearly full, so the load ends")
                break
        first, last = (
            {name: mean(row[name] for row in part) for name in rows[0]}
            for part in (rows[:window], rows[-window:])
        )
        for name, means in (("first", first), ("last", last)):
            say(f"mean of the {name} {window * step_s / 60:.1f} minutes: {show(means)}")
        if first["tps"]:
            say(f"tps, last to first: {last['tps'] / first['tps']:.2f}")
        operator.join()
        require(calm_steps >= window, "the replacement did not end before the last minutes")

    def check(self, sums: str) -> None:
        accounts, *balances, history = map(int, sums.split("|"))
        acknowledged, failed = self.totals["processed"], self.totals["failed"]
        say(f"{accounts} accounts; sums of accounts, tellers, branches and history: {balances}")
        say(f"{history} rows of history; {acknowledged} transactions acknowledged, {failed} failed")
        require(accounts == self.args.scale * 100_000, "the number of accounts is wrong")
        require(len(set(balances)) == 1, "the sums differ")
        # A client that lost its connection may have committed.
        require(0 < acknowledged <= history <= acknowledged + failed, "the history does not match")

    def restore(self, expected: str) -> None:
        for node in self.nodes:
            node.kill()
        if free_mb() < disk_mb(Path()) + MIN_FREE_MB and not self.args.keep:
            say("removing the nodes' data, to make room for the restore")
            for node in self.nodes:
                shutil.rmtree(node.name, ignore_errors=True)
        self.nodes = self.configure("r", self.args.port + 6)
        with self.stage("restore") as reached:
            self.run("kv-cli archive restore --archive archive --at latest --config r.toml")
            reached("three disks written")
            self.start(self.nodes)
        with self.stage("restored sums"):
            self.check(sums := self.nodes[1].sql(SUMS))
            require(sums == expected, f"the archived cluster had {expected or 'no answer'}")
            say(f"restored: {show(self.sizes())}")

    def all_stages(self) -> None:
        threading.Thread(target=self.guard_disk, daemon=True).start()
        with self.stage("start"):
            self.run("meridian init --config n.toml")
            self.start(self.nodes)
            self.run("kv-cli archive start", str(Path("archive").resolve()))
        if self.failures:
            return
        # Without the tables and their keys, no later figure would mean anything.
        for _ in range(2):
            with self.stage("load"):
                output = self.run(f"pgbench -i -q -s {self.args.scale} {self.nodes[1].url}")
                say(f"{output.splitlines()[-1]} {show(self.sizes())}")
                break
            self.restart_crashed()
        else:
            return
        with self.stage("pgbench"):
            self.pgbench()
        sums = ""
        with self.stage("sums"):
            self.check(sums := self.nodes[1].sql(SUMS))
        with self.stage("verify"):
            code, output = self.processes.attempt("kv-cli verify")
            say(output)
            if code == INCOMPLETE:
                say(self.run("kv-cli verify"))
            require(code in (0, INCOMPLETE), f"exit code {code}")
        # This also waits until the archive has the last transaction.
        with self.stage("archive check"):
            say(self.run("kv-cli archive check"))
        with self.stage("doctor"):
            self.processes.attempt("kv-cli status")
            found = self.findings()
            require(not found, found)
        self.restart_crashed()
        self.restore(sums)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("bindir", type=Path, help="the directory of meridian and kv-cli")
    parser.add_argument("--scale", type=int, default=100, help="with 100,000 accounts each (100)")
    parser.add_argument("--minutes", type=int, default=45, help="of pgbench (45)")
    parser.add_argument("--dir", type=Path, default=tempfile.gettempdir(), help="for all files")
    parser.add_argument("--keep", action="store_true", help="keep them, as after a failure")
    parser.add_argument("--port", type=int, default=21000, help="the first of 12 (21000)")
    args = parser.parse_args()
    args.bindir = args.bindir.resolve()
    if min(args.scale, args.minutes) < 1:
        parser.error("--scale and --minutes must be at least 1")
    for program in (args.bindir / "meridian", args.bindir / "kv-cli", "pgbench", "psql"):
        if not shutil.which(program):
            parser.error(f"{program} is missing")
    args.dir.mkdir(parents=True, exist_ok=True)
    directory = tempfile.mkdtemp(prefix="soak-", dir=args.dir.resolve())
    os.chdir(directory)
    say(f"data and logs are in {directory}; sizes are in MB")
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, lambda *_: sys.exit(f"interrupted; {directory} is kept"))
    soak = Soak(args)
    try:
        soak.all_stages()
    finally:
        soak.processes.close()
    if soak.failures:
        sys.exit(f"FAILED: {', '.join(dict.fromkeys(soak.failures))}; {directory} is kept")
    if not args.keep:
        shutil.rmtree(directory)
    say("all stages have passed")


if __name__ == "__main__":
    main()
