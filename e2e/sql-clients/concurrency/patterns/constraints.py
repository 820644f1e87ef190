"""Foreign keys and unique constraints beside concurrent changes."""

from contextlib import suppress

from psycopg.errors import UniqueViolation

from .pattern import Client, pattern

FOREIGN_KEY_VIOLATION = "23503"

NO_ORPHANS = "NOT EXISTS (SELECT team FROM member EXCEPT SELECT id FROM team)"
JOIN = "INSERT INTO member VALUES (%s, %s)"


def teams(options: str = "") -> str:
    return f"""CREATE TABLE team (id int PRIMARY KEY, motto text);
        CREATE TABLE member (id int PRIMARY KEY, team int REFERENCES team {options});
        INSERT INTO team SELECT DISTINCT round FROM plan"""


def join_or_dissolve(db: Client) -> None:
    with db.atomic():
        if db.number == 0:
            db.run("DELETE FROM team WHERE id = %s", db.round)
        else:
            db.run(JOIN, db.step, db.round)
        db.think()


@pattern(teams(), "(SELECT count(*) FROM member) = (SELECT count(*) FROM plan WHERE client > 0)")
def children_beside_parent_updates(db: Client) -> None:
    with db.atomic():
        if db.number == 0:
            db.run("UPDATE team SET motto = 'onward' WHERE id = %s", db.round)
        else:
            db.run(JOIN, db.step, db.round)
        # Neither waits for the other.
        db.meet()


@pattern(teams(), NO_ORPHANS, errors=[FOREIGN_KEY_VIOLATION])
def children_beside_parent_deletes(db: Client) -> None:
    join_or_dissolve(db)


@pattern(teams("ON DELETE CASCADE"), NO_ORPHANS, errors=[FOREIGN_KEY_VIOLATION])
def children_beside_cascades(db: Client) -> None:
    join_or_dissolve(db)


@pattern(teams("DEFERRABLE INITIALLY DEFERRED"), NO_ORPHANS, errors=[FOREIGN_KEY_VIOLATION])
def deferred_children_beside_deletes(db: Client) -> None:
    join_or_dissolve(db)


@pattern(
    teams("DEFERRABLE INITIALLY DEFERRED"),
    f"{NO_ORPHANS} AND (SELECT count(*) FROM member) = (SELECT count(*) FROM done)",
)
def child_before_its_parent(db: Client) -> None:
    with db.atomic():
        db.run(JOIN, db.step, -1 - db.round)
        db.run("INSERT INTO team VALUES (%s) ON CONFLICT DO NOTHING", -1 - db.round)


@pattern(
    """CREATE TABLE slide (id int PRIMARY KEY, place int UNIQUE DEFERRABLE INITIALLY DEFERRED);
    INSERT INTO slide SELECT n, n FROM generate_series(0, 2) n""",
    "(SELECT bool_and(place = mod(id + (SELECT count(*) FROM done), 3)) FROM slide)",
)
def reorder_under_a_deferred_key(db: Client) -> None:
    with db.atomic():
        for slide in range(3):
            db.run("UPDATE slide SET place = mod(place + 1, 3) WHERE id = %s", slide)


@pattern(
    """CREATE TABLE contact (id serial PRIMARY KEY, mail text, is_deleted bool DEFAULT false);
    CREATE UNIQUE INDEX ON contact (lower(mail)) WHERE NOT is_deleted""",
    """(SELECT count(*) = count(DISTINCT mail) AND count(*) = (SELECT sum(result) FROM done)
    FROM contact)""",
)
def import_with_savepoints(db: Client) -> int:
    imported = 0
    with db.atomic():
        for line in range(db.number, db.number + 3):
            with suppress(UniqueViolation), db.atomic():
                imported += db.run("INSERT INTO contact (mail) VALUES (%s)", f"{db.round}@{line}")
    return imported
