#!/usr/bin/env python3
"""Measures Meridian, and rewrites the figures of the manual and of the README.

Builds the profile dist, installs etcd and PostgreSQL, and runs each part. docs/performance.md and
the README change only when all their parts have a result, of one build on one machine. The tables
of docs/availability.md change one by one, if --only names them. Needs Linux and an idle machine.
The servers' files are in TMPDIR, which must be on the disk that is to be measured.
"""

import argparse
import os
import signal
import sys
from pathlib import Path

from performance import measure, pages
from performance.parts import FAULT_PARTS, PARTS, Part
from performance.results import ReportError, load, save

ROOT = Path(__file__).resolve().parents[2]
CHOICES = PARTS | FAULT_PARTS


def arguments() -> argparse.Namespace:
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "--programs",
        type=Path,
        metavar="DIR",
        help="build nothing: DIR has meridian, kv-cli and kv-bench, built with the profile dist",
    )
    parser.add_argument(
        "--results",
        type=Path,
        metavar="DIR",
        default=cache / "meridian-report",
        help="where the raw results are kept (default: %(default)s)",
    )
    parser.add_argument(
        "--only",
        nargs="+",
        action="extend",
        choices=CHOICES,
        metavar="PART",
        help="measure only these, and take the kept results of the others: %(choices)s",
    )
    parser.add_argument("--render", action="store_true", help="measure nothing")
    return parser.parse_args()


def measure_all(parts: list[Part], programs: Path, results: Path) -> None:
    """Goes on after a part has failed, so that only that one has to run again."""
    setup = measure.prepare(programs)
    failed = []
    for part in parts:
        print(f"=== {part.name}", file=sys.stderr)
        try:
            result = measure.run(part, programs, setup)
            save(results, part.name, result)
            print(part.render(result.rows), flush=True)
            print(f"=== {part.name} took {result.seconds:.0f} s", file=sys.stderr)
        except ReportError as error:
            print(f"=== {part.name} FAILED: {error}", file=sys.stderr)
            failed.append(part.name)
    if failed:
        raise ReportError(f"parts have failed: run again with --only {' '.join(failed)}")


def main() -> None:
    args = arguments()
    # Unwinds as after ^C, which stops the servers.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    chosen = args.only or list(PARTS)
    try:
        if not args.render:
            programs = args.programs.resolve() if args.programs else measure.build(ROOT)
            measure_all([CHOICES[name] for name in chosen], programs, args.results)
        files: dict[Path, str] = {}
        if faults := [name for name in chosen if name in FAULT_PARTS]:
            files |= pages.render_faults(ROOT, load(args.results, faults))
        if any(name in PARTS for name in chosen):
            files |= pages.render(ROOT, load(args.results, PARTS))
    except (ReportError, OSError) as error:
        sys.exit(f"error: {error}\nThe pages are unchanged.")
    except KeyboardInterrupt:
        sys.exit("Interrupted. The pages are unchanged.")
    for path, text in files.items():
        path.write_text(text, encoding="utf-8")
        print(f"wrote {path.relative_to(ROOT)}", file=sys.stderr)


if __name__ == "__main__":
    main()
