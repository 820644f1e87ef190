#!/usr/bin/env python3
"""Measures whether a cluster slows down under a lasting load of puts.

Prints each minute of the load. The machine's speed changes meanwhile, so the cluster then takes
short turns with new clusters, as in paired.py: with each for two minutes, of which it gets one.
Five of them cover an interval between checkpoints. Needs Linux, and 30 GB of disk for an hour.

Memory follows the write rate of the last ten minutes. The load overwrites its keys, so dropping
superseded versions and thin checkpoints keep it cheap; neither helps one that keeps adding keys.

    crates/bench/lasting.py target/dist/kv-bench
"""

import argparse
import contextlib
import json
import shlex
import signal
import statistics
import subprocess
import sys
import threading
import time

from paired import spread
from performance.turns import TURN_S, send

STEP_S = 10
WARM_UP_S = 0.2
STEPS_IN_A_MINUTE = 60 // STEP_S
FIELDS = ("ops_per_s", "server_cpu_us_per_op", "client_cpu_us_per_op", "rss_mb")


class Load:
    """A cluster under load, and its results so far, each with the time of its end."""

    def __init__(self, build):
        options = "run --system meridian --json --workload put --clients 256 --repeat 65535"
        command = f"{build} {options} --seconds {STEP_S - WARM_UP_S} --warm-up {WARM_UP_S}"
        self.run = subprocess.Popen(shlex.split(command), stdout=subprocess.PIPE, text=True)
        self.results = []
        threading.Thread(target=self.read, daemon=True).start()

    def read(self):
        for line in self.run.stdout:
            self.results.append(json.loads(line) | {"end": time.monotonic()})

    def check(self):
        if self.run.poll() is not None or any(result["errors"] for result in self.results):
            sys.exit("kv-bench has ended or a put has failed: see its messages above")

    def has(self, steps):
        self.check()
        return len(self.results) >= steps

    def rate(self, start, end):
        """Puts per second between two times. A step counts with the part that lies between them."""
        results = list(self.results)
        parts = [max(0, min(end, it["end"]) - max(start, it["end"] - STEP_S)) for it in results]
        return sum(it["ops_per_s"] * part for it, part in zip(results, parts)) / sum(parts)

    def close(self):
        send(self.run, signal.SIGCONT)
        self.run.terminate()
        self.run.wait()


def ratio_in_turns(old, new):
    steps = 2 * STEPS_IN_A_MINUTE
    while not (new.has(steps) and old.results[-1]["end"] >= new.results[steps - 1]["end"]):
        old.check()
        for stopped, running in ((old, new), (new, old)):
            send(stopped.run, signal.SIGSTOP)
            send(running.run, signal.SIGCONT)
            time.sleep(TURN_S)
    # The old cluster ran alone before, so its step that began then must not count.
    first = new.results[0]["end"] - STEP_S
    start = next(result["end"] for result in old.results if result["end"] >= first)
    end = new.results[steps - 1]["end"]
    return old.rate(start, end) / new.rate(start, end)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("build", help="the command that starts kv-bench, with its meridian beside it")
    parser.add_argument("--minutes", type=int, default=60)
    parser.add_argument("--new-clusters", type=int, default=5)
    args = parser.parse_args()
    if min(args.minutes, args.new_clusters) < 1:
        parser.error("--minutes and --new-clusters must be at least 1")
    with contextlib.closing(Load(args.build)) as old:
        print("minute", *FIELDS)
        for minute in range(1, args.minutes + 1):
            end = minute * STEPS_IN_A_MINUTE
            while not old.has(end):
                time.sleep(1)
            steps = old.results[end - STEPS_IN_A_MINUTE : end]
            print(minute, *(f"{statistics.mean(it[field] for it in steps):.1f}" for field in FIELDS), flush=True)
        ratios = []
        for _ in range(args.new_clusters):
            with contextlib.closing(Load(args.build)) as new:
                ratios.append(ratio_in_turns(old, new))
            print(f"old to new: {ratios[-1]:.3f}", flush=True)
        print(f"mean {statistics.mean(ratios):.3f}, median {spread(ratios)}")


if __name__ == "__main__":
    main()
