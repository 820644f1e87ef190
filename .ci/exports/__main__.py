"""Compares the exports with their list."""

import sys
from pathlib import Path

from .facts import facts
from .rustdoc import Workspace

ROOT = Path(__file__).resolve().parents[2]
LIST = ROOT / "e2e/tests/it/released/exports.txt"
OFFERED = ["meridian_client", "meridian"]
# The targets of `build_debug` in .ci/run, whose build is reused.
TARGETS = ["--locked", "--workspace", "--bins", "--example", "allocations"]


def shown(lines: set[str]) -> str:
    return "".join(f"\n  {line}" for line in sorted(lines))


def main() -> None:
    if sys.argv[1:] not in ([], ["--add"]):
        sys.exit("usage: python3 -m exports [--add]")
    promised = set(LIST.read_text().splitlines())
    current = facts(Workspace(ROOT, TARGETS), OFFERED)
    broken = promised - current
    new = current - promised
    if broken:
        sys.exit(
            f"Released programs rely on these lines of {LIST.name}, which no longer hold:"
            f"{shown(broken)}\nThese lines are new:{shown(new)}\n"
            "Restore the old items, and add new ones beside them."
        )
    if new and not sys.argv[1:]:
        sys.exit(
            f"{LIST.name} lacks these exports:{shown(new)}\nMake them private, or promise them: "
            "run `python3 -m exports --add` in .ci, and commit the list."
        )
    if new:
        LIST.write_text("".join(f"{line}\n" for line in sorted(current)))
    print(f"{len(promised)} facts about exports hold, {len(new)} were added")


main()
