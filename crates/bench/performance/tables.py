"""The table of each part, as Markdown."""

import statistics
import textwrap
from collections.abc import Iterable

from .results import Row, distinct, median, speedup, values

SYSTEMS = ("meridian", "etcd", "postgres")
SQL_SYSTEMS = ("meridian", "postgres")
CLIENTS = (1, 64)
WIDTH = 100
# The workloads that are compared by processor time.
ROUTINES = ("plpgsql-loop", "row-trigger")


def table(header: list[str], rows: Iterable[list[str]]) -> str:
    head, *body = (f"| {' | '.join(cells)} |" for cells in [header, *rows])
    return "\n".join([head, "|---" * len(header) + "|", *body])


def paragraph(text: str) -> str:
    return textwrap.fill(text, WIDTH, break_on_hyphens=False, break_long_words=False)


def figure(number: float) -> str:
    """Two significant digits below 100, and three from there on."""
    if number >= 99.5:
        return f"{float(f'{number:.3g}'):,.0f}"
    return f"{number:#.2g}".rstrip(".") if number else "0"


def of_each(rows: list[Row], field: str, systems: Iterable[str], **where: object) -> str:
    return " / ".join(figure(median(rows, field, system=system, **where)) for system in systems)


def key_value(rows: list[Row]) -> str:
    def line(workload: str, clients: int) -> list[str]:
        where = {"workload": workload, "clients": clients}
        own, postgres = (values(rows, "ops_per_s", system=it, **where) for it in SQL_SYSTEMS)
        ratios = [one / other for one, other in zip(own, postgres, strict=True)]
        spread = f"({figure(min(ratios))} to {figure(max(ratios))})"
        return [
            workload,
            str(clients),
            of_each(rows, "ops_per_s", SYSTEMS, **where),
            f"{figure(speedup(rows, workload, clients))} {spread}",
            of_each(rows, "p99_ms", SYSTEMS, **where),
        ]

    header = ["workload", "clients", "operations/s", "ratio to PostgreSQL", "p99 ms"]
    return table(header, (line(it, n) for it in distinct(rows, "workload") for n in CLIENTS))


def watches(rows: list[Row]) -> str:
    counts = sorted(count for count in distinct(rows, "watchers") if count > 0)
    fields = ("sent_to_event_p99_ms", "share_of_unwatched")

    def line(clients: int, watchers: int) -> list[str]:
        cells = (
            of_each(rows, it, SYSTEMS[:2], clients=clients, watchers=watchers) for it in fields
        )
        return [str(clients), f"{watchers:,}", *cells]

    header = ["clients", "watchers", "p99 from put to event, ms", "puts/s, relative to no watchers"]
    return table(header, (line(clients, watchers) for clients in CLIENTS for watchers in counts))


def sql(rows: list[Row]) -> str:
    def line(workload: str) -> list[str]:
        cells = [workload]
        for clients in CLIENTS:
            rates = of_each(rows, "ops_per_s", SQL_SYSTEMS, workload=workload, clients=clients)
            cells += [rates, figure(speedup(rows, workload, clients))]
        return cells

    def processor_time(workload: str) -> list[str]:
        own, postgres = (
            median(rows, "server_cpu_us_per_op", system=it, workload=workload) for it in SQL_SYSTEMS
        )
        return [workload, f"{figure(own)} / {figure(postgres)}", figure(own / postgres)]

    header = ["workload", "1 client", "ratio", "64 clients", "ratio"]
    rates = table(header, (line(it) for it in distinct(rows, "workload") if it not in ROUTINES))
    header = ["workload", "the servers' processor time, µs", "ratio: less is better"]
    return f"{rates}\n\n{table(header, map(processor_time, ROUTINES))}"


def suite_ratio(rows: list[Row], suite: str) -> float:
    return median(rows, "geometric_mean", system="meridian", workload=suite)


def load_ratio(rows: list[Row]) -> float:
    own, postgres = (sum(values(rows, "p50_ms", system=it, workload="load")) for it in SQL_SYSTEMS)
    return float(own / postgres)


