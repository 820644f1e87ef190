"""SIGKILL during a large statement leaves all of it or nothing, and loses no small write.

Each case has its own server. A first run is killed only after its answer, and tells how long the
statement takes and what it leaves. The next ones are killed at spread-out times, and the last one
as soon as its effect is visible, which for a layer is during the fold.
"""

import argparse
import hashlib
import random
import shutil
import sys
import tempfile
import time
import traceback
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from threading import Event

import psycopg
from psycopg.rows import TupleRow

from server import Server, Session, until

TIMED_KILLS = 3
# Cases spend much of their time waiting for a restart or a background job.
SERVERS = 5
# The rows up to this id belong to a small writer, and the others to the large statement.
SMALL_ROWS = 10_000
LARGE = f"id > {SMALL_ROWS}"
# Either write leaves the row -n.
INSERT = "INSERT INTO {table} VALUES (-{n}, '{n}')"
MOVE = "UPDATE {table} SET id = -id, v = reverse(v) WHERE id = {n}"

CREATE = "CREATE TABLE t (id int PRIMARY KEY, v text)"
INDEX = "CREATE INDEX by_v ON t (v)"
UNIQUE = "CREATE UNIQUE INDEX by_v ON t (v)"
COPY = "COPY t FROM STDIN"
PLAIN = f"{CREATE}; {COPY}"
INDEXED = f"{CREATE}; {INDEX}; {COPY}"

EXISTS = "SELECT 1 FROM pg_class WHERE relname = 't'"
INDEXES = """SELECT indexrelid::regclass::text, indisvalid FROM pg_index
    WHERE indrelid = to_regclass('t') ORDER BY 1"""
FIRST_ROW = f"SELECT v FROM t WHERE id = {SMALL_ROWS + 1}"
CHECKSUM = "SELECT count(*), sum(hashtext(v || id::text)) FROM t"


@dataclass(frozen=True)
class Case:
    setup: str
    statements: str
    # A cheap query whose result the statements change.
    probe: str
    # What a small writer does to the same table.
    write: str | None = MOVE


CASES = {
    "index": Case(PLAIN, INDEX, INDEXES),
    "unique": Case(PLAIN, UNIQUE, INDEXES),
    "index-in-block": Case(PLAIN, f"BEGIN; {INDEX}; COMMIT", INDEXES),
    "unique-in-block": Case(PLAIN, f"BEGIN; {UNIQUE}; COMMIT", INDEXES),
    "primary-key": Case(
        f"CREATE TABLE t (id int, v text); {INDEX}; {COPY}",
        "ALTER TABLE t ADD PRIMARY KEY (id)",
        INDEXES,
        INSERT,
    ),
    "update": Case(INDEXED, f"UPDATE t SET v = v || '+' WHERE {LARGE}", FIRST_ROW),
    "delete": Case(INDEXED, f"DELETE FROM t WHERE {LARGE} AND id % 4 > 0", FIRST_ROW),
    # The rows go straight to their places, beneath an undo layer.
    "copy-existing": Case(f"{CREATE}; {INDEX}", COPY, FIRST_ROW, INSERT),
    # The rows go into a layer, and the entries straight into their index.
    "update-and-index": Case(
        PLAIN, f"BEGIN; UPDATE t SET v = v || '+' WHERE {LARGE}; {INDEX}; COMMIT", INDEXES, None
    ),
    # After a savepoint, COPY is no bulk load.
    "buffered-new": Case("", f"BEGIN; SAVEPOINT s; {INDEXED}; COMMIT", EXISTS, None),
    "copy-new": Case("", f"BEGIN; {INDEXED}; COMMIT", EXISTS, None),
    "copy-truncated": Case(
        f"{CREATE}; {INDEX}; INSERT INTO t VALUES ({SMALL_ROWS + 1}, 'old')",
        f"BEGIN; TRUNCATE t; {COPY}; COMMIT",
        FIRST_ROW,
        None,
    ),
}


def rows(session: Session, query: str) -> list[TupleRow]:
    return session.execute(query).fetchall()


def state(session: Session) -> list[TupleRow]:
    """What large statements change, and small writers do not."""
    if not rows(session, EXISTS):
        return []
    return rows(session, f"{CHECKSUM} WHERE {LARGE}") + rows(session, INDEXES)


