"""Compares the columns, keys and rows of `pg_catalog` and `information_schema`.

Rows about the library are counted, so that each further difference is a new gap. For those about
built-in objects, a gap only names the relation or column, because their number grows with every
function that Meridian gains. Meridian may have further built-in objects and further columns.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Iterator

from . import internals
from .gaps import Gap
from .names import Names, Record, Relation
from .wire import Servers, Session

OF_LIBRARY = re.compile(r"\blib(\b|_)")
SYSTEM = "('pg_catalog', 'information_schema')"
NAME = "CASE nspname WHEN 'pg_catalog' THEN '' ELSE nspname || '.' END || relname"
RELATIONS = f"pg_class c JOIN pg_namespace n ON n.oid = relnamespace AND nspname IN {SYSTEM}"


def declared(session: Session) -> dict[str, Relation]:
    """The relations and columns that a server lists. A domain counts as its base type."""
    relations: dict[str, Relation] = {}
    for name, column, type_name, not_null in session.rows(
        f"SELECT {NAME}, attname, coalesce(b.typname, t.typname), attnotnull FROM {RELATIONS}"
        " JOIN pg_attribute ON attrelid = c.oid JOIN pg_type t ON t.oid = atttypid"
        " LEFT JOIN pg_type b ON b.oid = t.typbasetype"
        " WHERE relkind IN ('r', 'v') AND attnum > 0 ORDER BY 1, attnum"
    ):
        # Only the views of `information_schema` may read its helpers.
        if not internals.RELATIONS.fullmatch(name) and "._pg_" not in name:
            relation = relations.setdefault(name, Relation(name))
            relation.types[column] = type_name
            relation.not_null += [column] * (not_null == "t")
    return relations


def add_keys(postgres: Session, relations: dict[str, Relation]) -> None:
    for name, numbers in postgres.rows(
        f"SELECT {NAME}, indkey FROM {RELATIONS} JOIN pg_index ON indrelid = c.oid"
        " WHERE indisunique ORDER BY indexrelid"
    ):
        columns = list(relations[name].types)
        relations[name].keys.append([columns[int(number) - 1] for number in numbers.split()])
    for name, column, target in postgres.rows(
        "SELECT fktable, fkcols[1], pktable FROM pg_get_catalog_foreign_keys()"
        " WHERE pkcols = '{oid}'"
    ):
        relations[name].references[column] = target


def read(session: Session, relation: Relation, columns: list[str]) -> list[Record]:
    items = (f'"{name}"' + "::oid" * relation.types[name].startswith("reg") for name in columns)
    answer = session.run(f"SELECT {', '.join(items)} FROM {relation.name}")
    return [dict(zip(columns, row, strict=True)) for row in answer.rows]


def _columns(expected: Relation, found: Relation, meridian: Session) -> Iterator[Gap]:
    if (answer := meridian.run(f"SELECT * FROM {expected.name} LIMIT 1")).sqlstate:
        yield Gap("relation: unreadable", expected.name, str(answer))
    for column, type_name in expected.types.items():
        subject = f"{expected.name}.{column}"
        if column not in found.types:
            yield Gap("column: missing", subject, type_name)
        elif found.types[column] != type_name:
            yield Gap("column: other type", subject, f"{found.types[column]} for {type_name}")
    shared = [column for column in found.types if column in expected.types]
    if shared != [column for column in expected.types if column in found.types]:
        yield Gap("relation: other order of columns", expected.name, " ".join(shared))


def _keys(relation: Relation, rows: list[Record], names: Names) -> Iterator[Gap]:
    """Checks Meridian's rows against the constraints that PostgreSQL declares."""
    for key in relation.keys:
        counts = Counter(tuple(row.get(column) for column in key) for row in rows)
        if repeated := [value for value, count in counts.items() if count > 1]:
            yield Gap("key: not unique", f"{relation.name}({','.join(key)})", str(repeated[:5]))
    for column in relation.types:
        subject = f"{relation.name}.{column}"
        if column in relation.not_null and any(row.get(column, "") is None for row in rows):
            yield Gap("key: NULL in a NOT NULL column", subject)
        dangling = {
            f"{catalog} {oid}"
            for row in rows
            if (catalog := names.catalog_of(relation, row, column))
            for oid in re.findall(r"\d+", row.get(column) or "")
            if not names.exists(catalog, oid)
        }
        if dangling:
            yield Gap("key: refers to no row", subject, str(sorted(dangling)[:8]))


def identifying(columns: list[str], rows: list[Record]) -> list[str]:
    """The fewest leading columns that tell the rows apart, for a relation without a key."""
    distinct = len({tuple(row.values()) for row in rows})
    # Three columns of `information_schema` name an object: its database, its schema and itself.
    for size in range(min(3 if "_catalog" in columns[0] else 1, len(columns)), len(columns)):
        if len({tuple(row[name] for name in columns[:size]) for row in rows}) == distinct:
            return columns[:size]
    return columns


def row_gaps(name: str, key: list[str], expected: list[Record], found: list[Record]) -> list[Gap]:
    def by_key(rows: list[Record]) -> dict[str, Record]:
        keyed = {" ".join(row[column] or "" for column in key): row for row in rows}
        return {text: row for text, row in keyed.items() if not internals.KEYS.search(text)}

    wanted, present = by_key(expected), by_key(found)
    differences: dict[tuple[str, str, bool], list[str]] = defaultdict(list)
    for text, row in wanted.items():
        is_ours = bool(OF_LIBRARY.search(text))
        if text not in present:
            differences["missing", name, is_ours].append(text)
            continue
        for column, value in row.items():
            if (other := present[text][column]) != value:
                evidence = f"{text}: {other!r} instead of {value!r}"
                differences["other values", f"{name}.{column}", is_ours].append(evidence)
    for text in present:
        if text not in wanted and OF_LIBRARY.search(text):
            differences["surplus", name, True].append(text)
    return [
        Gap(
            f"rows of {'the schema' if is_ours else 'built-in objects'}: {what}",
            subject,
            f"{len(rows)} rows" + "".join(f"\n    {row[:300]}" for row in sorted(rows)[:40]),
            len(rows) if is_ours else 1,
        )
        for (what, subject, is_ours), rows in differences.items()
    ]


def compare(servers: Servers) -> Iterator[Gap]:
    relations, listed = declared(servers.postgres), declared(servers.meridian)
    add_keys(servers.postgres, relations)
    shared: dict[str, list[str]] = {}
    for name, relation in relations.items():
        if name not in listed:
            yield Gap("relation: missing", name)
            continue
        yield from _columns(relation, listed[name], servers.meridian)
        if not internals.ROWS.fullmatch(name):
            shared[name] = [column for column in relation.types if column in listed[name].types]

    expected, found = (
        {name: read(session, relations[name], columns) for name, columns in shared.items()}
        for session in (servers.postgres, servers.meridian)
    )
    their_names, our_names = Names(relations, expected), Names(relations, found)
    for name, columns in shared.items():
        relation = relations[name]
        yield from _keys(relation, found[name], our_names)
        compared = [it for it in columns if not internals.VALUES.fullmatch(f"{name}.{it}")]
        theirs, ours = (
            [{column: names.value(relation, row, column) for column in compared} for row in rows]
            for names, rows in ((their_names, expected[name]), (our_names, found[name]))
        )
        yield from row_gaps(
            name, relation.natural_key or identifying(compared, theirs), theirs, ours
        )
