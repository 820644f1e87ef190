"""SQL as a tree that knows how it can become smaller without losing its defined result."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace


@dataclass(frozen=True, slots=True)
class Node:
    parts: tuple[Sql, ...]
    type: str | None = None
    """If it is an expression for which any other of this type can stand."""
    is_optional: bool = False

    def __str__(self) -> str:
        return "".join(map(str, self.parts))


Sql = Node | str


@dataclass(frozen=True, slots=True)
class Statement:
    sql: Sql
    is_ordered: bool = False
    """Whether the order of its rows is defined."""
    may_violate_several: bool = False
    """Whether it is undefined which of several bad rows causes the error."""
    parameters: tuple[str, ...] | None = None
    """With these, it is sent by the extended protocol."""
    data: str = ""
    """The input of COPY."""

    @property
    def is_query(self) -> bool:
        text = str(self.sql)
        return text.startswith(("SELECT", "TABLE", "WITH", "(")) and " RETURNING " not in text

    def __str__(self) -> str:
        bound = "" if self.parameters is None else f" -- parameters: {list(self.parameters)}"
        data = self.data and f"\n{self.data}\\."
        return f"{self.sql};{bound}{data}"


def sequence(*parts: Sql) -> Node:
    return Node(parts)


def optional(*parts: Sql) -> Node:
    return Node(parts, is_optional=True)


def typed(type_: str, *parts: Sql) -> Node:
    return Node(parts, type_)


def commas(items: Iterable[Sql]) -> Node:
    first, *rest = items
    return sequence(first, *(sequence(", ", item) for item in rest))


def some_of(items: Iterable[Sql]) -> Node:
    """A list of which only the first item is needed."""
    first, *rest = items
    return sequence(first, *(optional(", ", item) for item in rest))


def descendants(node: Node) -> Iterator[Node]:
    for part in node.parts:
        if isinstance(part, Node):
            yield part
            yield from descendants(part)


def reductions(sql: Sql) -> Iterator[Sql]:
    """Trees with one part less, the outer parts first."""
    if isinstance(sql, str):
        return
    if sql.is_optional:
        yield ""
    if sql.type:
        yield "true" if sql.type == "bool" else f"NULL::{sql.type}"
        yield from (inner for inner in descendants(sql) if inner.type == sql.type)
    for index, part in enumerate(sql.parts):
        for smaller in reductions(part):
            yield replace(sql, parts=(*sql.parts[:index], smaller, *sql.parts[index + 1 :]))
