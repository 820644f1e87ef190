"""What a pattern is, and what its clients can do."""

import threading
import time
from collections.abc import Callable, Collection
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Any

import psycopg
from psycopg.rows import TupleRow

Connection = psycopg.Connection[TupleRow]


@dataclass
class Client:
    """One client in one round. Outside of `atomic`, each statement commits by itself."""

    connection: Connection
    number: int
    round: int
    # No other step of the pattern has it. The first is 1.
    step: int
    # What the clients have done outside of the database, where no rollback reaches.
    effects: list[int]
    barrier: threading.Barrier

    def run(self, text: str, *parameters: object) -> int:
        """Returns the number of affected rows."""
        return self.connection.execute(text, parameters or None).rowcount

    def column(self, text: str, *parameters: object) -> list[Any]:
        return [row[0] for row in self.connection.execute(text, parameters or None)]

    def value(self, text: str, *parameters: object) -> Any:
        """The first value of the result, or None if it is empty."""
        return next(iter(self.column(text, *parameters)), None)

    def atomic(self) -> AbstractContextManager[psycopg.Transaction]:
        """A transaction block, or a savepoint within one."""
        return self.connection.transaction()

    def think(self) -> None:
        """Leaves time for the other clients to interfere."""
        time.sleep(0.01)

    def meet(self) -> None:
        """Waits until all clients are here."""
        self.barrier.wait()


Step = Callable[[Client], int | None]


@dataclass(frozen=True)
class Pattern:
    """In each round, all clients take the step at once.

    The invariant is a condition in SQL. Besides the tables of the schema, it can read:

    - `done (client, round, step, result)`: the steps without an error, and what they returned;
    - `effect (value)`: the effects of all steps.

    The schema can read `plan (client, round, step)`: all steps that will be tried.
    """

    name: str
    step: Step
    schema: str
    invariant: str
    # The codes of the errors that PostgreSQL may give too.
    errors: Collection[str]
    # A wrong program, which shows that the clients overlap and that violations are found.
    breaks_in_read_committed: bool


PATTERNS: list[Pattern] = []


def pattern(
    schema: str,
    invariant: str,
    errors: Collection[str] = (),
    breaks_in_read_committed: bool = False,
) -> Callable[[Step], Step]:
    """Registers a function as the step of a pattern."""

    def register(step: Step) -> Step:
        PATTERNS.append(
            Pattern(step.__name__, step, schema, invariant, errors, breaks_in_read_committed)
        )
        return step

    return register
