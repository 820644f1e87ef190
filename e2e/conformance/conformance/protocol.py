"""Plays each scenario to both servers, and compares the messages that they send."""

import contextlib
from collections.abc import Iterator
from dataclasses import dataclass, replace
from itertools import zip_longest

from .gaps import Gap
from .scenarios import OPENINGS, SESSIONS, SETUP, Await, Step
from .wire import TERMINATE, Connection, Servers, columns_of, fields_of, query, startup

# The fields of an error that are written for people. Programs read the others.
PROSE = "MDHWqp"
# The place in the server's source code.
SOURCE = "FLR"
# Reported settings whose values name the server.
OF_SERVER = (b"server_version\0",)


@dataclass(frozen=True, slots=True)
class Seen:
    """A message, without what differs between any two servers."""

    facts: str
    prose: str = ""


def seen(kind: str, body: bytes) -> Seen:
    match kind:
        case "E" | "N":
            fields = sorted(fields_of(body).items())
            facts = [field for field in fields if field[0] not in PROSE + SOURCE]
            return Seen(f"{kind} {facts}", str([field for field in fields if field[0] in PROSE]))
        case "T":
            return Seen(f"T {[replace(it, table=min(it.table, 1)) for it in columns_of(body)]}")
        case "K":
            return Seen(f"K of {len(body)} bytes")
        case "A":
            return Seen(f"A {body[4:]!r}")
        case "S" if body.startswith(OF_SERVER):
            return Seen(f"S {body.partition(b'.')[0]!r}")
        case _:
            return Seen(f"{kind} {body!r}")


def _until(connection: Connection, last: str | None) -> Iterator[Seen]:
    while received := connection.receive():
        yield seen(*received)
        if received[0] == last:
            return


def play(url: str, steps: list[Step], is_logged_in: bool) -> list[Seen]:
    """What a server sends until it closes the connection."""
    transcript: list[Seen] = []
    with contextlib.closing(Connection(url)) as connection:
        if is_logged_in:
            connection.send(startup(TimeZone="UTC") + query(SETUP))
            for _ in range(2):
                list(_until(connection, "Z"))
        # A server may close the connection before the last message.
        with contextlib.suppress(BrokenPipeError, ConnectionResetError):
            for step in [*steps, TERMINATE]:
                if not isinstance(step, Await):
                    connection.send(step)
                elif step.kind is None:
                    transcript.append(Seen(repr(connection.read(1))))
                else:
                    transcript += _until(connection, step.kind)
        transcript += _until(connection, None)
    return _with_sorted_settings(transcript)


def _with_sorted_settings(transcript: list[Seen]) -> list[Seen]:
    """The order of adjacent ParameterStatus messages means nothing."""
    result: list[Seen] = []
    settings: list[Seen] = []
    for item in transcript:
        if item.facts.startswith("S "):
            settings.append(item)
        else:
            result += [*sorted(settings, key=lambda it: it.facts), item]
            settings = []
    return result + settings


def difference(name: str, expected: list[Seen], found: list[Seen]) -> Gap | None:
    end = Seen("the end")
    pairs = list(enumerate(zip_longest(expected, found, fillvalue=end), 1))
    for number, (theirs, ours) in pairs:
        if theirs.facts != ours.facts:
            evidence = f"message {number} is {ours}\n    instead of {theirs}"
            return Gap("protocol: other messages", name, evidence)
    for _, (theirs, ours) in pairs:
        if theirs.prose != ours.prose:
            return Gap("protocol: other wording", name, f"{ours.prose} instead of {theirs.prose}")
    return None


def compare(servers: Servers) -> Iterator[Gap]:
    for scenarios, is_logged_in in ((OPENINGS, False), (SESSIONS, True)):
        for name, steps in scenarios.items():
            expected = play(servers.postgres.url, steps, is_logged_in)
            if gap := difference(name, expected, play(servers.meridian.url, steps, is_logged_in)):
                yield gap