def checked_state(session: Session) -> list[TupleRow]:
    """Also compares the table with its indexes, so nobody may write meanwhile."""
    if not rows(session, EXISTS):
        return []
    with session.transaction():
        session.execute("SET LOCAL meridian.optimizer = off")
        assert "by_v" not in str(rows(session, f"EXPLAIN {CHECKSUM}"))
        whole = rows(session, CHECKSUM)
    indexes = rows(session, INDEXES)
    for index, condition in ("by_v", "v >= ''"), ("t_pkey", f"id >= -{SMALL_ROWS}"):
        if (index, True) in indexes:
            query = f"{CHECKSUM} WHERE {condition}"
            with session.transaction():
                session.execute("SET LOCAL enable_seqscan = off")
                plan, found = rows(session, f"EXPLAIN {query}"), rows(session, query)
            assert index in str(plan), plan
            assert found == whole, f"{index} has {found}, but its table {whole}"
    return state(session)


class Trial:
    def __init__(self, name: str, server: Server, data: str) -> None:
        self.name, self.server, self.data = name, server, data
        self.is_killed = Event()

    def execute(self, session: Session, statements: str) -> bool:
        """Returns whether all were acknowledged. Only the kill may prevent that."""
        try:
            for statement in statements.split("; "):
                if statement == COPY:
                    with session.cursor().copy(statement) as copy:
                        copy.write(self.data)
                else:
                    session.execute(statement)
        except psycopg.OperationalError as error:
            if error.sqlstate or not self.is_killed.is_set():
                raise
            return False
        return True

    def write(self, session: Session, table: str, statement: str) -> int:
        """Writes until the kill, and returns the number of acknowledged writes."""
        count = 0
        with closing(session):
            while count < SMALL_ROWS and not self.is_killed.wait(0.02):
                with suppress(psycopg.errors.SerializationFailure):
                    count += self.execute(session, statement.format(table=table, n=count + 1))
        return count

    def prepare(self, setup: str) -> list[TupleRow]:
        with self.server.connect() as session:
            session.execute("DROP TABLE IF EXISTS t, other")
            session.execute("CREATE TABLE other (id int PRIMARY KEY, v text)")
            self.execute(session, f"BEGIN; {setup}; COMMIT")
            return state(session)

    @contextmanager
    def then_killed(self, write: str | None) -> Iterator[ThreadPoolExecutor]:
        """Runs small writers beside the block. Then kills, restarts, and looks for their rows."""
        with ThreadPoolExecutor() as pool:
            try:
                writers = {
                    table: pool.submit(self.write, self.server.connect(), table, statement)
                    for table, statement in (("other", INSERT), ("t", write))
                    if statement
                }
                yield pool
            finally:
                self.is_killed.set()
                self.server.kill()
        self.is_killed.clear()
        self.server.start()
        with self.server.connect() as session:
            for table, writer in writers.items():
                told = writer.result()
                found = [n for (n,) in rows(session, f"SELECT -id FROM {table} WHERE id < 0")]
                # The outcome of one further write is unknown.
                known = sorted(n for n in found if n != told + 1)
                assert known == list(range(1, told + 1)), f"{told} writes left {found} in {table}"

    def settled_state(self) -> list[TupleRow]:
        """The state once the server has finished what the kill interrupted."""
        with self.server.connect() as session:
            first = checked_state(session)
            if first:
                until("the build ends", lambda: all(valid for _, valid in rows(session, INDEXES)))
                # A strong lock waits for the whole fold, or does it.
                self.execute(session, "BEGIN; LOCK t; INSERT INTO t VALUES (0, '0'); COMMIT")
            last = checked_state(session)
        assert first[:1] == last[:1], f"{first} became {last}"
        return last

    def kill_statement(self, case: Case) -> None:
        before = self.prepare(case.setup)
        with closing(self.server.connect()) as session, self.then_killed(case.write):
            began = time.monotonic()
            self.execute(session, case.statements)
            duration = time.monotonic() - began
            seen, after = rows(session, case.probe), state(session)
        assert before != after == self.settled_state(), "an acknowledged statement is lost"
        delays = [duration * (n + random.random()) / TIMED_KILLS for n in range(TIMED_KILLS)]
        for delay in [*delays, None]:
            self.prepare(case.setup)
            with closing(self.server.connect()) as session, self.then_killed(case.write) as pool:
                told = pool.submit(self.execute, session, case.statements)
                if delay is None:
                    with self.server.connect() as reader:
                        while not told.done() and rows(reader, case.probe) != seen:
                            time.sleep(0.01)
                else:
                    wait([told], delay)
            found = self.settled_state()
            when = "once visible" if delay is None else f"at {delay:.2f} of {duration:.2f} s"
            allowed = [after] if told.result() or delay is None else [before, after]
            assert found in allowed, f"killed {when}: {found} is not in {allowed}"
            left = "all" if found == after else "nothing"
            print(f"{self.name}, killed {when}: {left}, answered: {told.result()}", flush=True)
            if found == before and case.probe == INDEXES:
                self.repeat_with_other_rows(case)
            elif found == before and case.statements == COPY:
                # A validation passes the undo layer of the killed load. The same rows roll it back.
                with self.server.connect() as session:
                    session.execute("ALTER TABLE t ADD CHECK (v <> '')")
                    self.execute(session, COPY)
                    assert checked_state(session) == after, "a repeated load differs"

    def repeat_with_other_rows(self, case: Case) -> None:
        """The entries that a killed build has left must not become part of the next index."""
        with self.server.connect() as session:
            session.execute(f"DELETE FROM t WHERE {LARGE} AND id % 100 = 0")
            self.execute(session, case.statements)
            checked_state(session)

    def kill_purge(self) -> None:
        """Kills only once, because a server first collects garbage a minute after its start."""
        self.prepare(INDEXED)
        # One commit purges a whole table, so it takes many to be interrupted.
        with self.server.connect() as session:
            for _ in range(200):
                self.execute(session, "CREATE TABLE dropped AS SELECT 1 n; DROP TABLE dropped")
        before = self.prepare(INDEXED)
        job = "SELECT done FROM meridian.jobs WHERE job = 'garbage'"
        with self.then_killed(MOVE), self.server.connect() as session:
            until("the purge begins", lambda: rows(session, f"{job} AND done > 0"), 0.01)
        with self.server.connect() as session:
            assert checked_state(session) == before
            until("the purge ends", lambda: rows(session, f"{job} AND runs > 0"))
            assert not rows(session, "SELECT 1 FROM pg_class WHERE relname = 'dropped'")
            assert not rows(session, f"{job} AND last_error IS NOT NULL")
            print(f"purge: {rows(session, job)[0][0] or 0} tables after the restart", flush=True)
        assert self.settled_state() == before


