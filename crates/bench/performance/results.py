"""What kv-bench has printed, and the files that keep it."""

import json
import statistics
from collections.abc import Iterable
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

# One line of `kv-bench --json`. `measure` adds the field `command`, an index into those of a part.
Row = dict[str, Any]


class ReportError(Exception):
    """Why no page can be written."""


@dataclass(frozen=True)
class Setup:
    """What must be the same for all figures."""

    programs: str
    machine: str
    server_sha256: str


@dataclass(frozen=True)
class Result:
    """The measurement of one part."""

    setup: Setup
    commands: list[str]
    rows: list[Row]
    seconds: float
    ended_at: float
    # The share of the processor time that other virtual machines took.
    steal: float


def save(directory: Path, part: str, result: Result) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    (directory / f"{part}.json").write_text(json.dumps(asdict(result), indent=1))


def load(directory: Path, parts: Iterable[str]) -> dict[str, Result]:
    results, missing = {}, []
    for part in parts:
        try:
            fields = json.loads((directory / f"{part}.json").read_text())
            results[part] = Result(**fields | {"setup": Setup(**fields["setup"])})
        except (FileNotFoundError, ValueError, KeyError, TypeError):
            missing.append(part)
    if missing:
        raise ReportError(f"{directory} lacks results: run with --only {' '.join(missing)}")
    return results


def values(rows: list[Row], field: str, **where: object) -> list[Any]:
    """A field of all rows that match. kv-bench only warns of a missing system or of errors."""
    found = [row for row in rows if field in row and where.items() <= row.items()]
    if not found:
        raise ReportError(f"kv-bench printed no {field} for {where}")
    if any(row.get("errors") or row.get("failure") or row.get("failures") for row in found):
        raise ReportError(f"operations failed for {where}")
    if any(row.get("ops_per_s") == 0 for row in found):
        raise ReportError(f"no operation ended in time for {where}")
    return [row[field] for row in found]


def median(rows: list[Row], field: str, **where: object) -> float:
    found: list[float | None] = values(rows, field, **where)
    numbers = [number for number in found if number is not None]
    if len(numbers) < len(found):
        raise ReportError(f"kv-bench could not measure {field} for {where}")
    return statistics.median(numbers)


def speedup(
    rows: list[Row], workload: str, clients: int, of: str = "meridian", over: str = "postgres"
) -> float:
    """The throughput of one system as a multiple of another's."""
    own, other = (
        median(rows, "ops_per_s", system=system, workload=workload, clients=clients)
        for system in (of, over)
    )
    return own / other


def distinct(rows: list[Row], field: str) -> list[Any]:
    """The values of a field, in the order of their first rows."""
    return list(dict.fromkeys(values(rows, field)))
