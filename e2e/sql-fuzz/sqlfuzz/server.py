"""Connections, and the comparison of their answers."""

import uuid
from collections import Counter
from dataclasses import dataclass

from psycopg import pq

from .modes import Mode
from .tree import Statement

Row = tuple[str | None, ...]

# Violations of constraints, and a row that ON CONFLICT would change twice.
VIOLATIONS = {"23502", "23503", "23505", "23514", "21000"}


@dataclass(frozen=True, slots=True)
class Answer:
    sqlstate: str = ""
    message: str = ""
    tag: str = ""
    columns: tuple[tuple[str, int], ...] = ()
    """Names and types. In PostgreSQL, a type's modifier depends on what the planner folds."""
    rows: tuple[Row, ...] = ()

    def __str__(self) -> str:
        if self.sqlstate:
            return f"{self.sqlstate} {self.message}"
        return f"{self.tag} {list(self.columns)} {list(self.rows[:20])}"


def difference(statement: Statement, expected: Answer, found: Answer) -> str | None:
    """What differs between two answers."""
    if expected.sqlstate != found.sqlstate:
        if statement.may_violate_several and {expected.sqlstate, found.sqlstate} <= VIOLATIONS:
            return None
        return f"{found.sqlstate or 'success'} instead of {expected.sqlstate or 'success'}"
    if expected.columns != found.columns:
        return "other columns"
    if expected.rows != found.rows:
        if Counter(expected.rows) != Counter(found.rows):
            return "other rows"
        if statement.is_ordered:
            return "another order"
    return None if expected.tag == found.tag else "another tag"


class ServerError(Exception):
    """The fuzzer cannot go on with this server."""


def _text(value: bytes | None) -> str:
    return (value or b"").decode()


class Server:
    """A session that works in a schema of its own, and has a role of the same name."""

    def __init__(self, url: str) -> None:
        self._schema = f"fuzz_{uuid.uuid4().hex}"
        self._mode: Mode = {}
        self._connection = pq.PGconn.connect(url.encode())
        self._require_connection("connecting")
        self.require(
            f"SET search_path = {self._schema}; SET timezone = 'UTC'; SET jit = off;"
            "SET client_encoding = 'UTF8'; SET statement_timeout = '60s'"
        )
        self.require(f"CREATE ROLE {self._schema}")

    @property
    def status(self) -> pq.TransactionStatus:
        return pq.TransactionStatus(self._connection.transaction_status)

    def run(self, statement: Statement) -> Answer:
        text = str(statement.sql)
        if statement.parameters is None:
            result = self._connection.exec_(text.encode())
        else:
            values = [value.encode() for value in statement.parameters]
            result = self._connection.exec_params(text.encode(), values)
        if result.status == pq.ExecStatus.COPY_IN:
            self._connection.put_copy_data(statement.data.encode())
            self._connection.put_copy_end()
            while following := self._connection.get_result():
                result = following
        self._require_connection(text)
        if result.status == pq.ExecStatus.FATAL_ERROR:
            return Answer(
                sqlstate=_text(result.error_field(pq.DiagnosticField.SQLSTATE)) or "no SQLSTATE",
                message=_text(result.error_field(pq.DiagnosticField.MESSAGE_PRIMARY)),
            )
        fields = range(result.nfields)
        rows = ([result.get_value(row, i) for i in fields] for row in range(result.ntuples))
        return Answer(
            tag=_text(result.command_status),
            columns=tuple((_text(result.fname(i)), _type(result.ftype(i))) for i in fields),
            rows=tuple(tuple(None if v is None else v.decode() for v in row) for row in rows),
        )

    def require(self, sql: str) -> Answer:
        answer = self.run(Statement(sql))
        if answer.sqlstate:
            raise ServerError(f"{sql}: {answer}")
        return answer

    def reset(self) -> None:
        self._drop_schema()
        self.require(f"CREATE SCHEMA {self._schema}")

    def set_mode(self, mode: Mode) -> None:
        """Replaces the settings of the previous mode."""
        self.require("ROLLBACK")
        for name in self._mode:
            self.require(f"RESET {name}")
        self._mode = mode
        for name, value in mode.items():
            # SET would accept any name with a dot.
            self.require(f"SHOW {name}")
            self.require(f"SET {name} = {value}")

    def close(self) -> None:
        if self._connection.status == pq.ConnStatus.OK:
            self._drop_schema()
            self.require(f"DROP ROLE {self._schema}")
        self._connection.finish()

    def _drop_schema(self) -> None:
        self.require("ROLLBACK")
        self.require(f"DROP SCHEMA IF EXISTS {self._schema} CASCADE")

    def _require_connection(self, activity: str) -> None:
        if self._connection.status != pq.ConnStatus.OK:
            raise ServerError(f"{activity}: {_text(self._connection.error_message)}")


def _type(oid: int) -> int:
    """Only built-in types have the same identifier on all servers."""
    first_user_oid = 16384
    return min(oid, first_user_oid)
