"""Tests of the fuzzer itself. POSTGRES_URL names the server that plays both parts."""

import os
import unittest
from dataclasses import replace

from sqlfuzz.fuzzer import Fuzzer
from sqlfuzz.modes import MODES
from sqlfuzz.server import Answer, Server, ServerError, difference
from sqlfuzz.tree import Statement


class ForgetsOuterJoins(Server):
    def run(self, statement: Statement) -> Answer:
        return super().run(replace(statement, sql=str(statement.sql).replace("LEFT JOIN", "JOIN")))


class Comparison(unittest.TestCase):
    def test_every_part_of_an_answer_counts(self) -> None:
        answer = Answer(tag="SELECT 3", columns=(("a", 25),), rows=(("",), ("",), (None,)))
        for other in [
            replace(answer, rows=(("",), (None,), (None,))),
            replace(answer, columns=(("a", 1043),)),
            replace(answer, tag="SELECT 2"),
            Answer(sqlstate="XX000"),
        ]:
            self.assertIsNotNone(difference(Statement(""), answer, other))

    def test_order_counts_where_it_is_defined(self) -> None:
        answers = Answer(rows=(("1",), ("2",))), Answer(rows=(("2",), ("1",)))
        self.assertIsNone(difference(Statement(""), *answers))
        self.assertEqual(difference(Statement("", is_ordered=True), *answers), "another order")

    def test_only_violations_stand_for_each_other(self) -> None:
        write = Statement("", may_violate_several=True)
        self.assertIsNone(difference(write, Answer("23502"), Answer("23505")))
        self.assertIsNotNone(difference(write, Answer("23502"), Answer()))
        self.assertIsNotNone(difference(Statement(""), Answer("23502"), Answer("23505")))


class Scripts(unittest.TestCase):
    def connect(self, kind: type[Server] = Server) -> Server:
        server = kind(os.environ["POSTGRES_URL"])
        self.addCleanup(server.close)
        return server

    def test_results_do_not_depend_on_the_plan(self) -> None:
        other = self.connect()
        for method in ["seqscan", "hashjoin", "hashagg"]:
            other.require(f"SET enable_{method} = off")
        fuzzer = Fuzzer(self.connect(), other)
        for seed in range(3):
            self.assertIsNone(fuzzer.run(seed))
        self.assertLess(fuzzer.totals.errors.total(), fuzzer.totals.statements * 0.15)
        self.assertGreater(fuzzer.totals.with_rows, fuzzer.totals.statements * 0.3)

    def test_a_seed_has_only_the_settings_of_its_mode(self) -> None:
        other = self.connect()
        fuzzer = Fuzzer(self.connect(), other, [{"enable_sort": "off"}, {"work_mem": "77"}])
        self.assertIsNone(fuzzer.run(0))
        self.assertIsNone(fuzzer.run(1))
        shown = other.require("SELECT current_setting('enable_sort'), current_setting('work_mem')")
        self.assertEqual(shown.rows, (("on", "77kB"),))
        self.assertRaises(ServerError, other.set_mode, {"meridian.misspelt": "off"})
        self.assertEqual(len(MODES) % 2, 1)

    def test_a_fault_is_found_again_and_shrunk(self) -> None:
        fuzzer = Fuzzer(self.connect(), self.connect(ForgetsOuterJoins))
        finding, again = fuzzer.run(1), fuzzer.run(1)
        assert finding and again
        self.assertEqual(finding.script, again.script)
        small = fuzzer.shrink(finding)
        self.assertIn("LEFT JOIN", str(small))
        self.assertLess(len(str(small)), len(str(finding)) / 4)
