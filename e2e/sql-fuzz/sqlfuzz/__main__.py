"""The command line."""

import argparse
import sys
from contextlib import closing

from .fuzzer import Fuzzer
from .modes import MODES
from .server import Server, ServerError


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m sqlfuzz",
        description="Compares Meridian with PostgreSQL on random statements, about 200 for each "
        "seed. It creates a schema and a role on each server, and drops them at the end.",
    )
    parser.add_argument("postgres", help="the URL of a PostgreSQL 15 database in UTF8 and locale C")
    parser.add_argument("meridian", help="the URL of a Meridian database")
    parser.add_argument("first", type=int, help="the first seed")
    parser.add_argument("last", type=int, help="the last seed")
    parser.add_argument("--max-differences", type=int, default=5, help="stop after so many (5)")
    arguments = parser.parse_args()
    if arguments.last < arguments.first:
        parser.error("the last seed must not be less than the first")

    differences = 0
    with (
        closing(Server(arguments.postgres)) as postgres,
        closing(Server(arguments.meridian)) as meridian,
    ):
        # PostgreSQL can prune a default partition with rows if a sibling can have none.
        postgres.require("SET enable_partition_pruning = off")
        fuzzer = Fuzzer(postgres, meridian, MODES)
        for seed in range(arguments.first, arguments.last + 1):
            try:
                if finding := fuzzer.run(seed):
                    differences += 1
                    print(f"-- seed {seed}: {finding.what}", flush=True)
                    print(fuzzer.shrink(finding), end="\n\n", flush=True)
            except ServerError as error:
                raise ServerError(f"seed {seed}: {error}") from error
            if differences >= arguments.max_differences:
                break
        print(f"seeds {arguments.first} to {seed}: {fuzzer.totals}, {differences} differences")
    return 1 if differences else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except ServerError as error:
        sys.exit(f"FAILED: {error}")
