//! The transactions whose round trips are counted, with their goals.

/// The number of ranges that divide the table `scattered`.
pub(super) const RANGES: i32 = 4;
/// How many ids of that table each range has.
pub(super) const RANGE_IDS: i32 = 10_000_000;
/// In a statement, this stands for a number that no other attempt has.
pub(super) const UNIQUE: char = '#';
/// This stands for the value of `meridian.read_committed`, so that each mode has its own table.
pub(super) const MODE: char = '@';

/// The borders of ranges are keys of the first table.
pub(super) const SETUP: &str = "CREATE TABLE scattered (id int PRIMARY KEY, note text);
    CREATE TABLE stock (id int PRIMARY KEY, sold int, note text);
    CREATE TABLE item (id int PRIMARY KEY);
    CREATE TABLE sale (id serial PRIMARY KEY, item int NOT NULL REFERENCES item);
    CREATE TABLE review (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), item int NOT NULL REFERENCES item);
    CREATE TABLE reading_off (id serial PRIMARY KEY, n int);
    CREATE TABLE reading_on (id serial PRIMARY KEY, n int);
    INSERT INTO stock SELECT n, 0, '' FROM generate_series(1, 500) n;
    INSERT INTO scattered SELECT n / 3 * 10000000 + n % 3 + 1 FROM generate_series(0, 11) n;
    INSERT INTO item SELECT generate_series(1, 120)";

/// A request whose answer the client awaits.
pub(super) enum Step {
    /// Opens another connection.
    Connect,
    /// A statement in the extended protocol.
    Extended(String),
    /// Statements in one message of the simple protocol.
    Simple(String),
    /// Statements in the extended protocol, with one Sync after the last.
    Pipeline(String),
    /// COPY with its data.
    Copy(String, String),
}

pub(super) struct Case {
    pub(super) name: String,
    /// The most round trips in the default mode, and under READ COMMITTED.
    pub(super) goals: [usize; 2],
    pub(super) steps: Vec<Step>,
    /// Only the mode that runs first may pay it.
    pub(super) first_cost: Option<FirstCost>,
}

/// Why a first attempt may take one more round trip, which the next one must not.
#[derive(Clone, Copy, Debug)]
pub(super) enum FirstCost {
    /// The node has not reserved values of the sequence yet.
    ColdSequence,
    /// The node has not reserved OIDs yet.
    NoOids,
    /// A range has been unused for `idle_after_ms`, or unread for `lead_window_ms`.
    IdleRange,
}

impl Case {
    fn after(mut self, cost: FirstCost) -> Self {
        self.first_cost = Some(cost);
        self
    }
}

pub(super) fn all() -> Vec<Case> {
    [single(), divided(), session_locks(), sized(1), sized(10)]
        .into_iter()
        .flatten()
        .collect()
}

/// The transactions that have only one size.
fn single() -> Vec<Case> {
    let read = "SELECT * FROM stock WHERE id = 1";
    let join = "SELECT count(*) FROM stock JOIN item USING (id)";
    let for_update = "SELECT * FROM stock WHERE id = 1 FOR UPDATE";
    let tables = "LOCK TABLE stock, scattered";
    let advisory = "SELECT pg_advisory_xact_lock(#)";
    let shared = "SELECT pg_advisory_xact_lock_shared(#)";
    let (update, insert) = (update(1), insert(1));
    let (update, insert) = (update.as_str(), insert.as_str());
    let undone = ["SAVEPOINT s", update, "ROLLBACK TO s", insert];
    vec![
        case("autocommit update", [1, 1], each([update])),
        case("autocommit insert", [1, 1], each([insert])).after(FirstCost::ColdSequence),
        case("connecting", [0, 0], vec![Step::Connect]),
        case("autocommit reads", [0, 0], each([read, join])),
        case("block of reads", [0, 0], committed([read, join])),
        case(
            "autocommit update, read of that row",
            [1, 1],
            each([update, read]),
        ),
        case("LISTEN", [0, 0], each(["LISTEN channel#"])),
        case("NOTIFY", [1, 1], each(["NOTIFY news"])),
        case(
            "CREATE TABLE",
            [1, 2],
            each(["CREATE TABLE t# (id int PRIMARY KEY)"]),
        )
        .after(FirstCost::NoOids),
        case(
            "CREATE TABLE with a foreign key",
            [1, 2],
            each(["CREATE TABLE t# (id int PRIMARY KEY REFERENCES item)"]),
        ),
        case("ALTER TABLE", [1, 2], each(["ALTER TABLE review ADD c# int"])),
        case(
            "update, commit token",
            [1, 2],
            committed([update, "SHOW meridian.commit_token"]),
        ),
        case("update, ROLLBACK", [0, 1], rolled_back([update])),
        // Within a savepoint, an insert awaits its locks.
        case("update, ROLLBACK TO, insert", [1, 3], committed(undone)),
        case("two updates of one row", [1, 2], committed([update, update])),
        case(
            "FOR UPDATE, update of that row",
            [2, 2],
            committed([for_update, update]),
        ),
        // Under READ COMMITTED, DECLARE locks the table, and FETCH the row.
        case(
            "cursor FOR UPDATE, update of its row",
            [2, 3],
            committed([
                &format!("DECLARE k CURSOR FOR {for_update}"),
                "FETCH ALL k",
                update,
            ]),
        ),
        case(
            "LOCK TABLE within a range, ROLLBACK",
            [1, 1],
            rolled_back(["LOCK TABLE stock, item"]),
        ),
        // The owner of `scattered` asks its mirrors after the grant (R36).
        case("LOCK TABLE of two, ROLLBACK", [1, 1], rolled_back([tables])).after(FirstCost::IdleRange),
        case("LOCK TABLE of two, insert", [2, 2], committed([tables, insert])),
        case("advisory lock, ROLLBACK", [1, 1], rolled_back([advisory])),
        case("advisory lock, insert", [2, 2], committed([advisory, insert])),
        case(
            "shared advisory lock, insert",
            [2, 2],
            committed([shared, insert]),
        ),
    ]
}

