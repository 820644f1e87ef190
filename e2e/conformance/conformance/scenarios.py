"""What clients send. Each scenario has a connection of its own, and ends with Terminate."""

import struct
from dataclasses import dataclass

from .wire import (
    FLUSH,
    SYNC,
    VERSION_3,
    bind,
    close,
    describe,
    execute,
    message,
    numbers,
    parse,
    query,
    startup,
    text,
    values,
)


@dataclass(frozen=True, slots=True)
class Await:
    """Reads up to a message of this kind before more is sent. `None` reads a single byte."""

    kind: str | None


Step = bytes | Await

SETUP = (
    "CREATE TEMP TABLE t (a int PRIMARY KEY, b varchar(5) CHECK (b <> 'no'));"
    "INSERT INTO t VALUES (1, 'one'), (2, NULL), (3, 'a,\"b')"
)
ALL = "SELECT a, b FROM t ORDER BY a"
READY = Await("Z")
DONE = message("c")
HEADER = b"PGCOPY\n\xff\r\n\0" + bytes(8)
TRAILER = b"\xff\xff"
INT4PL = 177


def int4(value: int) -> bytes:
    return struct.pack("!i", value)


def data(content: bytes) -> bytes:
    return message("d", content)


def queries(*statements: str) -> list[Step]:
    return [step for sql in statements for step in (query(sql), READY)]


def extended(sql: str, *parameters: bytes | None) -> bytes:
    return parse(sql) + bind(*parameters) + describe("P") + execute()


def described(*statements: str) -> list[Step]:
    return [parse(sql) + describe("S") + SYNC for sql in statements]


def opening(version: int = VERSION_3, **parameters: str) -> list[Step]:
    """Names a time zone, because PostgreSQL would report that of its machine."""
    return [startup(version, **({"TimeZone": "UTC"} | parameters)), READY]


def copy_in(options: str, *messages: bytes) -> list[Step]:
    return [query(f"COPY t FROM STDIN {options}"), Await("G"), *messages, READY, query(ALL)]


def function_call(oid: int, *arguments: bytes | None, form: int = 0) -> bytes:
    body = int4(oid) + numbers("h", [form]) + values(arguments) + struct.pack("!h", form)
    return message("F", body)


def raises(statement: str) -> str:
    return f"DO $$ BEGIN {statement}; END $$"


ROW = values([int4(7), b"x"])

OPENINGS: dict[str, list[Step]] = {
    "startup": opening(),
    "startup/settings": opening(
        application_name="é1", DateStyle="German", IntervalStyle="iso_8601"
    ),
    "startup/options": [
        *opening(options="-c work_mem=5MB --search-path=a\\ b"),
        query("SHOW work_mem"),
    ],
    "startup/encoding": [*opening(client_encoding="latin1"), query("SELECT chr(233)")],
    "startup/unknown-setting": opening(nothing="1"),
    "startup/invalid-setting": opening(DateStyle="never"),
    "startup/unknown-database": opening(database="nowhere"),
    "startup/no-user": opening(user=""),
    "startup/newer-minor-version": opening(VERSION_3 + 2),
    "startup/protocol-option": opening(VERSION_3, **{"_pq_.nothing": "1"}),
    "startup/newer-major-version": opening(4 << 16),
    "startup/ssl-refused": [message("", int4(80877103)), Await(None), *opening()],
    "startup/cancel-of-nobody": [message("", int4(80877102) + bytes(8))],
}

