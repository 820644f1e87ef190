//! Changes the schema of the tables that others use.

use std::time::Duration;

use meridian_sql::error::state;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use super::session::Session;
use super::{Process, Work, families, forms, names, payments, shelves};
use crate::workload::Phase;

/// How often the schema changes after the faults, when every client must make progress.
const CALM: Duration = Duration::from_secs(1);

/// The changes of each workload's tables. Every statement keeps the invariant of the workload, and
/// the columns that its clients use.
const fn changes(work: Work) -> &'static [&'static str] {
    match work {
        Work::Transfers => &[
            "CREATE INDEX IF NOT EXISTS account_balance ON account (balance)",
            "CREATE INDEX IF NOT EXISTS account_balance ON account (balance)",
            "DROP INDEX IF EXISTS account_balance",
            "REINDEX TABLE account",
            "REINDEX TABLE account; REINDEX TABLE account",
            "ALTER TABLE account ADD COLUMN IF NOT EXISTS memo text NOT NULL DEFAULT 'none'",
            "ALTER TABLE account DROP COLUMN IF EXISTS memo",
            "ALTER TABLE account ALTER balance TYPE bigint",
            "ALTER TABLE account ALTER balance TYPE int",
        ],
        Work::Names => &[
            "DROP INDEX person_name; CREATE UNIQUE INDEX person_name ON person (name)",
            "DROP INDEX person_name; CREATE UNIQUE INDEX person_name ON person (name DESC)",
            "CREATE INDEX IF NOT EXISTS person_length ON person (length(name)) WHERE id > 1000000000",
            "DROP INDEX IF EXISTS person_length",
            "ALTER TABLE person RENAME TO human; ALTER TABLE human RENAME TO person",
            "REINDEX INDEX person_name",
            "REINDEX INDEX CONCURRENTLY person_name",
            "REINDEX INDEX CONCURRENTLY person_name",
            "REINDEX TABLE CONCURRENTLY person",
            names::ADD_PAIRS,
            "DROP INDEX CONCURRENTLY IF EXISTS person_pair",
            "REINDEX INDEX person_name; COMMENT ON INDEX person_name IS 'rebuilt'",
            "TRUNCATE person",
            "ALTER TABLE person ALTER name SET DEFAULT 'nobody'",
            "ALTER TABLE person ALTER name DROP DEFAULT",
            "ALTER TABLE person DROP CONSTRAINT IF EXISTS allowed",
            names::FORBID,
            names::FORBID_NEW,
            names::VALIDATE,
        ],
        Work::Families => &[
            "CREATE INDEX IF NOT EXISTS child_parent ON child (parent)",
            "DROP INDEX IF EXISTS child_parent",
            "REINDEX TABLE CONCURRENTLY child",
            "ALTER TABLE child DROP CONSTRAINT family;
             ALTER TABLE child ADD CONSTRAINT family FOREIGN KEY (parent) REFERENCES parent",
            "ALTER TABLE child DROP CONSTRAINT family;
             ALTER TABLE child ADD CONSTRAINT family FOREIGN KEY (parent) REFERENCES parent ON DELETE CASCADE",
            "ALTER TABLE child DROP CONSTRAINT family;
             ALTER TABLE child ADD CONSTRAINT family FOREIGN KEY (parent) REFERENCES parent NOT VALID",
            "ALTER TABLE child VALIDATE CONSTRAINT family",
            "DROP INDEX IF EXISTS parent_name; CREATE INDEX IF NOT EXISTS parent_name ON parent (name)",
            "DROP INDEX IF EXISTS pet_parent; CREATE INDEX IF NOT EXISTS pet_parent ON pet (parent)",
            "ALTER TABLE pet ADD COLUMN IF NOT EXISTS legs int NOT NULL DEFAULT 4",
            "ALTER TABLE pet DROP COLUMN IF EXISTS legs",
            // Rewrites the table.
            "ALTER TABLE parent ADD COLUMN IF NOT EXISTS token uuid DEFAULT gen_random_uuid()",
            "ALTER TABLE parent DROP COLUMN IF EXISTS token",
            "ALTER TABLE child ADD COLUMN IF NOT EXISTS token uuid DEFAULT gen_random_uuid()",
            "ALTER TABLE child DROP COLUMN IF EXISTS token",
            "TRUNCATE parent CASCADE",
            "DROP TABLE IF EXISTS toy",
            "DROP TABLE IF EXISTS toy",
            families::NEW_TABLE,
            families::NEW_TABLE,
        ],
        Work::Counters => &[
            "CREATE INDEX IF NOT EXISTS counter_n ON counter (n)",
            "DROP INDEX IF EXISTS counter_n",
            "ALTER TABLE counter ADD COLUMN IF NOT EXISTS step int NOT NULL DEFAULT 1",
            "ALTER TABLE counter DROP COLUMN IF EXISTS step",
        ],
        Work::Loads => &[
            "CREATE INDEX IF NOT EXISTS load_batch ON load (batch)",
            "DROP INDEX IF EXISTS load_batch",
        ],
        Work::Piles => &["REINDEX TABLE pile"],
        Work::Rooms => &[
            "CREATE INDEX IF NOT EXISTS booking_room ON booking (room)",
            "DROP INDEX IF EXISTS booking_room",
            "ALTER TABLE room ADD COLUMN IF NOT EXISTS token uuid DEFAULT gen_random_uuid()",
            "ALTER TABLE room DROP COLUMN IF EXISTS token",
        ],
        Work::Payments => payments::MIGRATIONS,
        Work::Jobs => &[
            "CREATE INDEX IF NOT EXISTS job_priority ON job (priority, id)",
            "DROP INDEX IF EXISTS job_priority",
        ],
        Work::Desks | Work::Permits => &[
            "CREATE INDEX IF NOT EXISTS reservation_desk ON reservation (desk)",
            "DROP INDEX IF EXISTS reservation_desk",
            "CREATE TABLE IF NOT EXISTS lanyard (badge int REFERENCES badge)",
            "DROP TABLE IF EXISTS lanyard",
            "ALTER TABLE desk ADD COLUMN IF NOT EXISTS token uuid DEFAULT gen_random_uuid()",
            "ALTER TABLE desk DROP COLUMN IF EXISTS token",
        ],
        Work::Stock => &[
            "ALTER TABLE stock ADD COLUMN IF NOT EXISTS token uuid DEFAULT gen_random_uuid()",
            "ALTER TABLE stock DROP COLUMN IF EXISTS token",
            "ALTER TABLE stock ALTER n TYPE numeric",
            "ALTER TABLE stock ALTER n TYPE int",
        ],
        Work::Lots => &[
            "REINDEX INDEX lot_n",
            // With a second statement, the commit itself writes the entries.
            "REINDEX INDEX lot_n; REINDEX INDEX lot_n",
            "DROP INDEX IF EXISTS lot_rest; CREATE INDEX IF NOT EXISTS lot_rest ON lot ((n % 7))",
            "TRUNCATE shelf; INSERT INTO shelf SELECT generate_series(1, 16)",
            "CREATE INDEX IF NOT EXISTS lot_rest ON lot ((n % 7))",
            "DROP INDEX IF EXISTS lot_rest",
            "ALTER TABLE lot ALTER n TYPE bigint",
            "ALTER TABLE lot ALTER n TYPE int",
        ],
        Work::Bales => &[
            "REINDEX INDEX bale_batch",
            "CREATE INDEX IF NOT EXISTS bale_size ON bale (size)",
            "DROP INDEX IF EXISTS bale_size",
            "ALTER TABLE bale ALTER mark TYPE bigint",
            "ALTER TABLE bale ALTER mark TYPE int",
        ],
        Work::Gauges => &[
            "CREATE INDEX IF NOT EXISTS gauge_audit_n ON gauge_audit (gauge, n)",
            "DROP INDEX IF EXISTS gauge_audit_n",
            "ALTER TABLE gauge ADD COLUMN IF NOT EXISTS token uuid DEFAULT gen_random_uuid()",
            "ALTER TABLE gauge DROP COLUMN IF EXISTS token",
        ],
        Work::Seats => &[
            "ALTER TABLE guest DROP CONSTRAINT one_seat;
             ALTER TABLE guest ADD CONSTRAINT one_seat UNIQUE (seat) DEFERRABLE INITIALLY DEFERRED",
            "ALTER TABLE stay DROP CONSTRAINT one_stay;
             ALTER TABLE stay ADD CONSTRAINT one_stay EXCLUDE USING gist (nights WITH &&)",
            "ALTER TABLE stay DROP CONSTRAINT one_stay;
             ALTER TABLE stay ADD CONSTRAINT one_stay EXCLUDE USING gist (nights WITH &&) INITIALLY DEFERRED",
        ],
        Work::Shelves => shelves::CHANGES,
        Work::Forms => &[],
    }
}