/// These lock rows of mirrors (R36), and cost what they would in one range.
fn divided() -> Vec<Case> {
    let row = |range: i32| range * RANGE_IDS + 1;
    let update = |range| format!("UPDATE scattered SET note = '#' WHERE id = {}", row(range));
    let all = Vec::from_iter((0..RANGES).map(|range| row(range).to_string())).join(", ");
    let in_all = format!("SELECT FROM scattered WHERE id IN ({all}) FOR UPDATE");
    let skipping = format!(
        "SELECT FROM scattered WHERE id BETWEEN {0} AND {0} + 2 LIMIT 1 FOR UPDATE SKIP LOCKED",
        row(2)
    );
    vec![
        case(
            "FOR UPDATE in all ranges, ROLLBACK",
            [1, 1],
            rolled_back([&in_all]),
        )
        .after(FirstCost::IdleRange),
        case(
            "NOWAIT in all ranges, ROLLBACK",
            [1, 1],
            rolled_back([format!("{in_all} NOWAIT")]),
        ),
        case(
            "SKIP LOCKED in a later range, ROLLBACK",
            [1, 1],
            rolled_back([skipping]),
        ),
        case(
            "updates in two later ranges",
            [1, 3],
            committed([update(1), update(2)]),
        ),
    ]
}

/// These change only rows that are owned in the client's region, so they await only the journal.
pub(super) fn local() -> Vec<Case> {
    let update = |id: usize| format!("UPDATE shelf SET n = n + 1, note = '#' WHERE id = {id}");
    let mut order = vec![
        "SELECT next FROM depot WHERE id = 1000 FOR UPDATE".to_owned(),
        "UPDATE depot SET next = next + 1, note = '#' WHERE id = 1000".to_owned(),
        "INSERT INTO booking VALUES (1000 + #, 1000)".to_owned(),
    ];
    for id in 1001..=1003 {
        order.push(format!("SELECT n FROM shelf WHERE id = {id} FOR UPDATE"));
        order.push(update(id));
    }
    let mut inserted = committed(["INSERT INTO shelf VALUES (2000 + #)"]);
    inserted.extend(committed(["DELETE FROM shelf WHERE id = 2000 + #"]));
    vec![
        case(
            "block of 3 updates of local rows",
            [1, 1],
            committed((1001..=1003).map(update)),
        ),
        case(
            "local FOR UPDATE, updates, insert with a foreign key",
            [1, 1],
            committed(order),
        ),
        case("local update, ROLLBACK", [0, 0], rolled_back([update(1001)])),
        case(
            "local block with an insert, and one with its deletion",
            [2, 2],
            inserted,
        ),
        case(
            "local autocommit insert with a far parent",
            [1, 1],
            each(["INSERT INTO parcel VALUES (1000 + #, 1)"]),
        )
        .after(FirstCost::IdleRange),
        case(
            "LOCK TABLE of a table in both regions, ROLLBACK",
            [1, 1],
            rolled_back(["LOCK TABLE shelf"]),
        )
        .after(FirstCost::IdleRange),
    ]
}

/// A block that writes the local rows of all tables.
pub(super) fn local_inserts() -> Vec<Step> {
    committed([
        "INSERT INTO depot VALUES (1000 + #)",
        "INSERT INTO shelf VALUES (2000 + #)",
        "INSERT INTO booking VALUES (1000 + #, 1000)",
    ])
}

