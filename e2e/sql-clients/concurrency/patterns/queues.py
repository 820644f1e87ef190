"""Job queues, and other ways in which workers divide their work."""

import psycopg
from psycopg.errors import DivisionByZero

from .pattern import Client, pattern

JOBS = """
    CREATE TABLE job (id int PRIMARY KEY, state text DEFAULT 'ready', attempts int DEFAULT 0);
    CREATE INDEX ON job (state, id);
    INSERT INTO job SELECT generate_series(1, 3 * count(*)) FROM plan"""
NEXT = "SELECT id FROM job WHERE state = 'ready' ORDER BY id"
FINISH = "UPDATE job SET state = 'finished' WHERE id = %s"
NONE_RAN_TWICE = "(SELECT count(*) = count(DISTINCT value) FROM effect)"
EACH_RAN_ONCE = f"""{NONE_RAN_TWICE}
    AND (SELECT count(*) FROM effect) >= (SELECT count(*) FROM done)
    AND NOT EXISTS (SELECT id FROM job WHERE state <> 'ready' EXCEPT SELECT value FROM effect)"""


def perform(db: Client, *jobs: int) -> None:
    db.effects.extend(jobs)
    db.think()


@pattern(JOBS, EACH_RAN_ONCE)
def hold_the_job_while_it_runs(db: Client) -> None:
    with db.atomic():
        job = db.value(f"{NEXT} LIMIT 1 FOR NO KEY UPDATE SKIP LOCKED")
        perform(db, job)
        db.run(FINISH, job)


@pattern(JOBS, EACH_RAN_ONCE)
def claim_in_a_subquery(db: Client) -> None:
    claim = f"""UPDATE job SET state = 'running'
        WHERE id = ({NEXT} LIMIT 1 FOR UPDATE SKIP LOCKED) RETURNING id"""
    perform(db, *db.column(claim))


@pattern(JOBS, f"{EACH_RAN_ONCE} AND (SELECT max(attempts) FROM job) = 1")
def claim_a_batch_in_a_cte(db: Client) -> None:
    claim = f"""WITH batch AS ({NEXT} LIMIT 3 FOR UPDATE SKIP LOCKED)
        UPDATE job SET state = 'running', attempts = attempts + 1
        FROM batch WHERE job.id = batch.id RETURNING job.id"""
    with db.atomic():
        perform(db, *db.column(claim))


@pattern(JOBS, f"{EACH_RAN_ONCE} AND NOT EXISTS (SELECT FROM job JOIN effect ON id = value)")
def dequeue_by_deleting(db: Client) -> None:
    take = f"DELETE FROM job WHERE id IN ({NEXT} LIMIT 2 FOR UPDATE SKIP LOCKED) RETURNING id"
    with db.atomic():
        perform(db, *db.column(take))


@pattern(JOBS, EACH_RAN_ONCE)
def claim_without_skip_locked(db: Client) -> None:
    claim = f"UPDATE job SET state = 'running' WHERE id IN ({NEXT} LIMIT 1 FOR UPDATE) RETURNING id"
    perform(db, *db.column(claim))


@pattern(
    f"{JOBS}; CREATE TABLE claim (job int PRIMARY KEY, worker int)",
    """(SELECT count(*) FROM claim) = 2 * (SELECT count(*) FROM done)
    AND NOT EXISTS (SELECT FROM job JOIN claim ON id = claim.job)""",
)
def move_to_a_table_of_claims(db: Client) -> None:
    with db.atomic():
        jobs = db.column(f"{NEXT} LIMIT 2 FOR UPDATE SKIP LOCKED")
        db.run("INSERT INTO claim SELECT unnest(%s::int[]), %s", jobs, db.number)
        db.run("DELETE FROM job WHERE id = ANY (%s)", jobs)


@pattern(JOBS, "(SELECT sum(attempts) FROM job) = (SELECT count(*) FROM done)")
def count_the_attempts_of_a_failing_job(db: Client) -> None:
    with db.atomic():
        job, attempts = db.value(
            "SELECT ARRAY[id, attempts] FROM job ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED"
        )
        try:
            with db.atomic():
                db.run("DELETE FROM job WHERE id = %s", job)
                db.run("SELECT 1 / 0")
        except DivisionByZero:
            db.think()
            db.run("UPDATE job SET attempts = %s WHERE id = %s", attempts + 1, job)


@pattern(
    JOBS,
    """(SELECT count(*) FROM job WHERE state = 'finished')
    = (SELECT count(*) FROM done WHERE client > 0)""",
)
def a_worker_gives_up(db: Client) -> None:
    with db.atomic():
        db.run(FINISH, db.value(f"{NEXT} LIMIT 1 FOR UPDATE SKIP LOCKED"))
        db.think()
        if db.number == 0:
            raise psycopg.Rollback


@pattern(JOBS, EACH_RAN_ONCE)
def que_session_locks(db: Client) -> None:
    for job in db.column(NEXT):
        if not db.value("SELECT pg_try_advisory_lock(%s)", job):
            continue
        try:
            # Another worker may have finished it between the query and the lock.
            if db.value("SELECT state = 'ready' FROM job WHERE id = %s", job):
                perform(db, job)
                db.run(FINISH, job)
                return
        finally:
            db.run("SELECT pg_advisory_unlock(%s)", job)


@pattern(JOBS, "(SELECT sum(attempts) = count(*) FROM job WHERE state = 'finished')")
def advisory_lock_in_the_condition(db: Client) -> None:
    with db.atomic():
        job = db.value(
            """SELECT id FROM job WHERE state = 'ready' AND pg_try_advisory_xact_lock(id)
            LIMIT 1 FOR UPDATE"""
        )
        db.think()
        db.run("UPDATE job SET state = 'finished', attempts = attempts + 1 WHERE id = %s", job)


@pattern(
    "CREATE TABLE outbox (id bigserial PRIMARY KEY, event int)",
    f"""{NONE_RAN_TWICE} AND NOT EXISTS
    (SELECT step FROM done EXCEPT SELECT value FROM effect EXCEPT SELECT event FROM outbox)""",
)
def outbox_with_relays(db: Client) -> None:
    db.run("INSERT INTO outbox (event) VALUES (%s)", db.step)
    with db.atomic():
        events = db.column("SELECT event FROM outbox ORDER BY id LIMIT 2 FOR UPDATE SKIP LOCKED")
        perform(db, *events)
        db.run("DELETE FROM outbox WHERE event = ANY (%s)", events)


@pattern(
    "CREATE TABLE leader (name text PRIMARY KEY, term int, holder int)",
    "NOT EXISTS (SELECT FROM done GROUP BY round HAVING sum(result) <> 1)",
)
def elect_a_leader(db: Client) -> int:
    return db.run(
        """INSERT INTO leader VALUES ('scheduler', %s, %s) ON CONFLICT (name)
        DO UPDATE SET term = excluded.term, holder = excluded.holder
        WHERE leader.term < excluded.term""",
        db.round,
        db.number,
    )
