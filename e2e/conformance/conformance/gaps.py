"""The list of gaps: its text, and what has changed since it was written."""

import textwrap
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import groupby

HEADER = """\
# Where Meridian differs from PostgreSQL 15. This list may only shrink; see docs/testing.md.
# A heading says what is wrong with the words below it. `*3` counts rows of the test's schema.
"""


@dataclass(frozen=True, slots=True)
class Gap:
    kind: str
    subject: str
    """One word."""
    evidence: str = ""
    count: int = 1


# The count of each kind and subject.
Gaps = dict[tuple[str, str], int]


def collect(found: Iterable[Gap]) -> Gaps:
    return {(gap.kind, gap.subject): gap.count for gap in found}


def beyond(gaps: Gaps, others: Gaps) -> list[tuple[str, str]]:
    """The gaps that `others` lacks, or has with a smaller count."""
    return sorted(key for key, count in gaps.items() if count > others.get(key, 0))


def shrunk(listed: Gaps, found: Gaps) -> Gaps:
    return {key: min(count, found[key]) for key, count in listed.items() if key in found}


def write(gaps: Gaps) -> str:
    sections = [HEADER]
    for kind, keys in groupby(sorted(gaps), key=lambda key: key[0]):
        words = (key[1] + (f" *{gaps[key]}" if gaps[key] > 1 else "") for key in keys)
        # A count stays on the line of its subject.
        line = " ".join(word.replace(" ", "\0") for word in words)
        lines = textwrap.fill(line, 99, break_long_words=False, break_on_hyphens=False)
        sections.append(f"[{kind}]\n" + textwrap.indent(lines.replace("\0", " "), " ") + "\n")
    return "\n".join(sections)


def read(text: str) -> Gaps:
    gaps: Gaps = {}
    kind = subject = ""
    for line in text.splitlines():
        if line.startswith("["):
            kind = line.strip("[]")
        elif line.startswith(" "):
            for word in line.split():
                if word[0] == "*" and word[1:].isdigit():
                    gaps[kind, subject] = int(word[1:])
                else:
                    subject = word
                    gaps[kind, subject] = 1
    return gaps
