#!/usr/bin/env python3
"""Compares builds of Meridian on a machine whose speed keeps changing.

Each build runs its own `kv-bench`, with its own cluster. They take short turns on the processors
(SIGSTOP and SIGCONT), so all meet the same machine. Prints medians of the ratios to the first build,
with the lowest and the highest. Latencies include the pauses, and are not shown. Needs Linux.
Only a command and its children are paused, so a wrapper must exec kv-bench, as env and taskset do.

    crates/bench/paired.py --workload put,hot,point-read old/kv-bench new/kv-bench
"""

import argparse
import json
import shlex
import statistics
import sys

from performance.turns import TURN_S, take_turns

# The pauses of more builds would come near the cluster's timeouts.
MAX_BUILDS = 4
TRIAL_S = 0.2
# Measurements that are shifted by more than this part of their length get a warning.
MAX_SHIFT = 0.1
# The workloads of `kv-bench run`, apart from YCSB's. All others are those of `kv-bench sql`.
KEY_VALUE = ("put", "get", "txn", "hot", "scan", "bank")


def commands(builds: list[str], workload: str, seconds: float, args: argparse.Namespace) -> list[list[str]]:
    is_key_value = workload in KEY_VALUE or workload.startswith("ycsb-")
    options = ["run", "--system", "meridian"] if is_key_value else ["sql", "--systems", "meridian", "--scale", str(args.scale)]
    options += ["--json", "--workload", workload, "--clients", str(args.clients)]
    options += ["--keys", str(args.keys), "--seconds", str(seconds * len(builds)), "--warm-up", str(len(builds))]
    return [shlex.split(build) + options for build in builds]


def measure(builds, workload, args):
    """For each run, one result of each build.

    A build starts later by the turns that it usually saves in loading its data. A short trial
    precedes the first run.
    """
    results, leads, delays = [], [], [0] * len(builds)
    for number, seconds in enumerate([TRIAL_S] + [args.seconds] * args.runs):
        # A turn meets the disk writes that the one before has left, so the order alternates.
        step = -1 if number % 2 else 1
        runs = take_turns(commands(builds, workload, seconds, args)[::step], delays[::step])[::step]
        results.append([result_of(build, run) for build, run in zip(builds, runs)])
        turns = [run.turns_until_output for run in runs]
        ends = [own + delay for own, delay in zip(turns, delays)]
        shift = (max(ends) - min(ends)) * TURN_S / seconds
        if number > 0 and shift > MAX_SHIFT:
            print(f"{workload}, run {number}: measured {shift:.0%} of the time apart; raise --seconds", file=sys.stderr)
        leads.append([turns[0] - own for own in turns])
        usual = [round(statistics.median(own)) for own in zip(*leads)]
        delays = [lead - min(usual) for lead in usual]
    return results[1:]


def result_of(build, run):
    # The checks of consistency come after the output.
    if run.returncode != 0 or not run.stdout or json.loads(run.stdout)["errors"]:
        sys.exit(f"{build} failed:\n{run.stdout}{run.stderr}")
    return json.loads(run.stdout)


def spread(ratios):
    return f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("builds", nargs="+", help="commands that start kv-bench, each with its meridian beside it")
    parser.add_argument("--workload", default="put,get,txn,hot")
    parser.add_argument("--clients", type=int, default=64)
    parser.add_argument("--keys", type=int, default=10_000)
    parser.add_argument("--scale", type=int, default=1, help="branches or warehouses of workloads in SQL")
    parser.add_argument("--seconds", type=float, default=4, help="for each build in each run")
    parser.add_argument("--runs", type=int, default=4)
    args = parser.parse_args()
    if not 2 <= len(args.builds) <= MAX_BUILDS:
        parser.error(f"name 2 to {MAX_BUILDS} builds")
    for workload in args.workload.split(","):
        runs = measure(args.builds, workload, args)
        for index, build in enumerate(args.builds[1:], 1):
            operations, server, client = (
                spread([results[index][field] / results[0][field] for results in runs])
                for field in ("ops_per_s", "server_cpu_us_per_op", "client_cpu_us_per_op")
            )
            print(f"{workload}, {build}: operations {operations}, server CPU {server}, client CPU {client}", flush=True)


if __name__ == "__main__":
    main()
