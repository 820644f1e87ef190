"""Creating and changing rows through the usual methods of ORMs."""

from contextlib import suppress

from psycopg.errors import UniqueViolation

from .pattern import Client, pattern

LABELS = "CREATE TABLE label (id serial PRIMARY KEY, code int NOT NULL UNIQUE, uses int DEFAULT 1)"
FIND_LABEL = "SELECT id FROM label WHERE code = %s"
NEW_LABEL = "INSERT INTO label (code) VALUES (%s) RETURNING id"
USE_LABEL = """INSERT INTO label (code) VALUES (%s)
    ON CONFLICT (code) DO UPDATE SET uses = label.uses + 1 RETURNING uses"""
# With one snapshot, the row of a concurrent insert stays invisible: the result is NULL.
ALL_GOT_THE_LABEL = """NOT EXISTS (SELECT round, result FROM done WHERE result IS NOT NULL
    EXCEPT SELECT code, id FROM label) AND (NOT EXISTS (SELECT FROM done WHERE result IS NULL)
    OR current_setting('transaction_isolation') <> 'read committed')"""
USES_ARE_COUNTED = "(SELECT sum(uses) FROM label) = (SELECT count(*) FROM done)"
USES_ARE_NUMBERED = f"""{USES_ARE_COUNTED}
    AND NOT EXISTS (SELECT FROM done GROUP BY round, result HAVING count(*) > 1)"""

POSTS = """
    CREATE TABLE post (id int PRIMARY KEY, score int NOT NULL, version int NOT NULL);
    CREATE TABLE reply (id int PRIMARY KEY, post int NOT NULL REFERENCES post, position int);
    INSERT INTO post VALUES (1, 0, 0)"""
SCORE_IS_COUNTED = "(SELECT score FROM post) = (SELECT count(*) FROM done)"
REPLIES_ARE_NUMBERED = """(SELECT count(DISTINCT position) = max(position)
    AND count(*) = max(position) AND count(*) = (SELECT count(*) FROM done) FROM reply)"""
ONE_WINNER_PER_ROUND = "NOT EXISTS (SELECT FROM done GROUP BY round HAVING sum(result) <> 1)"


@pattern(POSTS, SCORE_IS_COUNTED, breaks_in_read_committed=True)
def save_without_a_lock(db: Client) -> None:
    with db.atomic():
        score = db.value("SELECT score FROM post WHERE id = 1")
        db.meet()
        db.run("UPDATE post SET score = %s WHERE id = 1", score + 1)


@pattern(LABELS, ALL_GOT_THE_LABEL)
def django_get_or_create(db: Client) -> int | None:
    found: int | None = db.value(FIND_LABEL, db.round)
    if found is None:
        try:
            with db.atomic():
                found = db.value(NEW_LABEL, db.round)
                db.think()
        except UniqueViolation:
            found = db.value(FIND_LABEL, db.round)
    return found


@pattern(LABELS, USES_ARE_COUNTED)
def django_update_or_create(db: Client) -> None:
    lock = "SELECT uses FROM label WHERE code = %s LIMIT 21 FOR UPDATE"
    with db.atomic():
        uses = db.value(lock, db.round)
        if uses is None:
            try:
                with db.atomic():
                    db.run(NEW_LABEL, db.round)
                    return
            except UniqueViolation:
                uses = db.value(lock, db.round)
                if uses is None:
                    raise
        db.run("UPDATE label SET uses = %s WHERE code = %s", uses + 1, db.round)


@pattern(f"{POSTS}; INSERT INTO reply SELECT step, 1 FROM plan", SCORE_IS_COUNTED)
def django_select_for_update_related(db: Client) -> None:
    with db.atomic():
        score = db.value(
            """SELECT post.score FROM reply INNER JOIN post ON reply.post = post.id
            WHERE reply.id = %s FOR UPDATE OF post""",
            db.step,
        )
        db.think()
        db.run("UPDATE post SET score = %s WHERE id = 1", score + 1)


@pattern(
    """CREATE TABLE stock (item int PRIMARY KEY, units int CHECK (units >= 0));
    INSERT INTO stock SELECT DISTINCT round, 2 FROM plan""",
    """NOT EXISTS (SELECT FROM stock
        WHERE units <> 2 - (SELECT sum(result) FROM done WHERE round = item))""",
)
def django_f_expression(db: Client) -> int:
    with db.atomic():
        sold = db.run("UPDATE stock SET units = units - 1 WHERE item = %s AND units > 0", db.round)
        db.think()
    return sold


@pattern(POSTS, SCORE_IS_COUNTED)
def rails_with_lock(db: Client) -> None:
    with db.atomic():
        # The transaction has a snapshot before it waits.
        db.run("SELECT * FROM post WHERE id = 1 LIMIT 1")
        score = db.value("SELECT score FROM post WHERE id = %s LIMIT %s FOR UPDATE", 1, 1)
        db.think()
        db.run("UPDATE post SET score = %s WHERE id = 1", score + 1)