/// Each takes a session's advisory lock in one round trip, and releases it in none.
fn session_locks() -> Vec<Case> {
    let calls = |calls: &[&str]| Vec::from_iter(calls.iter().map(|call| format!("SELECT pg_{call}")));
    let (lock, unlock) = ("advisory_lock(#)", "advisory_unlock(#)");
    let shared = ["advisory_lock_shared(#)", "advisory_unlock_shared(#)"];
    let two = [lock, "advisory_lock_shared(#, 1)", "advisory_unlock_all()"];
    vec![
        case("session lock, unlock", [1, 1], each(calls(&[lock, unlock]))),
        case(
            "tried session lock, unlock",
            [1, 1],
            each(calls(&["try_advisory_lock(#)", unlock])),
        ),
        case("shared session lock, unlock", [1, 1], each(calls(&shared))),
        case("two session locks, unlock of all", [2, 2], each(calls(&two))),
        case(
            "session lock, DISCARD ALL",
            [1, 1],
            each(["SELECT pg_advisory_lock(#)", "DISCARD ALL"]),
        ),
        case(
            "block of session lock and unlock",
            [1, 1],
            committed(calls(&[lock, unlock])),
        ),
        // The second lock awaits the release of the first.
        case(
            "session lock and unlock, twice",
            [3, 3],
            each(calls(&[lock, unlock, lock, unlock])),
        ),
    ]
}

/// Of these, only updates that arrive one by one may cost more when there are more of them.
fn sized(times: usize) -> Vec<Case> {
    let [few, updates, inserts, scattered, locked, copied] =
        [5, 11, 12, 20, 50, 200].map(|size| size * times);
    // From about 10,000 keys on, a commit is large and takes several steps.
    let loaded = (1_000 * times).min(9_000);
    let together = Vec::from_iter((1..=few).map(update)).join("; ");
    let pairs = Vec::from_iter((1..=few).flat_map(|id| [update(id), insert(id)])).join("; ");
    let copy = Step::Copy(
        "COPY sale (item) FROM STDIN".to_owned(),
        "1\n2\n".repeat(copied / 2),
    );
    vec![
        case(
            format!("block of {few} inserts with serial keys and a foreign key"),
            [1, 1],
            committed((1..=few).map(insert)),
        ),
        case(
            format!("block of {few} inserts with UUID keys and a foreign key"),
            [1, 1],
            committed((1..=few).map(|item| format!("INSERT INTO review (item) VALUES ({item})"))),
        ),
        case(
            format!("{few} updates in one message"),
            [1, 2],
            vec![Step::Simple(together.clone())],
        ),
        case(
            format!("block of {few} updates, each with an insert, in one message"),
            [1, 2],
            vec![Step::Simple(format!("BEGIN; {pairs}; COMMIT"))],
        ),
        case(
            format!("{few} updates in a pipeline"),
            [1, 2],
            vec![Step::Pipeline(together)],
        ),
        case(
            format!("block of {updates} updates and {inserts} inserts"),
            [1, updates + 1],
            committed((1..=updates).map(update).chain((1..=inserts).map(insert))),
        ),
        case(
            format!("block inserting {scattered} rows at once into {RANGES} ranges"),
            [1, 2],
            scatter(scattered),
        )
        .after(FirstCost::IdleRange),
        case(
            format!("FOR UPDATE of {locked} rows, update of these"),
            [2, 2],
            committed([
                format!("SELECT id FROM stock WHERE id <= {locked} FOR UPDATE"),
                format!("UPDATE stock SET note = '#' WHERE id <= {locked}"),
            ]),
        ),
        case(
            format!("COPY of {copied} rows with serial keys and a foreign key"),
            [2, 2],
            vec![copy],
        ),
        // The smaller load is the first use of its sequence.
        case(
            format!("{loaded} rows with a serial key"),
            [2, 2],
            each([format!(
                "INSERT INTO reading_@ (n) SELECT generate_series(1, {loaded})"
            )]),
        ),
    ]
}

fn case(name: impl Into<String>, goals: [usize; 2], steps: Vec<Step>) -> Case {
    Case {
        name: name.into(),
        goals,
        steps,
        first_cost: None,
    }
}

/// A block that inserts so many rows, spread over all ranges.
pub(super) fn scatter(rows: usize) -> Vec<Step> {
    committed([format!(
        "INSERT INTO scattered SELECT n % {RANGES} * {RANGE_IDS} + # * 1000 + n \
         FROM generate_series(1, {rows}) n"
    )])
}

/// Sets two columns, because a mere addition takes another path.
fn update(id: usize) -> String {
    format!("UPDATE stock SET sold = sold + 1, note = '#' WHERE id = {id}")
}

fn insert(item: usize) -> String {
    format!("INSERT INTO sale (item) VALUES ({item}) RETURNING id")
}

fn each(texts: impl IntoIterator<Item = impl Into<String>>) -> Vec<Step> {
    texts
        .into_iter()
        .map(|text| Step::Extended(text.into()))
        .collect()
}

fn committed(texts: impl IntoIterator<Item = impl Into<String>>) -> Vec<Step> {
    block(each(texts), "COMMIT")
}

fn rolled_back(texts: impl IntoIterator<Item = impl Into<String>>) -> Vec<Step> {
    block(each(texts), "ROLLBACK")
}

fn block(steps: Vec<Step>, end: &str) -> Vec<Step> {
    [each(["BEGIN"]), steps, each([end])]
        .into_iter()
        .flatten()
        .collect()
}
