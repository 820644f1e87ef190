"""The tables and views of a script. They are read from PostgreSQL, so no model has to predict
which statements fail or are rolled back."""

import re
from dataclasses import dataclass
from itertools import groupby

from .server import Server
from .tree import Sql

# The type that expressions have, by the name of a column's type in pg_type.
TYPES = {"int2": "int", "int4": "int", "int8": "bigint", "varchar": "text", "_int4": "int[]"}


@dataclass(frozen=True, slots=True)
class Value:
    """Something that an expression can refer to."""

    sql: Sql
    type: str


Scope = list[Value]


@dataclass(frozen=True, slots=True)
class Column:
    """Its name tells its role: `id` identifies the row, `u…` may be part of a unique key, `r…`
    refers to another table, `g…` is generated, and `c…` is none of these."""

    name: str
    type: str


@dataclass(frozen=True, slots=True)
class Relation:
    name: str
    columns: tuple[Column, ...]

    def scope(self, alias: str = "") -> Scope:
        prefix = f"{alias}." if alias else ""
        return [Value(prefix + column.name, column.type) for column in self.columns]

    def with_roles(self, initials: str) -> "Relation":
        return Relation(self.name, tuple(c for c in self.columns if c.name[0] in initials))


@dataclass(frozen=True, slots=True)
class Index:
    table: str
    keys: tuple[tuple[Value, str], ...]
    """Columns or expressions, and their directions."""
    predicate: str
    """Empty unless it is partial."""

    def of(self, alias: str) -> "Index":
        """The same with qualified names of columns."""

        def qualify(sql: Sql) -> str:
            return re.sub(r"\b(id|[cu]\d+)\b", rf"{alias}.\1", str(sql))

        keys = tuple((Value(qualify(key.sql), key.type), order) for key, order in self.keys)
        return Index(self.table, keys, qualify(self.predicate))


def read_indexes(postgres: Server) -> list[Index]:
    answer = postgres.require("""
        SELECT indexrelid::regclass::text, indrelid::regclass, pg_get_expr(indpred, indrelid),
            pg_get_indexdef(indexrelid, attnum, false), typname,
            (ARRAY['', ' DESC NULLS LAST', ' NULLS FIRST', ' DESC'])[indoption[attnum - 1] + 1]
        FROM pg_index JOIN pg_class c ON c.oid = indexrelid
            JOIN pg_attribute ON attrelid = indexrelid JOIN pg_type t ON t.oid = atttypid
        WHERE relnamespace = current_schema::regnamespace AND attnum <= indnkeyatts
            AND NOT (SELECT relispartition FROM pg_class WHERE oid = indrelid)
        ORDER BY 1, attnum""")
    rows = [[value or "" for value in row] for row in answer.rows]
    return [
        Index(
            table,
            tuple((Value(key, TYPES.get(type_, type_)), order) for *_, key, type_, order in group),
            predicate,
        )
        for (_, table, predicate), group in groupby(rows, key=lambda row: row[:3])
    ]


def read_relations(postgres: Server) -> list[Relation]:
    answer = postgres.require("""
        SELECT relname, attname, typname
        FROM pg_class c JOIN pg_attribute ON attrelid = c.oid JOIN pg_type t ON t.oid = atttypid
        WHERE relnamespace = current_schema::regnamespace AND relkind IN ('r', 'p', 'v')
            AND attnum > 0
        ORDER BY relname, attnum""")
    rows = [[value or "" for value in row] for row in answer.rows]
    return [
        Relation(name, tuple(Column(column, TYPES.get(type_, type_)) for _, column, type_ in group))
        for name, group in groupby(rows, key=lambda row: row[0])
    ]
