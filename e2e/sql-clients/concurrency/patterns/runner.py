"""Runs one pattern and checks its invariant."""

import threading
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field

import psycopg

from .pattern import Client, Connection, Pattern

# Far more than any step needs. It turns a wait without an end into an error.
PATIENCE_S = 60


@dataclass
class Outcome:
    """What the clients of a pattern have seen."""

    done: list[tuple[int, int, int, int | None]] = field(default_factory=list)
    effects: list[int] = field(default_factory=list)
    errors: list[psycopg.Error] = field(default_factory=list)
    holds: bool = False

    def codes(self) -> Counter[str]:
        return Counter(error.sqlstate or "connection" for error in self.errors)


def connect(url: str, schema: str) -> Connection:
    options = f"-c search_path={schema} -c statement_timeout={PATIENCE_S}s"
    return psycopg.connect(url, autocommit=True, options=options)


def run(pattern: Pattern, urls: Sequence[str], clients: int, rounds: int) -> Outcome:
    """Works in a schema with the name of the pattern. The clients use the URLs in turn."""
    outcome = Outcome()
    with connect(urls[0], pattern.name) as admin:
        admin.execute(f"DROP SCHEMA IF EXISTS {pattern.name} CASCADE")
        admin.execute(
            f"""CREATE SCHEMA {pattern.name};
            CREATE VIEW plan AS SELECT client, round, round * {clients} + client + 1 AS step
                FROM generate_series(0, {clients - 1}) client,
                    generate_series(0, {rounds - 1}) round;
            {pattern.schema}"""
        )
        with ExitStack() as stack:
            connections = [
                stack.enter_context(connect(urls[number % len(urls)], pattern.name))
                for number in range(clients)
            ]
            take_steps(pattern, connections, rounds, outcome)
        outcome.holds = check(admin, pattern.invariant, outcome)
    return outcome


def take_steps(
    pattern: Pattern, connections: Sequence[Connection], rounds: int, outcome: Outcome
) -> None:
    barrier = threading.Barrier(len(connections), timeout=2 * PATIENCE_S)

    def take(client: Client) -> None:
        client.meet()
        try:
            result = pattern.step(client)
        except psycopg.Error as error:
            outcome.errors.append(error)
        else:
            outcome.done.append((client.number, client.round, client.step, result))

    with ThreadPoolExecutor(len(connections)) as pool:
        for round_ in range(rounds):
            first = round_ * len(connections) + 1
            clients = [
                Client(connection, number, round_, first + number, outcome.effects, barrier)
                for number, connection in enumerate(connections)
            ]
            list(pool.map(take, clients))


def check(admin: Connection, invariant: str, outcome: Outcome) -> bool:
    columns = [[step[place] for step in outcome.done] for place in range(4)]
    query = f"""
        WITH done (client, round, step, result) AS
            (SELECT * FROM unnest(%s::int[], %s::int[], %s::int[], %s::int[])),
        effect (value) AS (SELECT * FROM unnest(%s::int[]))
        SELECT {invariant}"""
    return admin.execute(query, [*columns, outcome.effects]).fetchone() == (True,)
