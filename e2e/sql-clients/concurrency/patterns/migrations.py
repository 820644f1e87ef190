"""Changes of the schema: by several instances of a program at once, and beside its writers."""

from collections.abc import Sequence

from .pattern import Client, pattern

HISTORY = "CREATE TABLE history (version int); CREATE TABLE product (id int PRIMARY KEY)"
EACH_APPLIED_ONCE = """(SELECT count(*) = count(DISTINCT version) AND count(*) > 0
    AND count(*) + 1 = (SELECT count(*) FROM information_schema.columns
        WHERE table_schema = current_schema() AND table_name = 'product') FROM history)"""

EVENTS = "CREATE TABLE event (id int PRIMARY KEY, amount int, copy int)"
NO_EVENT_IS_LOST = "NOT EXISTS (SELECT step FROM done WHERE client > 0 EXCEPT SELECT id FROM event)"
INDEX_IS_COMPLETE = f"""{NO_EVENT_IS_LOST} AND NOT EXISTS (SELECT FROM done WHERE client > 0
    AND (SELECT count(*) FROM event WHERE amount = step) <> 1)"""


def migrate(db: Client) -> None:
    if not db.value("SELECT count(*) FROM history WHERE version = %s", db.round):
        db.run(f"ALTER TABLE product ADD COLUMN feature_{db.round} text")
        db.run("INSERT INTO history VALUES (%s)", db.round)


def write_event(db: Client) -> None:
    with db.atomic():
        db.run("INSERT INTO event (id, amount) VALUES (%s, %s)", db.step, db.step)
        db.think()


def change_beside_writers(db: Client, statements: Sequence[str]) -> None:
    if db.number:
        return write_event(db)
    with db.atomic():
        for statement in statements:
            db.run(statement)


@pattern(HISTORY, EACH_APPLIED_ONCE)
def flyway_polls_for_its_lock(db: Client) -> None:
    with db.atomic():
        while not db.value("SELECT pg_try_advisory_xact_lock(8000)"):
            db.think()
        migrate(db)


@pattern(HISTORY, EACH_APPLIED_ONCE)
def prisma_holds_a_session_lock(db: Client) -> None:
    db.run("SELECT pg_advisory_lock(8001)")
    try:
        migrate(db)
    finally:
        db.run("SELECT pg_advisory_unlock(8001)")


@pattern(HISTORY, EACH_APPLIED_ONCE)
def alembic_locks_its_version_table(db: Client) -> None:
    with db.atomic():
        db.run("LOCK TABLE history IN ACCESS EXCLUSIVE MODE")
        migrate(db)


@pattern(f"{HISTORY}; CREATE TABLE mutex AS SELECT false AS is_locked", EACH_APPLIED_ONCE)
def liquibase_sets_a_flag(db: Client) -> None:
    while not db.run("UPDATE mutex SET is_locked = true WHERE NOT is_locked"):
        db.think()
    try:
        with db.atomic():
            migrate(db)
    finally:
        db.run("UPDATE mutex SET is_locked = false")


# In PostgreSQL, the loser of the race can violate a unique index of the system catalogs.
@pattern("", "(SELECT bool_and(result = 1) FROM done)", errors=["23505", "42P07", "42710"])
def create_table_if_not_exists(db: Client) -> int:
    table = f"log_{db.round}"
    db.run(f"CREATE TABLE IF NOT EXISTS {table} (step int PRIMARY KEY)")
    db.run(f"INSERT INTO {table} VALUES (%s)", db.step)
    return int(db.value(f"SELECT count(*) FROM {table} WHERE step = %s", db.step))


@pattern(EVENTS, "(SELECT count(*) FROM done WHERE result = step) = (SELECT count(*) FROM plan)")
def temporary_tables(db: Client) -> int:
    with db.atomic():
        db.run("CREATE TEMPORARY TABLE staging (id int PRIMARY KEY) ON COMMIT DROP")
        db.run("INSERT INTO staging VALUES (%s)", db.step)
        db.think()
        db.run("INSERT INTO event (id) SELECT id FROM staging")
        return int(db.value("SELECT sum(id) FROM staging"))


@pattern(EVENTS, "(SELECT bool_and(result = step) FROM done)")
def each_client_builds_a_table(db: Client) -> int:
    table = f"model_{db.number}"
    with db.atomic():
        db.run(f"CREATE TABLE {table}_next AS SELECT {db.step} AS step")
        db.run(f"ALTER TABLE IF EXISTS {table} RENAME TO {table}_former")
        db.run(f"ALTER TABLE {table}_next RENAME TO {table}")
    db.run(f"DROP TABLE IF EXISTS {table}_former CASCADE")
    return int(db.value(f"SELECT step FROM {table}"))


@pattern(EVENTS, NO_EVENT_IS_LOST)
def add_a_column_beside_writers(db: Client) -> None:
    change_beside_writers(db, [f"ALTER TABLE event ADD flag_{db.round} bool NOT NULL DEFAULT true"])


@pattern(EVENTS, f"{NO_EVENT_IS_LOST} AND (SELECT bool_and(amount = id) FROM event)")
def change_a_type_beside_writers(db: Client) -> None:
    type_ = "int" if db.round % 2 else "numeric"
    change_beside_writers(db, [f"ALTER TABLE event ALTER amount TYPE {type_}"])


@pattern(
    EVENTS,
    f"""{NO_EVENT_IS_LOST} AND NOT EXISTS (SELECT FROM event WHERE copy IS NULL
    AND EXISTS (SELECT FROM done WHERE client = 0))""",
)
def backfill_beside_writers(db: Client) -> None:
    statements = [
        "ALTER TABLE event ALTER copy SET DEFAULT 0",
        "UPDATE event SET copy = amount",
        "ALTER TABLE event ALTER copy SET NOT NULL",
    ]
    change_beside_writers(db, statements)


@pattern(EVENTS, INDEX_IS_COMPLETE)
def create_index_beside_writers(db: Client) -> None:
    change_beside_writers(
        db, ["DROP INDEX IF EXISTS amounts", "CREATE INDEX amounts ON event (amount)"]
    )


@pattern(EVENTS, INDEX_IS_COMPLETE)
def create_index_concurrently(db: Client) -> None:
    if db.number:
        return write_event(db)
    db.run("DROP INDEX CONCURRENTLY IF EXISTS amounts")
    db.run("CREATE UNIQUE INDEX CONCURRENTLY amounts ON event (amount)")


@pattern(
    f"{EVENTS}; CREATE TABLE archive (id int)",
    """(SELECT count(*) FROM event) + (SELECT count(*) FROM archive)
    = (SELECT count(*) FROM done WHERE client > 0)""",
)
def archive_and_truncate(db: Client) -> None:
    statements = ["LOCK TABLE event", "INSERT INTO archive SELECT id FROM event", "TRUNCATE event"]
    change_beside_writers(db, statements)
