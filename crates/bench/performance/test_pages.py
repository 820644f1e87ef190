"""Renders the real pages in memory, from made-up rows with the fields that kv-bench prints."""

import itertools
import tempfile
import unittest
from dataclasses import replace
from pathlib import Path
from xml.etree import ElementTree

from . import pages, plot, tables
from .parts import PARTS
from .results import ReportError, Result, Setup, load, save

ROOT = Path(__file__).resolve().parents[3]
PAGE = ROOT / "docs/performance.md"
SETUP = Setup("Meridian 1, PostgreSQL 2 and etcd 3", "machine with 2 cores", "digest")
RATES = {"meridian": 500, "meridian-tls": 400, "etcd": 100, "postgres": 1000}
# The median is 1, the mean is not.
ROUNDS = (1, 4, 0.5)


def throughput(workloads, command=0, regions=(None,)):
    cases = itertools.product(workloads.split(), (1, 64), regions, ROUNDS, RATES)
    return [
        {"system": system, "workload": workload, "clients": clients, "region": region}
        | {"ops_per_s": RATES[system] * (factor if system == "meridian" else 1)}
        | {"p50_ms": 1.0, "p99_ms": 2.0, "errors": 0, "command": command}
        | {"server_cpu_us_per_op": 1e6 / RATES[system]}
        for workload, clients, region, factor, system in cases
    ]


def throughput_of(part, regions=(None,)):
    """Has the workloads that the part's commands name, so that the page gets its real length."""
    lists = (command.split("--workload ")[1].split()[0] for command in PARTS[part].commands)
    each = (throughput(names.replace(",", " "), at, regions) for at, names in enumerate(lists))
    return list(itertools.chain.from_iterable(each))


def results():
    suites = ("everyday", "reports")
    step = dict.fromkeys(("shed_per_s", "given_up_per_s", "errors_per_s", "p50_ms", "p99_ms"), 0)
    loads = (0.5, 1, 2, 5, 10, 5, 2, 1, 0.5)
    rows = {
        "key-value": throughput("get scan put txn"),
        "watches": [
            {"system": system, "clients": clients, "watchers": watchers}
            | {"sent_to_event_p99_ms": 3.0 if watchers else None, "share_of_unwatched": 0.9}
            for system, clients, watchers in itertools.product(RATES, (1, 64), (0, 1000))
        ],
        "sql": throughput_of("sql"),
        "queries": [
            {"system": "meridian", "workload": "load", "p50_ms": 900},
            {"system": "postgres", "workload": "load", "p50_ms": 200},
            *({"system": "meridian", "workload": it, "ratio": 2} for it in suites),
            *(
                {"system": "meridian", "workload": it, "geometric_mean": 2, "worst_ratio": 3}
                for it in suites
            ),
        ],
        "regions": throughput_of("regions", "ab"),
        "overload": [step | {"load": it, "answers_per_s": at} for at, it in enumerate(loads)],
        "recovery": [
            {"log_mb": 64, "read_s": 0.3, "written_s": 0.8, "rebuilt_s": None},
            {"recent": 1000, "killed_s": 1.0, "moved_s": 0.1},
        ],
        "tls": throughput("get put"),
        "statistics": [
            {"command": 0, "ops_per_s": 90, "server_cpu_us_per_op": 11},
            {"command": 1, "ops_per_s": 100, "server_cpu_us_per_op": 10},
        ],
    }
    return {
        name: Result(SETUP, part.commands, rows[name], seconds=60, ended_at=0, steal=0.05)
        for name, part in PARTS.items()
    }


