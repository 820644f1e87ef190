"""Runs the comparisons on two servers that have loaded the library."""

import argparse
import re
import sys
from collections import Counter
from pathlib import Path

from . import catalogs, gaps, protocol, signatures
from .wire import Servers, Session

LIST = Path(__file__).parent.parent / "gaps.txt"
COMMAND = "e2e/conformance/run.sh target/debug/kv-cli target/conformance"


def create_extensions(servers: Servers) -> None:
    """Creates each extension that Meridian offers, if PostgreSQL has it too."""
    offered = "SELECT name FROM pg_available_extensions ORDER BY 1"
    comparable = servers.postgres.rows(offered)
    for (name,) in servers.meridian.rows(offered):
        if (name,) not in comparable:
            print(f"SKIPPED: this PostgreSQL lacks the extension {name}, so it was not compared")
            continue
        for session in (servers.postgres, servers.meridian):
            session.rows(f'CREATE EXTENSION IF NOT EXISTS "{name}"')


def main() -> int:
    parser = argparse.ArgumentParser(prog="conformance")
    parser.add_argument("postgres", help="the URL of PostgreSQL 15")
    parser.add_argument("meridian", help="the URL of Meridian")
    action = parser.add_mutually_exclusive_group()
    action.add_argument("--shrink", action="store_true", help="remove closed gaps from the list")
    action.add_argument("--record", action="store_true", help="also add new gaps to the list")
    parser.add_argument("--explain", metavar="PATTERN", help="show both answers for these gaps")
    options = parser.parse_args()

    servers = Servers(Session(options.postgres), Session(options.meridian))
    create_extensions(servers)
    seen = [*catalogs.compare(servers), *signatures.compare(servers), *protocol.compare(servers)]
    found, listed = gaps.collect(seen), gaps.read(LIST.read_text())
    if options.shrink or options.record:
        listed = found if options.record else gaps.shrunk(listed, found)
        LIST.write_text(gaps.write(listed))

    new, closed = gaps.beyond(found, listed), gaps.beyond(listed, found)
    for gap in seen:
        line = f"[{gap.kind}] {gap.subject}"
        if (gap.kind, gap.subject) in new:
            print(f"NEW {line}: {gap.evidence}")
        elif options.explain and re.search(options.explain, line):
            print(f"{line}: {gap.evidence}")
    for kind, subject in closed:
        print(f"CLOSED [{kind}] {subject}")
    for kind, count in sorted(Counter(kind for kind, _ in found).items()):
        print(f"{count:5} {kind}")
    if new:
        print(f"FAILED: {len(new)} gaps are not in {LIST.name}. Make Meridian answer the same.")
    if closed:
        print(f"FAILED: {len(closed)} gaps have closed. Shrink the list: {COMMAND} --shrink")
    return 1 if new or closed else 0


if __name__ == "__main__":
    sys.exit(main())
