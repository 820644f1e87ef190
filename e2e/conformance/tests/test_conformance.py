"""The check must notice each kind of difference, and its list must not grow unnoticed."""

import unittest

from conformance import gaps
from conformance.catalogs import identifying, row_gaps
from conformance.names import Names, Record, Relation
from conformance.protocol import difference, seen


class TheList(unittest.TestCase):
    def test_is_read_as_it_was_written(self) -> None:
        listed = {
            ("operator", f"{symbol}(int4,int{n})"): n for symbol in "*#[" for n in range(1, 30)
        }
        self.assertEqual(gaps.read(gaps.write(listed)), listed)
        self.assertLessEqual(max(map(len, gaps.write(listed).splitlines())), 100)

    def test_shrinking_adds_nothing(self) -> None:
        listed = {("k", "closed"): 1, ("k", "fewer"): 3, ("k", "more"): 3}
        found = {("k", "new"): 1, ("k", "fewer"): 2, ("k", "more"): 4}
        self.assertEqual(gaps.beyond(found, listed), [("k", "more"), ("k", "new")])
        self.assertEqual(gaps.beyond(listed, found), [("k", "closed"), ("k", "fewer")])
        self.assertEqual(gaps.shrunk(listed, found), {("k", "fewer"): 2, ("k", "more"): 3})


class Catalogs(unittest.TestCase):
    def test_rows_are_matched_by_their_keys(self) -> None:
        expected: list[Record] = [{"k": f"lib {n}", "v": "1"} for n in "abc"]
        found: list[Record] = [{"k": k, "v": None} for k in ("lib a", "lib d", "built in")]
        self.assertEqual(identifying(["k", "v"], expected), ["k"])
        self.assertEqual(
            gaps.collect(row_gaps("t", ["k"], expected, found)),
            {
                ("rows of the schema: missing", "t"): 2,
                ("rows of the schema: other values", "t.v"): 1,
                ("rows of the schema: surplus", "t"): 1,
            },
        )

    def test_an_oid_becomes_the_key_of_its_row(self) -> None:
        schemas = Relation("pg_namespace", {"oid": "oid", "nspname": "name"}, keys=[["nspname"]])
        tables = Relation("pg_class", {"ns": "oid"}, references={"ns": "pg_namespace"})
        names = Names({"pg_namespace": schemas}, {"pg_namespace": [{"oid": "7", "nspname": "lib"}]})
        self.assertEqual(names.value(tables, {"ns": "7"}, "ns"), "<lib>")
        self.assertEqual(names.value(tables, {"ns": "8"}, "ns"), "unknown")


class Protocol(unittest.TestCase):
    def kind(self, expected: list[tuple[str, bytes]], found: list[tuple[str, bytes]]) -> str | None:
        gap = difference("", [seen(*it) for it in expected], [seen(*it) for it in found])
        return gap.kind if gap else None

    def test_the_framing_counts(self) -> None:
        kind = self.kind([("d", b"ab")], [("d", b"a"), ("d", b"b")])
        self.assertEqual(kind, "protocol: other messages")

    def test_errors_differ_by_their_fields(self) -> None:
        error = [("E", b"C22012\0Mzero\0Fint.c\0\0")]
        self.assertIsNone(self.kind(error, [("E", b"Mzero\0C22012\0\0")]))
        self.assertEqual(self.kind(error, [("E", b"C22012\0Mnil\0\0")]), "protocol: other wording")
        self.assertEqual(
            self.kind(error, [("E", b"C22003\0Mzero\0\0")]), "protocol: other messages"
        )