/// Changes the schema until the run ends, with a session at each level.
pub(super) async fn run(process: &Process, every: Duration, mut sessions: [Session; 2], mut rng: StdRng) {
    let Process {
        plan, control, notes, ..
    } = process;
    notes.ready().await;
    notes.changers.set(notes.changers.get() + 1);
    while control.phase.get() < Phase::Finish {
        let Some(work) = plan.works.choose(&mut rng) else {
            break;
        };
        let change = changes(*work).choose(&mut rng);
        let may_wait = plan.read_committed.contains(work) && change != Some(&payments::UNLOCKED_COPY);
        let session = &mut sessions[usize::from(may_wait && rng.random())];
        let result = match change {
            None => forms::change(session, &mut rng).await,
            Some(text) => session.run(text).await.map(|_| ()),
        };
        if let Err(error) = result {
            let may_deadlock = process.may_deadlock(*work);
            let mut expected = match change.copied() {
                // After a lost lock, another session may add the check between the two statements.
                Some(names::FORBID) => vec![state::CHECK_VIOLATION, state::DUPLICATE_OBJECT],
                Some(names::ADD_PAIRS) => vec![state::UNDEFINED_OBJECT],
                Some(names::FORBID_NEW) => vec![state::DUPLICATE_OBJECT],
                Some(names::VALIDATE) => vec![state::CHECK_VIOLATION, state::UNDEFINED_OBJECT],
                _ if *work == Work::Shelves => shelves::OBSTACLES.to_vec(),
                _ => Vec::new(),
            };
            expected.extend(may_deadlock.then_some(state::DEADLOCK_DETECTED));
            notes.judge(&session.name, &error, &expected);
        }
        session.leave().await;
        let mean = match control.phase.get() {
            Phase::Chaos => every,
            _ => every.max(CALM),
        };
        tokio::time::sleep(rng.random_range(Duration::ZERO..=mean * 2)).await;
    }
    notes.changers.set(notes.changers.get() - 1);
}