SESSIONS: dict[str, list[Step]] = {
    "simple/rows": queries(
        ALL, "SELECT FROM t", "SELECT a + 1, b::char(2), NULL FROM t WHERE false"
    ),
    "simple/empty": queries("", ";", " -- nothing", ";;SELECT 1;;"),
    "simple/several": queries("SELECT 1; INSERT INTO t VALUES (4); SELECT 1 / 0; SELECT 2", ALL),
    "simple/tags": queries(
        "INSERT INTO t VALUES (4) RETURNING a",
        "UPDATE t SET b = 'x'",
        "DELETE FROM t WHERE a > 2",
        "MERGE INTO t USING (SELECT 1 a) s ON s.a = t.a WHEN MATCHED THEN DELETE",
        "CREATE TEMP TABLE u AS TABLE t; CREATE TEMP TABLE v AS TABLE t WITH NO DATA",
        "SELECT 1 a INTO TEMP w; CREATE INDEX ON w (a); ALTER TABLE w ADD b int; TRUNCATE w",
        "ANALYZE w; DROP TABLE w; PREPARE p AS SELECT 1; EXECUTE p; DEALLOCATE p; DEALLOCATE ALL",
        "START TRANSACTION; LOCK t; SET CONSTRAINTS ALL DEFERRED; END",
        "RESET ALL; DISCARD PLANS; DISCARD SEQUENCES; CLOSE ALL; UNLISTEN *",
        "DISCARD ALL",
    ),
    "simple/block": queries(
        "BEGIN",
        "SAVEPOINT s",
        "SELECT 1 / 0",
        "SELECT 1",
        "",
        "ROLLBACK TO s",
        "RELEASE s",
        "COMMIT",
    ),
    "simple/failed-commit": queries("BEGIN", "SELECT 1 / 0", "COMMIT AND CHAIN", "ROLLBACK"),
    "simple/implicit-block": queries(
        "SELECT 1; SAVEPOINT s", "SELECT 1; VACUUM t", "SELECT 1; BEGIN"
    ),
    "simple/cursor": queries(
        f"BEGIN; DECLARE c SCROLL CURSOR FOR {ALL}", "FETCH 2 c; MOVE -1 c; FETCH ALL c; CLOSE c"
    ),
    "simple/binary-cursor": queries(f"BEGIN; DECLARE c BINARY CURSOR FOR {ALL}; FETCH 1 c"),
    "simple/invalid-encoding": [message("Q", b"SELECT '\xff'\0"), query("SELECT 1")],
    "settings/reported": queries(
        "SET application_name = 'x'",
        "SET application_name = 'x'",
        "SET TimeZone = 'Asia/Tokyo'; SET DateStyle = 'SQL, DMY'; SELECT 1",
        "SET default_transaction_read_only = on; SET standard_conforming_strings = on",
        "RESET ALL",
    ),
    "settings/undone": queries(
        "BEGIN; SET LOCAL IntervalStyle = sql_standard",
        "COMMIT",
        "BEGIN; SET TimeZone = 3",
        "ABORT",
    ),
    "settings/role": queries("SET SESSION AUTHORIZATION ann", "RESET SESSION AUTHORIZATION"),
    "settings/extended": [extended("SELECT set_config('application_name', 'y', false)"), SYNC],
    "error/syntax": queries("SELECT 'é', FROM FROM", "SELECT 'open", "SELECT (1"),
    "error/names": queries(
        "SELECT c FROM t", "TABLE nothing", "SELECT nothing(1)", "SELECT 1 + true"
    ),
    "error/literal": queries("SELECT 'x'::int", "INSERT INTO t VALUES ('x')"),
    "error/unique": queries("INSERT INTO lib.reader (name) VALUES ('ann')"),
    "error/not-null": queries(
        "INSERT INTO lib.stamp VALUES (NULL, 1)", "INSERT INTO lib.spare VALUES (NULL, 2)"
    ),
    "error/check": queries("UPDATE lib.book SET stands.shelf = 9 WHERE id = 2"),
    "error/foreign-key": queries("DELETE FROM lib.reader WHERE name = 'ann'"),
    "error/domain": queries("SELECT (-1)::lib.amount", "SELECT NULL::lib.code"),
    "error/too-long": queries("INSERT INTO t VALUES (9, 'too long')"),
    "error/raised": queries(
        raises(
            "RAISE 'x' USING ERRCODE = 'AB123', DETAIL = 'd', HINT = 'h', COLUMN = 'c',"
            " CONSTRAINT = 'n', DATATYPE = 'y', TABLE = 't', SCHEMA = 's'"
        )
    ),
    "error/inner-query": queries(raises("PERFORM nothing"), raises("EXECUTE 'SELECT 1 / 0'")),
    "error/timeout": queries("SET statement_timeout = 20", "SELECT pg_sleep(30)"),
    "error/terminated": queries("SELECT FROM pg_terminate_backend(pg_backend_pid()), pg_sleep(30)"),
    "error/idle-in-transaction": [
        *queries("SET idle_in_transaction_session_timeout = 20; BEGIN"),
        Await("E"),
    ],
    "notice/levels": queries(
        raises("RAISE INFO 'i'; RAISE NOTICE 'n'; RAISE WARNING 'w'; RAISE LOG 'l'")
    ),
    "notice/hidden": queries(
        "SET client_min_messages = error", raises("RAISE INFO 'i'; RAISE WARNING 'w'")
    ),
    "notice/statements": queries(
        "COMMIT", "BEGIN; BEGIN; END", "DROP TABLE IF EXISTS nothing", "SET LOCAL work_mem = 99"
    ),
    "notice/long-name": queries(f"SELECT 1 AS {'n' * 70}"),
    "notify/own": queries("LISTEN c", "NOTIFY c, 'x'", "SELECT 1"),
    "notify/at-commit": queries("LISTEN c", "BEGIN; NOTIFY c; NOTIFY c", "COMMIT", "SELECT 1"),
    "extended/rows": [extended("SELECT a, b FROM t WHERE a = $1", b"1"), SYNC],
    "extended/null": [extended("SELECT $1::text", None), SYNC],
    "extended/empty": [parse(""), describe("S"), bind(), describe("P"), execute(), SYNC],
    "extended/sync-alone": [SYNC, FLUSH, SYNC],
    "extended/flush": [parse(ALL), FLUSH, Await("1"), bind(), execute(), FLUSH, Await("C"), SYNC],
    "extended/describe": described(
        "INSERT INTO t VALUES ($1, $2)",
        "UPDATE t SET b = $1 WHERE a = ANY ($2) RETURNING *",
        "SELECT $1 || 'x', $2::numeric(4, 1) LIMIT $3",
        "SELECT $1",
        "BEGIN",
        "SHOW TimeZone",
        "EXPLAIN SELECT 1",
        "COPY t TO STDOUT",
        "CALL lib.note($1, NULL)",
    ),
    "extended/undetermined-type": described("SELECT $2::int"),
    "extended/given-types": [parse("SELECT $1, $2 + 1", types=[20, 0, 25]), describe("S"), SYNC],
    "extended/two-statements": described("SELECT 1; SELECT 2"),
    "extended/binary": [
        parse("SELECT $1::int, $2::text, $1"),
        bind(int4(5), b"x", formats=[1, 0], results=[1, 1, 0]),
        describe("P"),
        execute(),
        SYNC,
    ],
    "extended/too-few-parameters": [extended("SELECT $1::int"), SYNC],
    "extended/invalid-parameter": [extended("SELECT $1::int", b"x"), SYNC],
    "extended/zero-byte": [extended("SELECT $1::text", b"a\0"), SYNC],
    "extended/short-binary": [parse("SELECT $1::int"), bind(b"\0", formats=[1]), SYNC],
    "extended/long-binary": [parse("SELECT $1::int"), bind(bytes(5), formats=[1]), SYNC],
    "extended/too-many-formats": [parse("SELECT $1::int"), bind(b"1", formats=[0, 0]), SYNC],
    "extended/too-many-result-formats": [parse(ALL), bind(results=[0, 0, 0]), SYNC],
    "extended/unknown-format": [parse("SELECT $1::int"), bind(b"1", formats=[2]), SYNC],
    "extended/skips-to-sync": [
        extended("TABLE nothing"),
        extended(ALL),
        query(ALL),
        SYNC,
        query(ALL),
    ],
    "extended/one-transaction": [
        extended("INSERT INTO t VALUES (4)"),
        extended("INSERT INTO t VALUES ($1 / 0 + 1)", b"1"),
        SYNC,
        query(ALL),
    ],
    "extended/failed-block": [
        *queries("BEGIN; SELECT 1 / 0"),
        extended(ALL) + SYNC,
        extended("ROLLBACK") + SYNC,
    ],
    "extended/query-before-sync": [extended("INSERT INTO t VALUES (4)"), query(ALL), SYNC],
    "statement/named": [
        parse(ALL, "s") + SYNC,
        bind(statement="s") + execute() + close("S", "s") + close("S", "s") + SYNC,
        bind(statement="s") + SYNC,
    ],
    "statement/twice": [parse(ALL, "s"), parse(ALL, "s"), SYNC],
    "statement/unknown": [describe("S", "s"), SYNC, bind(), SYNC],
    "statement/unnamed-ends": [parse(ALL), SYNC, query("SELECT 1"), bind(), SYNC],
    "statement/of-sql": [
        *queries("PREPARE s (int) AS SELECT $1"),
        describe("S", "s") + bind(b"1", statement="s") + execute() + SYNC,
    ],
    "statement/in-sql": [parse(ALL, "s"), SYNC, *queries("EXECUTE s", "DEALLOCATE s")],
    "statement/changed-result": [
        parse("TABLE t", "s") + SYNC,
        query("ALTER TABLE t ADD c int"),
        bind(statement="s") + execute() + SYNC,
    ],
    "portal/suspended": [parse(ALL), bind(), *[execute(rows=2)] * 3, SYNC],
    "portal/exact-rows": [parse(ALL), bind(), execute(rows=3), execute(rows=3), SYNC],
    "portal/returning": [
        parse("UPDATE t SET b = 'x' RETURNING b"),
        bind(),
        *[execute(rows=2)] * 2,
        SYNC,
    ],
    "portal/write-twice": [extended("INSERT INTO t VALUES (4)"), execute(), SYNC],
    "portal/ends-at-sync": [parse(ALL), bind(portal="p"), SYNC, execute("p"), SYNC],
    "portal/in-block": [
        query("BEGIN"),
        parse(ALL) + bind(portal="p") + bind(portal="q") + SYNC,
        execute("p", 1) + execute("q", 2) + SYNC,
        query("FETCH 1 p"),
        execute("p") + close("P", "p") + close("P", "p") + describe("P", "p") + SYNC,
    ],
    "portal/twice": [parse(ALL), bind(portal="p"), bind(portal="p"), SYNC],
    "portal/of-cursor": [
        query(f"BEGIN; DECLARE c CURSOR FOR {ALL}"),
        describe("P", "c") + execute("c", 1) + close("P", "c") + SYNC,
    ],
    "portal/outlives-statement": [
        parse(ALL, "s"),
        bind(statement="s"),
        close("S", "s"),
        execute(),
        SYNC,
    ],
    "copy-out/text": queries("COPY t TO STDOUT", "COPY t (b) TO STDOUT (HEADER, NULL '-')"),
    "copy-out/csv": queries("COPY t TO STDOUT (FORMAT csv, HEADER, FORCE_QUOTE (a))"),
    "copy-out/binary": queries("COPY t TO STDOUT (FORMAT binary)"),
    "copy-out/no-rows": queries(
        *(
            f"COPY (SELECT 1 LIMIT 0) TO STDOUT (FORMAT {it})"
            for it in ("text", "csv, HEADER", "binary")
        )
    ),
    "copy-out/error": queries("COPY (SELECT 1 / (3 - a) FROM t) TO STDOUT"),
    "copy-out/extended": [extended("COPY t TO STDOUT"), SYNC],
    "copy-out/among-statements": queries("SELECT 1; COPY t TO STDOUT; SELECT 2"),
    "copy-in/text": copy_in("", data(b"4\tx\n5"), data(b""), data(b"\t\\N\n6\ty"), DONE),
    "copy-in/end-marker": copy_in("", data(b"4\tx\r\n\\.\r\nignored"), DONE),
    "copy-in/csv": copy_in("(FORMAT csv, HEADER match)", data(b'a,b\n4,"x\n'), data(b'y"\n'), DONE),
    "copy-in/binary": copy_in(
        "(FORMAT binary)", *(data(bytes([byte])) for byte in HEADER + ROW + TRAILER), DONE
    ),
    "copy-in/binary-without-trailer": copy_in("(FORMAT binary)", data(HEADER + ROW), DONE),
    "copy-in/binary-cut": copy_in("(FORMAT binary)", data(HEADER + ROW[:-1]), DONE),
    "copy-in/binary-signature": copy_in("(FORMAT binary)", data(bytes(19)), DONE),
    "copy-in/no-rows": copy_in("", DONE),
    "copy-in/failed": copy_in("", data(b"4\tx\n"), message("f", text("no more"))),
    "copy-in/invalid-value": copy_in("", data(b"x\tx\n"), data(b"5\tx\n"), DONE),
    "copy-in/too-many-values": copy_in("", data(b"4\tx\ty\n"), DONE),
    "copy-in/ignores-sync": copy_in("", data(b"4\tx\n"), SYNC, FLUSH, DONE),
    "copy-in/extended": [
        extended("COPY t FROM STDIN"),
        SYNC,
        Await("G"),
        data(b"4\tx\n"),
        DONE,
        SYNC,
    ],
    "copy-in/extended-failed": [
        extended("COPY t FROM STDIN") + SYNC,
        Await("G"),
        message("f", text("no")) + SYNC,
    ],
    "copy-in/among-statements": [query("COPY t FROM STDIN; SELECT 2"), Await("G"), DONE],
    "copy-in/outside": [data(b"x"), DONE, message("f", text("no")), query("SELECT 1")],
    "function-call/text": [function_call(INT4PL, b"1", b"2")],
    "function-call/binary": [function_call(INT4PL, int4(1), int4(2), form=1)],
    "function-call/unknown": [function_call(1), query("SELECT 1")],
    "invalid/kind": [message("?"), Await("E")],
    "invalid/describe": [describe("X"), SYNC],
    "invalid/close": [close("X"), SYNC],
    "invalid/short-bind": [message("B", b"\0\0"), SYNC],
    "invalid/long-query": [message("Q", b"SELECT 1\0x"), query("SELECT 1")],
}
