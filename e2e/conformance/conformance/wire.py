"""A client of PostgreSQL's protocol that hides no message."""

import socket
import struct
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import islice
from urllib.parse import parse_qs, urlsplit

DATABASE = "library"
VERSION_3 = 3 << 16
TIMEOUT_S = 60
# So many requests fit into a socket's buffer, so that sending never waits for unread answers.
PIPELINED = 50

Row = tuple[str | None, ...]


def text(value: str) -> bytes:
    return value.encode() + b"\0"


def message(kind: str, body: bytes = b"") -> bytes:
    return kind.encode() + struct.pack("!i", len(body) + 4) + body


def numbers(code: str, values: Sequence[int]) -> bytes:
    return struct.pack(f"!h{len(values)}{code}", len(values), *values)


def startup(version: int = VERSION_3, **parameters: str) -> bytes:
    pairs = {"user": "postgres", "database": DATABASE} | parameters
    body = b"".join(text(name) + text(value) for name, value in pairs.items())
    return message("", struct.pack("!i", version) + body + b"\0")


def query(sql: str) -> bytes:
    return message("Q", text(sql))


def parse(sql: str, name: str = "", types: Sequence[int] = ()) -> bytes:
    return message("P", text(name) + text(sql) + numbers("I", types))


def values(items: Sequence[bytes | None]) -> bytes:
    return struct.pack("!h", len(items)) + b"".join(
        struct.pack("!i", -1) if item is None else struct.pack("!i", len(item)) + item
        for item in items
    )


def bind(
    *parameters: bytes | None,
    statement: str = "",
    portal: str = "",
    formats: Sequence[int] = (),
    results: Sequence[int] = (),
) -> bytes:
    names = text(portal) + text(statement)
    return message("B", names + numbers("h", formats) + values(parameters) + numbers("h", results))


def describe(kind: str, name: str = "") -> bytes:
    return message("D", kind.encode() + text(name))


def close(kind: str, name: str = "") -> bytes:
    return message("C", kind.encode() + text(name))


def execute(portal: str = "", rows: int = 0) -> bytes:
    return message("E", text(portal) + struct.pack("!i", rows))


SYNC, FLUSH, TERMINATE = message("S"), message("H"), message("X")


@dataclass(frozen=True, slots=True)
class Column:
    name: str
    table: int
    number: int
    type: int
    size: int
    modifier: int
    format: int


def columns_of(body: bytes) -> list[Column]:
    """Reads a RowDescription."""
    columns, rest = [], body[2:]
    while rest:
        name, rest = rest.split(b"\0", 1)
        columns.append(Column(name.decode(errors="replace"), *struct.unpack("!IhIhih", rest[:18])))
        rest = rest[18:]
    return columns


def values_of(body: bytes) -> list[bytes | None]:
    """Reads a DataRow."""
    found: list[bytes | None] = []
    at = 2
    while at < len(body):
        (size,) = struct.unpack_from("!i", body, at)
        found.append(None if size < 0 else body[at + 4 : at + 4 + size])
        at += 4 + max(size, 0)
    return found


def fields_of(body: bytes) -> dict[str, str]:
    """Reads an ErrorResponse or a NoticeResponse."""
    return {chr(part[0]): part[1:].decode(errors="replace") for part in body.split(b"\0") if part}


@dataclass(slots=True)
class Answer:
    """What a server sends up to ReadyForQuery."""

    sqlstate: str = ""
    error: str = ""
    columns: list[Column] = field(default_factory=list)
    data: list[list[bytes | None]] = field(default_factory=list)

    @property
    def rows(self) -> list[Row]:
        return [
            tuple(None if item is None else item.decode(errors="backslashreplace") for item in row)
            for row in self.data
        ]

    def __str__(self) -> str:
        return f"{self.sqlstate} {self.error}" if self.sqlstate else str(self.rows)[:300]


class ServerError(Exception):
    """The check cannot go on with this server."""


class Connection:
    """A socket to a server, on which nothing has been sent yet."""

    def __init__(self, url: str) -> None:
        parts = urlsplit(url)
        options = {name: found[0] for name, found in parse_qs(parts.query).items()}
        if "host" in options:
            self._socket = socket.socket(socket.AF_UNIX)
            self._socket.connect(f"{options['host']}/.s.PGSQL.{options['port']}")
        else:
            self._socket = socket.create_connection((parts.hostname, parts.port or 5432))
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._socket.settimeout(TIMEOUT_S)
        self._input = self._socket.makefile("rb")

    def send(self, data: bytes) -> None:
        self._socket.sendall(data)

    def read(self, size: int) -> bytes:
        """Fewer bytes if the server has closed the connection."""
        try:
            return self._input.read(size)
        except ConnectionResetError:
            return b""

    def receive(self) -> tuple[str, bytes] | None:
        """The next message, unless the server has closed the connection."""
        head = self.read(5)
        if len(head) < 5:
            return None
        return chr(head[0]), self.read(int.from_bytes(head[1:], "big") - 4)

    def close(self) -> None:
        self._input.close()
        self._socket.close()


class Session(Connection):
    """A connection of a superuser to the library."""

    def __init__(self, url: str) -> None:
        super().__init__(url)
        self.url = url
        self.send(startup(TimeZone="UTC", search_path="public, ext, information_schema"))
        if (greeting := self._answer()).sqlstate:
            raise ServerError(f"{url}: {greeting}")

    def answers(self, requests: Sequence[bytes]) -> Iterator[Answer]:
        """Each request is a Query, or ends with a Sync."""
        remaining = iter(requests)
        while batch := list(islice(remaining, PIPELINED)):
            self.send(b"".join(batch))
            yield from [self._answer() for _ in batch]

    def run(self, sql: str) -> Answer:
        return next(self.answers([query(sql)]))

    def rows(self, sql: str) -> list[tuple[str, ...]]:
        """The rows of a statement that must succeed. NULL is an empty text."""
        if (answer := self.run(sql)).sqlstate:
            raise ServerError(f"{self.url}: {sql}: {answer}")
        return [tuple(item or "" for item in row) for row in answer.rows]

    def _answer(self) -> Answer:
        answer = Answer()
        while received := self.receive():
            match received:
                case "T", body:
                    answer.columns = columns_of(body)
                case "D", body:
                    answer.data.append(values_of(body))
                case "E", body:
                    fields = fields_of(body)
                    answer.sqlstate, answer.error = fields["C"], fields["M"]
                case "Z", _:
                    return answer
        raise ServerError(f"{self.url} has closed the connection: {answer}")


@dataclass(frozen=True, slots=True)
class Servers:
    postgres: Session
    meridian: Session