class Pages(unittest.TestCase):
    def test_tables_have_the_figures_of_the_rows(self):
        files = pages.render(ROOT, results())
        for line in (
            "| get | 64 | 500 / 100 / 1,000 | 0.50 (0.25 to 2.0) | 2.0 / 2.0 / 2.0 |",
            "| tpcc | 500 / 1,000 | 0.50 | 500 / 1,000 | 0.50 |",
            "| row-trigger | 2,000 / 1,000 | 2.0 |",
            "| tpcb-read-committed | 1.0 / 1.0 | 1.0 / 1.0 |",
            "| loading their tables and indexes | 4.5 | - |",
            "| put | 2.0 / 10 / 1.0 | 2.0 / 10 / 1.0 |",
            "| 0.5 again | 8.0 | 0 | 0 | 0 | 0 | 0 |",
            "| the storage node restarts with an empty disk: first read | over 60 |",
            "| put | 0.80 | 0.80 |",
            "| point reads per second | 0.90 | 0.90 | 0.90 |",
        ):
            self.assertIn(line, files[PAGE].splitlines())
        self.assertIn("| SQL: TPC-C | 0.50 | 0.50 |", files[ROOT / "README.md"])

    def test_the_page_is_short_and_has_every_command(self):
        page = pages.render(ROOT, results())[PAGE]
        self.assertLessEqual(len(page.split()), 2000)
        lines = page.replace("\\\n  ", "").splitlines()
        for part in PARTS.values():
            for command in part.commands:
                self.assertIn(command, lines)

    def test_a_table_of_faults_changes_alone_and_marks_what_is_missed(self):
        case = {"number": 0, "what": "it fails", "missed": [], "pauses": 1, "errors": 0}
        case |= {"layout": "nodes", "system": "meridian"}
        rows = [
            case | {"system": "etcd", "longest_pause_s": 2},
            case | {"longest_pause_s": 6, "missed": ["pause"]},
            case | {"layout": "regions", "failure": "it does not start"},
        ]
        result = Result(SETUP, ["kv-bench faults"], rows, seconds=60, ended_at=0, steal=0)
        [(page, text)] = pages.render_faults(ROOT, {"failures": result}).items()
        self.assertIn("| it fails | **6.0** (1) | 0 | 2.0 (1) | - | - | - |", text)
        others = "<!-- report: gray -->"
        self.assertEqual(text.split(others)[1], page.read_text().split(others)[1])

    def test_only_marked_regions_change(self):
        with tempfile.TemporaryDirectory() as directory:
            page = Path(directory) / "page.md"
            text = "before\n<!-- report: a -->\n{}<!-- end -->\nafter\n"
            page.write_text(text.format("old\n"))
            self.assertEqual(pages.fill(page, {"a": r"new \1"}), text.format("\nnew \\1\n\n"))
            with self.assertRaisesRegex(ReportError, "must mark"):
                pages.fill(page, {"a": "", "b": ""})

    def test_other_builds_and_commands_are_refused(self):
        rebuilt = replace(SETUP, server_sha256="another")
        for change in ({"setup": rebuilt}, {"commands": ["kv-bench watch"]}):
            mixed = results()
            mixed["watches"] = replace(mixed["watches"], ended_at=-1, **change)
            with self.assertRaisesRegex(ReportError, "--only watches$"):
                pages.render(ROOT, mixed)

    def test_errors_and_missing_systems_are_refused(self):
        rows = throughput("get")
        with self.assertRaisesRegex(ReportError, "etcd"):
            tables.key_value([row for row in rows if row["system"] != "etcd"])
        with self.assertRaisesRegex(ReportError, "operations failed"):
            tables.key_value([rows[0] | {"errors": 1}, *rows[1:]])

    def test_results_are_kept_part_by_part(self):
        with tempfile.TemporaryDirectory() as directory:
            kept = results()["sql"]
            save(Path(directory), "sql", kept)
            self.assertEqual(load(Path(directory), ["sql"]), {"sql": kept})
            with self.assertRaisesRegex(ReportError, "--only tls$"):
                load(Path(directory), ["sql", "tls"])

    def test_half_and_twice_are_equal_bars_on_opposite_sides(self):
        svg = ElementTree.fromstring(plot.draw("title", ["few", "many"], {"a < b": [0.5, 2]}))
        half, twice = ([float(bar.get(name)) for name in ("x", "width")] for bar in svg[-2:])
        self.assertGreater(half[1], 0)
        self.assertEqual([half[0] + half[1], half[1]], twice)
