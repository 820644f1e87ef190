"""The tables of `kv-bench faults`, as Markdown."""

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from .results import Row
from .tables import figure, table

LAYOUTS = {"nodes": "three nodes", "regions": "regions"}


class Column(NamedTuple):
    """Each layout has one of its own."""

    title: str
    cell: Callable[[Row], str]
    system: str = "meridian"


def render(columns: list[Column], rows: list[Row]) -> str:
    measured = {(it["what"], it["layout"], it["system"]): it for it in rows if "failure" not in it}

    def cell(what: str, layout: str, column: Column) -> str:
        row = measured.get((what, layout, column.system))
        return column.cell(row) if row else "-"

    first, *others = (column.title for column in columns)
    header = [title for name in LAYOUTS.values() for title in (f"{name}: {first}", *others)]
    cases = dict.fromkeys(row["what"] for row in sorted(rows, key=lambda row: row["number"]))
    lines = (
        [what, *(cell(what, layout, column) for layout in LAYOUTS for column in columns)]
        for what in cases
    )
    return table(["case", *header], lines)


def marked(row: Row, target: str, text: str) -> str:
    return f"**{text}**" if target in row["missed"] else text


def pause(row: Row) -> str:
    return marked(row, "pause", figure(row["longest_pause_s"]))


def pauses(row: Row) -> str:
    return f"{pause(row)} ({marked(row, 'once', str(row['pauses']))})"


def pause_and_before(row: Row) -> str:
    return f"{pause(row)} ({figure(row['round_before_s'])})"


def errors(row: Row) -> str:
    return marked(row, "errors", str(row["errors"]))


def share(row: Row) -> str:
    paced, unpaced = (f"{row[it] * 100:.0f} %" for it in ("share", "unpaced_share"))
    return f"{marked(row, 'rate', paced)} ({unpaced})"


def named(row: Row) -> str:
    return marked(row, "doctor", "yes" if row["findings"] else "no")


def p99(step: str, row: Row) -> str:
    during, before = (figure(row[f"{step}_p99"][it]) for it in ("during_ms", "before_ms"))
    return f"{marked(row, f'{step}s', during)} ({before})"


def cancel(row: Row) -> str:
    if row["cancel_s"] is None:
        return "ends by itself"
    over = "over " if row["is_unstoppable"] else ""
    early = ", or ends by itself" if row["ended_early"] else ""
    return marked(row, "cancel", over + figure(row["cancel_s"])) + early


def takeover(row: Row) -> str:
    return f"{marked(row, 'takeover', 'yes' if row['has_takeover'] else 'no')}, {errors(row)}"


COLUMNS = {
    "failures": [Column("pause", pauses), Column("errors", errors), Column("etcd", pauses, "etcd")],
    "gray": [Column("rate", share), Column("named", named), Column("etcd", share, "etcd")],
    "changes": [Column("pause", pause_and_before), Column("errors", errors)],
    "runaways": [
        Column("read", partial(p99, "read")),
        Column("commit", partial(p99, "commit")),
        Column("cancel", cancel),
        Column("takeover, errors", takeover),
    ],
}
TABLES = {name: partial(render, columns) for name, columns in COLUMNS.items()}
