"""Evaluates the same expressions on both servers."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import product

from .samples import EXTREMES, SAMPLES, STAND_INS
from .wire import SYNC, Answer, Servers, bind, describe, execute, parse, query

# For each function, operator or cast.
MAX_CALLS = 9

# Writes a statement with these arguments.
Writer = Callable[[Sequence[str]], str]


def type_name(name: str) -> str:
    name = STAND_INS.get(name, name)
    return name if "." in name else f'"{name}"'


def literals(name: str, with_extremes: bool) -> list[str]:
    known = SAMPLES.get(STAND_INS.get(name, name), [])
    texts = [*known, *(EXTREMES.get(name, []) if with_extremes else [])]
    return ["'" + text.replace("'", "''") + f"'::{type_name(name)}" for text in texts]


def arguments(types: Sequence[str], with_extremes: bool) -> list[tuple[str, ...]]:
    """Combinations of samples, evenly spread from the first to the last of all."""
    combined = list(product(*(literals(name, with_extremes) for name in types)))
    if len(combined) <= MAX_CALLS:
        return combined
    return [combined[step * (len(combined) - 1) // (MAX_CALLS - 1)] for step in range(MAX_CALLS)]


@dataclass(frozen=True, slots=True)
class Call:
    """How to use a function, an operator or a cast."""

    types: Sequence[str]
    write: Writer
    is_repeatable: bool = True
    """Whether two servers should give the same result."""
    with_extremes: bool = False

    def refusal(self, servers: Servers) -> Answer | None:
        """Meridian's error, if it does not know the call. Nothing is executed."""
        nulls = [f"NULL::{type_name(name)}" for name in self.types]
        answer = next(servers.meridian.answers([parse(self.write(nulls)) + describe("S") + SYNC]))
        return answer if answer.sqlstate else None

    def difference(self, servers: Servers) -> str | None:
        """The first statement with another result, type of result or SQLSTATE."""
        if not self.is_repeatable:
            return None
        statements = [self.write(found) for found in arguments(self.types, self.with_extremes)]
        for sql, (expected, found) in zip(
            statements, both(servers, [query(sql) for sql in statements]), strict=True
        ):
            # PostgreSQL has no SQLSTATE of their own for some faults of arguments.
            is_any_error = expected.sqlstate == "XX000" and found.sqlstate not in ("", "42883")
            if outcome(expected) != outcome(found) and not is_any_error:
                return f"{sql}: {found} {types(found)} instead of {expected} {types(expected)}"
        return None


def both(servers: Servers, requests: Sequence[bytes]) -> Iterator[tuple[Answer, Answer]]:
    return zip(
        list(servers.postgres.answers(requests)),
        list(servers.meridian.answers(requests)),
        strict=True,
    )


def types(answer: Answer) -> list[int]:
    """The OIDs of the types of users and extensions differ between servers."""
    return [column.type if column.type < 10_000 else 0 for column in answer.columns]


def outcome(answer: Answer) -> object:
    return answer.sqlstate or (types(answer), answer.data)


def binary_difference(servers: Servers, name: str) -> str | None:
    """Whether Meridian writes the samples of a type as PostgreSQL does, and reads them back."""
    for literal in literals(name, with_extremes=True):
        written = parse(f"SELECT {literal}") + bind(results=[1]) + execute() + SYNC
        expected, found = next(both(servers, [written]))
        if outcome(expected) != outcome(found):
            return f"{literal} is sent as {found} instead of {expected}"
        if expected.data:
            value = bind(expected.data[0][0], formats=[1])
            read = parse(f"SELECT $1::{type_name(name)}") + value + execute() + SYNC
            expected, found = next(both(servers, [read]))
            if outcome(expected) != outcome(found):
                return f"{literal} is received as {found} instead of {expected}"
    return None