def queries(rows: list[Row]) -> str:
    def line(suite: str) -> list[str]:
        count = len(values(rows, "ratio", system="meridian", workload=suite))
        worst = median(rows, "worst_ratio", system="meridian", workload=suite)
        return [f"`{suite}`, {count} queries", figure(suite_ratio(rows, suite)), figure(worst)]

    loading = ["loading their tables and indexes", figure(load_ratio(rows)), "-"]
    return table(["suite", "ratio", "worst query"], [line("everyday"), line("reports"), loading])


def regions(rows: list[Row]) -> str:
    def mean_ms(workload: str, region: str) -> str:
        """Half of the keys are remote, so a median would jump between two values."""
        where = {"workload": workload, "region": region}
        rates = (median(rows, "ops_per_s", system=system, **where) for system in SYSTEMS)
        return " / ".join(figure(1000 / rate) for rate in rates)

    def median_ms(workload: str, region: str) -> str:
        return of_each(rows, "p50_ms", SQL_SYSTEMS, workload=workload, region=region)

    tables = []
    for command, (title, cell) in enumerate(
        [
            ("mean ms, Meridian / etcd / PostgreSQL", mean_ms),
            ("median ms, Meridian / PostgreSQL", median_ms),
        ]
    ):
        workloads = dict.fromkeys(values(rows, "workload", command=command))
        lines = ([it, cell(it, "a"), cell(it, "b")] for it in workloads)
        tables.append(table([title, "client in `a`", "client in `b`"], lines))
    return "\n\n".join(tables)


def overload(rows: list[Row]) -> str:
    columns = {
        # Not the goodput, which credits a short step with the backlog that later ones work off.
        "answers_per_s": "succeeded/s",
        "shed_per_s": "refused/s",
        "given_up_per_s": "given up/s",
        "errors_per_s": "failed/s",
        "p50_ms": "p50 ms",
        "p99_ms": "p99 ms",
    }
    loads = values(rows, "load")
    steps = [row for row in rows if "load" in row]
    shown = [(f"{load:g}", steps[loads.index(load)]) for load in (0.5, 1, 2, 10)]
    shown.append((f"{loads[-1]:g} again", steps[-1]))
    lines = ([name, *(figure(step[field]) for field in columns)] for name, step in shown)
    return table(["load, in peaks", *columns.values()], lines)


def recovery(rows: list[Row]) -> str:
    def line(text: str, field: str) -> list[str]:
        seconds = values(rows, field)[-1]
        return [text, "over 60" if seconds is None else figure(seconds)]

    log_mb, recent = values(rows, "log_mb")[-1], values(rows, "recent")[-1]
    lines = [
        line(f"all processes restart after SIGKILL, with {log_mb} MB of log: first read", "read_s"),
        line("the same: first write", "written_s"),
        line("the storage node restarts with an empty disk: first read", "rebuilt_s"),
        line(f"a range's owner is killed after {recent:,} commits: first write", "killed_s"),
        line("it returns and gets the range back: longest write", "moved_s"),
    ]
    return table(["event", "seconds"], lines)


def tls(rows: list[Row]) -> str:
    def line(workload: str) -> list[str]:
        ratios = (speedup(rows, workload, n, of="meridian-tls", over="meridian") for n in CLIENTS)
        return [workload, *map(figure, ratios)]

    return table(["workload", "1 client", "64 clients"], map(line, distinct(rows, "workload")))


def sql_statistics(rows: list[Row]) -> str:
    def line(text: str, field: str) -> list[str]:
        on, off = (values(rows, field, command=command) for command in (0, 1))
        ratios = [one / other for one, other in zip(on, off, strict=True)]
        return [text, *(f"{pick(ratios):.2f}" for pick in (statistics.median, min, max))]

    lines = [
        line("point reads per second", "ops_per_s"),
        line("the servers' processor time per read", "server_cpu_us_per_op"),
    ]
    runs = len(values(rows, "ops_per_s", command=0))
    return table(["on, relative to off", f"median of {runs} runs", "lowest", "highest"], lines)
