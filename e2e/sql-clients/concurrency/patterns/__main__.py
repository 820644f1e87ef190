"""Runs the patterns against a database, which the URLs reach through different nodes."""

import argparse
import sys
import time

# Importing them registers their patterns.
from . import constraints, counters, locks, migrations, orms, queues  # noqa: F401
from .pattern import PATTERNS, Pattern
from .runner import Outcome, run

SERIALIZATION_FAILURE = "40001"


def fault(pattern: Pattern, outcome: Outcome, is_snapshot: bool) -> str | None:
    """Why the outcome is not acceptable."""
    allowed = {*pattern.errors, *([SERIALIZATION_FAILURE] if is_snapshot else [])}
    must_break = pattern.breaks_in_read_committed and not is_snapshot
    if outcome.holds == must_break:
        return "the anomaly is missing" if must_break else f"BROKEN: {pattern.invariant}"
    for error in outcome.errors:
        if error.sqlstate not in allowed:
            return f"ERROR {error.sqlstate}: {error}"
    return None if outcome.done else "no step has succeeded"


def main() -> int:
    parser = argparse.ArgumentParser(prog="patterns", description=__doc__)
    parser.add_argument("urls", nargs="+", metavar="URL")
    parser.add_argument(
        "--snapshot",
        action="store_true",
        help="the database's default is snapshot isolation, so steps may fail with 40001",
    )
    parser.add_argument("--clients", type=int, default=4)
    parser.add_argument("--rounds", type=int, default=2)
    names = [pattern.name for pattern in PATTERNS]
    parser.add_argument("--only", nargs="+", choices=names, default=names, metavar="PATTERN")
    options = parser.parse_args()

    chosen = [pattern for pattern in PATTERNS if pattern.name in options.only]
    passed = 0
    for pattern in chosen:
        began = time.monotonic()
        outcome = run(pattern, options.urls, options.clients, options.rounds)
        found = fault(pattern, outcome, options.snapshot)
        passed += found is None
        errors = " ".join(f"{count}x{code}" for code, count in sorted(outcome.codes().items()))
        print(
            f"{pattern.name:36}{time.monotonic() - began:5.1f} s{len(outcome.done):5} done  "
            f"{errors:20}{found or 'ok'}",
            flush=True,
        )
    print(f"{passed} of {len(chosen)} patterns are ok")
    return int(passed < len(chosen))


if __name__ == "__main__":
    sys.exit(main())
