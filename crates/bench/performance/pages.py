"""Fills the regions of pages that stand between `<!-- report: NAME -->` and `<!-- end -->`."""

import re
from pathlib import Path

from . import plot
from .parts import FAULT_PARTS, PARTS
from .results import ReportError, Result, speedup
from .tables import CLIENTS, WIDTH, figure, load_ratio, paragraph, suite_ratio, table

REGION = re.compile(r"^(<!-- report: (\S+) -->\n).*?^(<!-- end -->)$", re.MULTILINE | re.DOTALL)
SERIES = ["1 client", "64 clients"]
# The lines of the README's table and of the plot, by part and workload.
HEADLINES = {
    ("key-value", "get"): "key-value: get",
    ("key-value", "put"): "key-value: put",
    ("sql", "point-read"): "SQL: read a row by its key",
    ("sql", "read-beside-writer"): "SQL: the same beside a writer",
    ("sql", "join"): "SQL: join three tables by their keys",
    ("sql", "range"): "SQL: read 100 rows through an index",
    ("sql", "aggregate"): "SQL: aggregate a table",
    ("sql", "point-update"): "SQL: update a row by its key",
    ("sql", "tpcb"): "SQL: TPC-B",
    ("sql", "tpcc"): "SQL: TPC-C",
    ("sql", "tpcc-read-committed"): "SQL: TPC-C, READ COMMITTED",
}


def render(root: Path, results: dict[str, Result]) -> dict[Path, str]:
    """The new text of each file."""
    check(results)
    ratios = {
        label: [speedup(results[part].rows, workload, clients) for clients in CLIENTS]
        for (part, workload), label in HEADLINES.items()
    }
    regions = {
        name: f"{listing(result.commands)}\n\n{PARTS[name].render(result.rows)}"
        for name, result in results.items()
    }
    regions["setup"] = setup(list(results.values()))
    page, readme = root / "docs/performance.md", root / "README.md"
    title = "Meridian's operations per second as a multiple of PostgreSQL's"
    return {
        page: fill(page, regions),
        readme: fill(readme, {"headline": headline(ratios, results["queries"])}),
        root / "docs/images/compare.svg": plot.draw(title, SERIES, ratios),
    }


def render_faults(root: Path, results: dict[str, Result]) -> dict[Path, str]:
    """Each table names its own build and machine, so those without a result can stay."""
    page = root / "docs/availability.md"
    regions = {
        match[2]: match.string[match.end(1) : match.start(3)].strip()
        for match in REGION.finditer(page.read_text(encoding="utf-8"))
    }
    for name, result in results.items():
        figures = FAULT_PARTS[name].render(result.rows)
        regions[name] = f"{listing(result.commands)}\n\n{figures}\n\n{setup([result])}"
    return {page: fill(page, regions)}


def check(results: dict[str, Result]) -> None:
    """Refuses to mix builds or machines, and results of commands that have changed since."""
    newest = max(results.values(), key=lambda result: result.ended_at).setup
    stale = [
        name
        for name, result in results.items()
        if result.setup != newest or result.commands != PARTS[name].commands
    ]
    if stale:
        raise ReportError(
            f"results are of another build, machine or command: run with --only {' '.join(stale)}"
        )


def fill(page: Path, regions: dict[str, str]) -> str:
    text = page.read_text(encoding="utf-8")
    if sorted(match[2] for match in REGION.finditer(text)) != sorted(regions):
        raise ReportError(f"{page} must mark each of these regions once: {', '.join(regions)}")
    return REGION.sub(lambda match: f"{match[1]}\n{regions[match[2]]}\n\n{match[3]}", text)


def listing(commands: list[str]) -> str:
    lines = []
    for command in commands:
        line, *flags = re.split(r" (?=--)", command)
        for flag in flags:
            if len(f"{line} {flag} \\") > WIDTH:
                lines.append(f"{line} \\")
                line = " "
            line += f" {flag}"
        lines.append(line)
    return "\n".join(["```sh", *lines, "```"])


def setup(results: list[Result]) -> str:
    common, steal = results[0].setup, max(result.steal for result in results)
    seconds = sum(result.seconds for result in results)
    took = f"{seconds:.0f} s" if seconds < 120 else f"{seconds / 60:.0f} minutes"
    text = f"{common.programs}, measured in {took} on one {common.machine}."
    if steal >= 0.01:
        text += f" Other machines took up to {steal * 100:.0f} % of its processor time."
    return paragraph(text)


def headline(ratios: dict[str, list[float]], queries: Result) -> str:
    lines = ([label, *map(figure, row)] for label, row in ratios.items())
    everyday, reports = (figure(suite_ratio(queries.rows, it)) for it in ("everyday", "reports"))
    times = (
        f"Everyday queries take {everyday} times as long as in PostgreSQL, reports {reports} "
        f"times, and loading tables with their indexes {figure(load_ratio(queries.rows))} times."
    )
    return f"{table(['workload', *SERIES], lines)}\n\n{paragraph(times)}"