def passes(name: str, program: Path, port: int, data: str) -> bool:
    directory = Path(tempfile.mkdtemp(prefix=f"kills-{name}-"))
    server = Server(program, directory, port)
    trial = Trial(name, server, data)
    try:
        server.start()
        if name == "purge":
            trial.kill_purge()
        else:
            trial.kill_statement(CASES[name])
    except (AssertionError, psycopg.Error):
        print(f"FAILED: {name}; see {directory}\n{traceback.format_exc()}", file=sys.stderr)
        return False
    finally:
        server.kill()
    shutil.rmtree(directory)
    return True


def main() -> None:
    names = ["purge", *CASES]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("meridian", type=Path)
    parser.add_argument("cases", nargs="*", default=names, help=", ".join(names))
    # Both the table and its index exceed the 8 MiB from which storage ingests files.
    parser.add_argument("--rows", type=int, default=70_000)
    # Below the ephemeral ports, which a client could take while its server is down.
    parser.add_argument("--port", type=int, default=21_000, help="the first; each case takes two")
    args = parser.parse_args()
    if unknown := set(args.cases) - set(names):
        parser.error(f"there is no case {unknown.pop()}: choose from {', '.join(names)}")
    ids = range(1, SMALL_ROWS + args.rows + 1)
    data = "".join(f"{n}\t{hashlib.sha512(str(n).encode()).hexdigest()}\n" for n in ids)
    with ThreadPoolExecutor(SERVERS) as pool:
        results = [
            pool.submit(passes, name, args.meridian.resolve(), args.port + 2 * n, data)
            for n, name in enumerate(args.cases)
        ]
    sys.exit(not all(result.result() for result in results))


if __name__ == "__main__":
    main()
