"""Reads the code blocks of the manual's pages, so that scenarios run them as they are printed.

    pages.py check                      every command is run, or marked with a reason
    pages.py script NAME [OLD NEW]...   prints a script for bash with the blocks of NAME
    pages.py compare FILE [--numbers]   the lines of standard input appear in FILE, in their order

A comment on the line before a block marks it:

    <!-- run: NAME -->         this block and the following ones, up to the next such mark
    <!-- not run: REASON -->   only this block is left out
    <!-- fails -->             the exit code of this block is not 0
    <!-- numbers vary -->      in this output, any number may differ

`sh` blocks are commands, and `sql` blocks go to psql. A `text` block is the output of the commands
before it, or a transcript if it begins with a prompt. A transcript is typed into the program after
its `$`, or else into the first command of the block before it. In output, timestamps and the width
of columns may differ, and `...` or `…` stands for anything.
"""

import re
import shlex
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
PAGES = [
    "README.md",
    "docs/tutorial.md",
    "docs/sql-tutorial.md",
    "docs/operations.md",
    "docs/setup.md",
    "docs/upgrade.md",
    "docs/scaling.md",
    "docs/ranges.md",
    "docs/repair.md",
    "docs/faults.md",
    "docs/older-disk.md",
    "docs/archive.md",
    "docs/security.md",
]
NO_COMMANDS = {"json", "rust", "toml", "yaml"}
BLOCK = re.compile(
    r"^(?: *<!-- (?P<mark>[^\n]*) -->\n)?(?P<indent> *)```(?P<language>\w*)[^\n]*\n"
    r"(?P<text>.*?)^ *```$",
    re.MULTILINE | re.DOTALL,
)
MARK = re.compile(r"<!-- (run|not run|fails|numbers vary)")
PROMPT = re.compile(r"([a-z][a-z ]*(?:[*=]?>|=#) )(.*)")


@dataclass(frozen=True)
class Block:
    place: str
    # That of the last mark `run` on its page.
    name: str
    mark: str
    language: str
    lines: list[str]

    @property
    def is_transcript(self) -> bool:
        first = self.lines[0]
        return self.language == "text" and bool(first.startswith("$ ") or PROMPT.match(first))


def blocks() -> Iterator[Block]:
    """The blocks with commands or output, except those that are marked as not run."""
    for page in PAGES:
        text, name = (ROOT / page).read_text(), ""
        if MARK.search(BLOCK.sub("", text)):
            sys.exit(f"{page} has a mark that is not on the line before a block")
        for match in BLOCK.finditer(text):
            line = text.count("\n", 0, match.start()) + 1
            place, mark, language = f"{page}:{line}", match["mark"] or "", match["language"]
            if language in NO_COMMANDS or re.fullmatch(r"not run: \S.*", mark):
                continue
            if mark.startswith("run: "):
                name = mark.removeprefix("run: ")
            elif mark not in ("", "fails", "numbers vary"):
                sys.exit(f"{place}: unknown mark '{mark}'; e2e/manual/pages.py lists the marks")
            lines = [line.removeprefix(match["indent"]) for line in match["text"].splitlines()]
            if not name or language not in ("sh", "sql", "text") or not lines:
                sys.exit(f"{place}: nothing runs this block; see e2e/manual/pages.py")
            yield Block(place, name, mark, language, lines)


def check() -> None:
    scenarios = "".join(path.read_text() for path in sorted(HERE.glob("scenarios/*.sh")))
    called = set(re.findall(r"^ *printed ([a-z-]+)", scenarios, re.MULTILINE))
    found = list(blocks())
    for block in found:
        if block.name not in called:
            sys.exit(f"{block.place}: no file in e2e/manual/scenarios has 'printed {block.name}'")
    if unknown := called - {block.name for block in found}:
        sys.exit(f"no page has a mark 'run:' for {', '.join(sorted(unknown))}")
    print(f"{len(found)} blocks of the manual are run")


def with_input(command: str, lines: list[str]) -> list[str]:
    return [f"{command} <<'END OF BLOCK'", *lines, "END OF BLOCK"]


def translate(block: Block, following: Block | None) -> list[str]:
    """Calls the functions `typed`, `shown`, `statements` and `fail` of lib.sh."""
    lines = block.lines
    if block.is_transcript:
        if not lines[0].startswith("$ "):
            # The block before it has typed it.
            return []
        return with_input(f"typed {shlex.quote(lines[0][2:])}", lines[1:])
    if block.language == "text":
        return with_input("shown --numbers" if block.mark == "numbers vary" else "shown", lines)
    if block.language == "sql":
        return with_input("statements", lines)
    if block.mark == "fails":
        return ["if", *lines, f"then fail '{block.place} has succeeded'; fi"]
    if following and following.is_transcript and not following.lines[0].startswith("$ "):
        return with_input(f"typed {shlex.quote(lines[0])}", following.lines) + lines[1:]
    return lines


def script(name: str, substitutions: list[str]) -> str:
    chosen = [block for block in blocks() if block.name == name]
    if not chosen or (chosen[0].language == "text" and not chosen[0].lines[0].startswith("$ ")):
        sys.exit(f"no commands follow a mark 'run: {name}'")
    text = ""
    for block, following in zip(chosen, [*chosen[1:], None], strict=True):
        text += "\n".join([f"place={block.place}", *translate(block, following), ""])
    for old, new in zip(substitutions[::2], substitutions[1::2], strict=True):
        if old not in text:
            sys.exit(f"{chosen[0].place}: '{old}' is no longer there")
        text = text.replace(old, new)
    return text


def first_missing(expected: list[str], output: str, numbers_vary: bool = False) -> str | None:
    """The first of the expected lines that the output does not have in this order."""

    def normalised(line: str) -> str:
        number = r"[0-9]+" if numbers_vary else r"[0-9]{19}"
        return re.sub(number, "N", " ".join(line.split()))

    remaining = map(normalised, output.splitlines())
    for line in expected:
        parts = re.split(r" ?(?:\.\.\.|…) ?", normalised(line))
        pattern = re.compile(".*".join(map(re.escape, parts)))
        if any(parts) and not any(pattern.fullmatch(printed) for printed in remaining):
            return line
    return None


def main() -> None:
    match sys.argv[1:]:
        case ["check"]:
            check()
        case ["script", name, *substitutions]:
            print(script(name, substitutions))
        case ["compare", file, *options]:
            expected, output = sys.stdin.read().splitlines(), Path(file).read_text()
            if line := first_missing(expected, output, options == ["--numbers"]):
                sys.exit(f"the page shows a line that was not printed: {line}")
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
