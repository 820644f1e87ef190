"""What is measured. The sizes and times are small, so that `PARTS` ends soon on two slow cores."""

from collections.abc import Callable
from dataclasses import dataclass

from . import faults, tables
from .results import Row


@dataclass(frozen=True)
class Part:
    """One marked region of a page."""

    name: str
    commands: list[str]
    render: Callable[[list[Row]], str]
    # If not 0, the commands run so often, at the same time and in short turns.
    paired_runs: int = 0


def kv_bench(*arguments: str) -> str:
    return " ".join(["kv-bench", *arguments, "--json"])


DELAYS = "--regions 3 --delay a-b=30ms,a-w=10ms,b-w=25ms"
POINT_READS = (
    "sql --systems meridian --workload point-read --keys 1000 --scale 1 --clients 64"
    " --seconds 6 --warm-up 1"
)

ALL = [
    Part(
        "key-value",
        [
            # Many clients come first, because they warm the caches.
            kv_bench(
                "compare --workload get,scan,put,txn --keys 10000 --clients 64,1",
                "--repeat 5 --seconds 0.4 --warm-up 0.2",
            )
        ],
        tables.key_value,
    ),
    Part(
        "watches",
        [kv_bench("watch --keys 100 --watchers 0,1,1000 --rounds 5 --seconds 0.7 --warm-up 0.2")],
        tables.watches,
    ),
    Part(
        "sql",
        [
            kv_bench(
                "sql --workload point-read,point-read-text,join,range,aggregate,"
                "read-beside-writer,point-update,insert,tpcb",
                "--keys 100000 --scale 10 --clients 64,1 --rounds 3 --seconds 1 --warm-up 0.5",
            ),
            # With many clients, a transaction would take as long as one of those rounds.
            kv_bench(
                "sql --workload tpcc,tpcc-read-committed --keys 100 --rows 100000 --scale 10",
                "--clients 64,1 --seconds 4 --warm-up 2",
            ),
            kv_bench(
                "sql --workload",
                ",".join(tables.ROUTINES),
                "--keys 100 --clients 1 --seconds 2 --warm-up 0.5",
            ),
        ],
        tables.sql,
    ),
    Part(
        "queries",
        [kv_bench("sql --workload everyday,reports --keys 100 --rows 100000")],
        tables.queries,
    ),
    Part(
        "regions",
        [
            # Puts come first, because commits wait longer for some seconds after a remote read.
            kv_bench(
                "compare --workload put,get --keys 1000 --clients 1 --seconds 2 --warm-up 1", DELAYS
            ),
            kv_bench(
                "sql --workload point-read,point-update,tpcb,tpcb-read-committed,"
                "five-inserts,five-inserts-read-committed",
                "--keys 1000 --clients 1 --seconds 2 --warm-up 1",
                DELAYS,
            ),
        ],
        tables.regions,
    ),
    Part("overload", [kv_bench("overload --keys 10000 --seconds 2")], tables.overload),
    Part(
        "recovery",
        [kv_bench("scale --part recovery,takeover --log-mb 64 --recent 100000")],
        tables.recovery,
    ),
    Part(
        "tls",
        [
            kv_bench(
                "compare --systems meridian,meridian-tls --workload get,put --keys 10000",
                "--clients 64,1 --rounds 6 --seconds 0.3 --warm-up 0.1",
            )
        ],
        tables.tls,
    ),
    Part(
        "statistics",
        [
            kv_bench(POINT_READS),
            kv_bench(
                POINT_READS,
                "--set cluster.sql.pg_stat_statements.track=none",
                "--set cluster.sql.track_counts=off",
                "--set cluster.sql.track_activities=off",
            ),
        ],
        tables.sql_statistics,
        paired_runs=4,
    ),
]
# Those of docs/performance.md.
PARTS = {part.name: part for part in ALL}
# Those of docs/availability.md.
FAULT_PARTS = {
    name: Part(name, [kv_bench("faults --part", name)], render)
    for name, render in faults.TABLES.items()
}
