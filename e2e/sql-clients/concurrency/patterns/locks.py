"""Explicit locks on rows and tables, advisory locks, and the stronger isolation levels."""

from psycopg.errors import SerializationFailure

from .pattern import Client, pattern

DEADLOCK = "40P01"
LOCK_NOT_AVAILABLE = "55P03"

ACCOUNTS = """CREATE TABLE account (id int PRIMARY KEY, balance int NOT NULL);
    INSERT INTO account VALUES (0, 0), (1, 0)"""
ADD = "UPDATE account SET balance = balance + %s WHERE id = %s"
# Even clients pay from account 0 to account 1, and odd ones back.
TRANSFERS_ADD_UP = """(SELECT sum(balance) FROM account) = 0
    AND (SELECT balance FROM account WHERE id = 1) = (SELECT sum(result) FROM done)"""

ROOMS = """CREATE TABLE room (id int PRIMARY KEY, is_open bool DEFAULT true, guests int);
    CREATE TABLE stay (room int, guest int, PRIMARY KEY (room, guest));
    INSERT INTO room SELECT DISTINCT round FROM plan"""
NOT_OVERBOOKED = "(SELECT count(*) = count(DISTINCT room) AND count(*) > 0 FROM stay)"
NO_GUEST_AFTER_CLOSING = """NOT EXISTS (SELECT FROM room
    WHERE NOT is_open AND guests <> (SELECT count(*) FROM stay WHERE stay.room = id))"""


def transfer(db: Client) -> int:
    source = db.number % 2
    db.run(ADD, -db.step, source)
    db.think()
    db.run(ADD, db.step, 1 - source)
    return -db.step if source else db.step


def book_if_free(db: Client) -> None:
    if not db.value("SELECT EXISTS (SELECT FROM stay WHERE room = %s)", db.round):
        db.think()
        db.run("INSERT INTO stay VALUES (%s, %s)", db.round, db.number)


def enter_or_close(db: Client, shared: str, exclusive: str) -> None:
    """Client 0 closes the room and counts its guests. The others enter while it is open."""
    with db.atomic():
        db.run(shared if db.number else exclusive, db.round)
        if db.number == 0:
            guests = db.value("SELECT count(*) FROM stay WHERE room = %s", db.round)
            db.think()
            db.run("UPDATE room SET is_open = false, guests = %s WHERE id = %s", guests, db.round)
        elif db.value("SELECT is_open FROM room WHERE id = %s", db.round):
            db.think()
            db.run("INSERT INTO stay VALUES (%s, %s)", db.round, db.number)


@pattern(ACCOUNTS, TRANSFERS_ADD_UP)
def transfers_with_sorted_locks(db: Client) -> int:
    with db.atomic():
        db.run("SELECT FROM account WHERE id IN (0, 1) ORDER BY id FOR UPDATE")
        return transfer(db)


@pattern(ACCOUNTS, TRANSFERS_ADD_UP, errors=[DEADLOCK])
def transfers_in_both_orders(db: Client) -> int:
    with db.atomic():
        return transfer(db)


@pattern(
    ACCOUNTS,
    """(SELECT sum(balance) FROM account) = (SELECT sum(result) FROM done)
    AND NOT EXISTS (SELECT FROM done GROUP BY round HAVING sum(result) = 0)""",
    errors=[DEADLOCK],
)
def deadlock_of_advisory_and_row_lock(db: Client) -> int:
    if db.number > 1:
        db.meet()
        return 0
    locks = ["SELECT pg_advisory_xact_lock(1)", "SELECT FROM account WHERE id = 0 FOR UPDATE"]
    with db.atomic():
        db.run(locks[db.number])
        db.meet()
        db.run(locks[1 - db.number])
        return db.run(ADD, 1, 0)


@pattern(ACCOUNTS, "(SELECT bool_and(result = 0) FROM done)")
def report_beside_transfers(db: Client) -> int:
    with db.atomic():
        if db.number % 2:
            db.run(ADD, -1, 0)
            db.run(ADD, 1, 1)
            return int(db.value("SELECT sum(balance) FROM account"))
        db.run("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ ONLY")
        first = db.value("SELECT balance FROM account WHERE id = 0")
        db.think()
        return int(first + db.value("SELECT balance FROM account WHERE id = 1"))


@pattern(ROOMS, NO_GUEST_AFTER_CLOSING)
def for_share_beside_for_update(db: Client) -> None:
    room = "SELECT FROM room WHERE id = %s"
    enter_or_close(db, f"{room} FOR SHARE", f"{room} FOR UPDATE")


@pattern(ROOMS, NO_GUEST_AFTER_CLOSING)
def shared_beside_exclusive_advisory(db: Client) -> None:
    enter_or_close(
        db, "SELECT pg_advisory_xact_lock_shared(%s)", "SELECT pg_advisory_xact_lock(%s)"
    )


@pattern(ROOMS, NOT_OVERBOOKED, errors=[LOCK_NOT_AVAILABLE])
def book_with_nowait(db: Client) -> None:
    with db.atomic():
        db.run("SELECT FROM room WHERE id = %s FOR UPDATE NOWAIT", db.round)
        book_if_free(db)


@pattern(ROOMS, NOT_OVERBOOKED, errors=[LOCK_NOT_AVAILABLE])
def book_with_lock_timeout(db: Client) -> None:
    with db.atomic():
        db.run("SET LOCAL lock_timeout = '5ms'")
        db.run("SELECT FROM room WHERE id = %s FOR UPDATE", db.round)
        book_if_free(db)


@pattern(ROOMS, NOT_OVERBOOKED)
def book_under_a_table_lock(db: Client) -> None:
    with db.atomic():
        db.run("LOCK TABLE stay IN SHARE ROW EXCLUSIVE MODE")
        book_if_free(db)


@pattern(ROOMS, NOT_OVERBOOKED)
def book_under_an_advisory_lock(db: Client) -> None:
    with db.atomic():
        db.run("SELECT pg_advisory_xact_lock(hashtext('room'), %s)", db.round)
        book_if_free(db)


@pattern(ROOMS, NOT_OVERBOOKED)
def book_under_a_session_lock(db: Client) -> None:
    db.run("SELECT pg_advisory_lock(%s)", db.round)
    try:
        book_if_free(db)
    finally:
        db.run("SELECT pg_advisory_unlock_all()")


@pattern(ROOMS, NOT_OVERBOOKED)
def book_serializably(db: Client) -> None:
    while True:
        try:
            with db.atomic():
                db.run("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE")
                return book_if_free(db)
        except SerializationFailure:
            continue