@pattern(POSTS, f"{SCORE_IS_COUNTED} AND (SELECT score FROM post) = (SELECT count(*) FROM reply)")
def rails_counter_cache(db: Client) -> None:
    with db.atomic():
        db.run("INSERT INTO reply VALUES (%s, 1) RETURNING id", db.step)
        db.think()
        db.run("UPDATE post SET score = COALESCE(score, 0) + 1 WHERE id = 1")


@pattern(POSTS, SCORE_IS_COUNTED)
def rails_lock_version(db: Client) -> None:
    save = "UPDATE post SET score = %s, version = %s WHERE id = 1 AND version = %s"
    is_saved = False
    while not is_saved:
        score, version = db.value("SELECT ARRAY[score, version] FROM post WHERE id = 1")
        with db.atomic():
            is_saved = db.run(save, score + 1, version + 1, version) == 1


@pattern(LABELS, ALL_GOT_THE_LABEL)
def rails_create_or_find_by(db: Client) -> int | None:
    with db.atomic():
        with suppress(UniqueViolation), db.atomic():
            db.run(NEW_LABEL, db.round)
        found: int | None = db.value(FIND_LABEL, db.round)
        db.think()
    return found


@pattern(POSTS, REPLIES_ARE_NUMBERED)
def append_to_a_list(db: Client) -> None:
    with db.atomic():
        db.run("SELECT FROM post WHERE id = 1 FOR NO KEY UPDATE")
        last = db.value("SELECT coalesce(max(position), 0) FROM reply WHERE post = 1")
        db.think()
        db.run("INSERT INTO reply VALUES (%s, 1, %s)", db.step, last + 1)


@pattern(POSTS, REPLIES_ARE_NUMBERED)
def counter_as_a_mutex(db: Client) -> None:
    with db.atomic():
        db.run("UPDATE post SET version = version + 1 WHERE id = 1")
        db.run("INSERT INTO reply SELECT %s, 1, count(*) + 1 FROM reply", db.step)
        db.think()


@pattern(POSTS, "(SELECT count(*) = 2 AND count(DISTINCT position) = 1 FROM reply)")
def replace_all_children(db: Client) -> None:
    with db.atomic():
        db.run("UPDATE post SET version = %s WHERE id = 1", db.step)
        db.run("DELETE FROM reply WHERE post = 1")
        db.think()
        for reply in (2 * db.step, 2 * db.step + 1):
            db.run("INSERT INTO reply VALUES (%s, 1, %s)", reply, db.step)


@pattern(f"{POSTS}; {LABELS}", f"{REPLIES_ARE_NUMBERED} AND {SCORE_IS_COUNTED}")
def numbers_without_gaps(db: Client) -> None:
    with db.atomic():
        db.run("INSERT INTO reply VALUES (%s, 1, %s)", db.step, db.value(USE_LABEL, 1))
        db.run("UPDATE post SET score = (SELECT count(*) FROM reply) WHERE id = 1")


@pattern(
    LABELS, f"{USES_ARE_NUMBERED} AND (SELECT count(*) FROM done) = (SELECT count(*) FROM plan)"
)
def autocommit_upsert_returning(db: Client) -> int:
    return int(db.value(USE_LABEL, db.round))


@pattern(POSTS, "(SELECT count(DISTINCT result) FROM done) = (SELECT count(*) FROM plan)")
def autocommit_update_returning(db: Client) -> int:
    return int(db.value("UPDATE post SET score = score + 1 WHERE id = 1 RETURNING score"))


@pattern(
    LABELS, f"{ONE_WINNER_PER_ROUND} AND (SELECT count(*) FROM done) = (SELECT count(*) FROM plan)"
)
def autocommit_duplicate_key(db: Client) -> int:
    try:
        return db.run(NEW_LABEL, db.round)
    except UniqueViolation:
        return 0


@pattern(
    LABELS, "(SELECT min(uses) = max(uses) AND min(uses) = (SELECT count(*) FROM done) FROM label)"
)
def sorted_bulk_upsert(db: Client) -> None:
    with db.atomic():
        db.run(
            """INSERT INTO label (code) SELECT generate_series(1, 5)
            ON CONFLICT (code) DO UPDATE SET uses = label.uses + excluded.uses"""
        )
        db.think()


@pattern(LABELS, ONE_WINNER_PER_ROUND)
def idempotency_key(db: Client) -> int:
    with db.atomic():
        is_first = db.run("INSERT INTO label (code) VALUES (%s) ON CONFLICT DO NOTHING", db.round)
        db.think()
    return is_first


@pattern(
    """CREATE TABLE purchase (id int PRIMARY KEY, state text, payer int);
    CREATE INDEX ON purchase (state);
    INSERT INTO purchase SELECT DISTINCT round, 'open' FROM plan""",
    """NOT EXISTS (SELECT round, client FROM done WHERE result = 1
        EXCEPT SELECT id, payer FROM purchase) AND """
    + ONE_WINNER_PER_ROUND,
)
def state_transition(db: Client) -> int:
    pay = "UPDATE purchase SET state = 'paid', payer = %s WHERE state = 'open' AND id = %s"
    with db.atomic():
        has_paid = db.run(pay, db.number, db.round)
        db.think()
    return has_paid
