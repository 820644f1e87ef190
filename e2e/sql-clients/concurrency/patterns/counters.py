"""Additions to one row, which Meridian performs at the row's owner."""

from .pattern import Client, pattern

CHECK_VIOLATION = "23514"

TALLY = """CREATE TABLE tally (id int PRIMARY KEY, hits int, total numeric(12, 2),
        stock int CHECK (stock >= 0));
    INSERT INTO tally VALUES (1, 0, 0, 3);
    CREATE TABLE claim (round int, client int, PRIMARY KEY (round, client))"""
HIT = "UPDATE tally SET hits = hits + 1 WHERE id = 1"


def forbid_replays(db: Client) -> None:
    """Meridian replays no transaction whose commit token the client has asked for."""
    if db.value("SELECT version() ILIKE '%meridian%'"):
        db.run("SHOW meridian.commit_token")


@pattern(TALLY, "(SELECT hits FROM tally) = (SELECT sum(step) FROM plan)")
def add_integers(db: Client) -> None:
    with db.atomic():
        forbid_replays(db)
        db.run("UPDATE tally SET hits = hits + %s WHERE id = 1", db.step)
        db.think()


@pattern(TALLY, "(SELECT total FROM tally) = (SELECT -0.25 * count(*) FROM plan)")
def subtract_decimals(db: Client) -> None:
    with db.atomic():
        forbid_replays(db)
        db.run("UPDATE tally SET total = total - 0.25 WHERE id = %s", 1)
        db.think()


@pattern(
    TALLY,
    "(SELECT stock >= 0 AND stock = 3 - (SELECT count(*) FROM done) FROM tally)",
    errors=[CHECK_VIOLATION],
)
def subtract_down_to_a_bound(db: Client) -> None:
    with db.atomic():
        db.run("UPDATE tally SET stock = stock - 1 WHERE id = 1")
        db.think()


@pattern(TALLY, "(SELECT count(DISTINCT result) = count(*) AND max(result) = count(*) FROM done)")
def add_and_read_the_sum(db: Client) -> int:
    with db.atomic():
        db.run(HIT)
        db.think()
        return int(db.value("SELECT hits FROM tally WHERE id = 1"))


@pattern(TALLY, "NOT EXISTS (SELECT FROM claim GROUP BY round, client / 2 HAVING count(*) > 1)")
def add_and_read_another_row(db: Client) -> None:
    """The counter is a mutex: of each pair of clients, only one makes its claim."""
    with db.atomic():
        db.run(HIT)
        rival = "SELECT true FROM claim WHERE round = %s AND client = %s"
        if not db.value(rival, db.round, db.number ^ 1):
            db.think()
            db.run("INSERT INTO claim VALUES (%s, %s)", db.round, db.number)
