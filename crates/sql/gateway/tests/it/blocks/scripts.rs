//! Scripts of transaction statements: chosen ones, and random ones.

/// What every script ends with.
const END: [&str; 3] = [
    "Q commit",
    "Q select * from t order by id; select * from child order by id; show application_name",
    "Q select * from made",
];

/// Messages are separated by `//`. Each script runs in both protocols.
const CHOSEN: &[&str] = &[
    "begin; savepoint s; insert into t values (1); savepoint s; release s; rollback to s",
    "insert into t values (1); commit; select 1 / 0",
    "insert into t values (1); rollback; insert into t values (2); begin; insert into t values (3) // rollback",
    "begin read only; savepoint s; select count(*) from t; insert into t values (1) // rollback to s; select 1",
    "begin; insert into t values (1) // not a statement // select 1",
    "insert into t values (1); delete from t limit 1",
    "set application_name = lost; select 1 / 0",
    "begin; set local application_name = a; set application_name = b",
    "begin; set application_name = a; savepoint s; set application_name = b; rollback to s",
    "select set_config('application_name', 'a', true); show application_name",
    "insert into t values (1); commit and chain",
    "begin isolation level serializable, read only; commit and chain; show transaction_isolation; delete from t",
    "begin; insert into t values (1); set transaction read only; savepoint s; delete from t // rollback to s",
    "begin; savepoint s; set transaction read only; select 1; rollback to s; insert into t values (1)",
    "begin; insert into child values (1); savepoint s; insert into t values (1); set constraints all immediate; rollback to s",
    "begin; insert into child values (1); savepoint s; set constraints all immediate // rollback to s",
    "begin; declare c cursor for select 1 / (3 - n) from generate_series(1, 5) n; savepoint s; move all c // rollback to s; fetch c",
    "begin; savepoint s; declare c scroll cursor for select 1; rollback to s; fetch c",
    "begin; savepoint s; create table made (id serial); insert into made default values; rollback to s; create table made (id serial); insert into made default values",
];

/// The same for those that need the simple protocol.
const SIMPLE: &[&str] = &[
    "begin; insert into t values (1); copy t from stdin;\\ncopy t from stdin;\\nrollback;\\nselect 1",
    "lock table t; declare c cursor for select 1; fetch c; savepoint s",
];

/// Statements with their weights. `#` stands for a number, `@` for a name.
const STATEMENTS: &[(u64, &str)] = &[
    (10, "begin"),
    (1, "start transaction"),
    (3, "commit"),
    (1, "end"),
    (3, "rollback"),
    (1, "abort"),
    (12, "savepoint @"),
    (5, "release @"),
    (10, "rollback to @"),
    (10, "insert into t values (#, #) on conflict do nothing"),
    (1, "insert into t values (#, #)"),
    (3, "update t set v = v + 1"),
    (
        1,
        "with gone as (delete from t where id = # returning id) select count(*) from gone",
    ),
    (4, "select count(*), sum(v) from t"),
    (1, "select v / 0 from t"),
    (1, "select missing"),
    (1, "not a statement"),
    (2, "insert into child values (#)"),
    (1, "set constraints all immediate"),
    (1, "set constraints all deferred"),
    (3, "set application_name = n#"),
    (3, "set local application_name = l#"),
    (1, "select set_config('application_name', 'f#', true)"),
    (1, "reset application_name"),
    (4, "show application_name"),
    (
        2,
        "create table if not exists made (id int); insert into made values (#)",
    ),
    (1, "drop table if exists made"),
    (1, "create temp table if not exists brief (id int) on commit drop"),
    (1, "select count(*) from brief"),
    (2, "declare c@ cursor for select id from t order by id"),
    (1, "declare c@ cursor with hold for select id from t order by id"),
    (2, "fetch c@"),
    (1, "close all"),
];

/// A script has statements of one of these groups too. They are apart because PostgreSQL 15 forgets
/// the modes of a failed transaction in a chain, which its manual does not say.
const MODES: &[(u64, &str)] = &[
    (2, "begin read only"),
    (2, "begin isolation level serializable"),
    (1, "set transaction read only"),
    (2, "set transaction read write"),
    (1, "set transaction isolation level serializable"),
    (1, "set transaction isolation level repeatable read"),
    (1, "set default_transaction_isolation = serializable"),
    (1, "set default_transaction_read_only = on"),
    (2, "set default_transaction_read_only = off"),
    (3, "show transaction_isolation; show transaction_read_only"),
];
const CHAINS: &[(u64, &str)] = &[(2, "commit and chain"), (2, "rollback and chain")];

fn with_end(messages: impl Iterator<Item = String>) -> Vec<String> {
    messages.chain(END.map(str::to_owned)).collect()
}

pub fn chosen() -> impl Iterator<Item = Vec<String>> {
    let both = CHOSEN.iter().flat_map(|script| [('Q', script), ('E', script)]);
    let all = both.chain(SIMPLE.iter().map(|script| ('Q', script)));
    all.map(|(protocol, script)| with_end(script.split(" // ").map(|text| format!("{protocol} {text}"))))
}

/// A linear congruential generator, so that a seed means the same script with every library.
struct Random(u64);

impl Random {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % end
    }

    fn statement(&mut self, more: &[(u64, &str)]) -> String {
        let all = STATEMENTS.iter().chain(more);
        let mut weighted = all.flat_map(|(weight, text)| (0..*weight).map(move |_| *text));
        let index = self.below(weighted.clone().count() as u64);
        let text = weighted.nth(usize::try_from(index).unwrap()).unwrap();
        let name = if self.below(3) == 0 { "b" } else { "a" };
        text.replace('#', &self.below(5).to_string()).replace('@', name)
    }
}

pub fn random(seed: u64) -> Vec<String> {
    let mut random = Random(seed);
    let more = if seed.is_multiple_of(2) { MODES } else { CHAINS };
    with_end((0..20).map(|_| {
        let protocol = if random.below(2) == 0 { 'Q' } else { 'E' };
        // Without these, most of a script would run in a failed block.
        let text = match random.below(10) {
            0 => "rollback to a".to_owned(),
            1 => "commit; begin; savepoint a".to_owned(),
            _ => {
                let statements: Vec<String> = (0..=random.below(4)).map(|_| random.statement(more)).collect();
                statements.join("; ")
            }
        };
        format!("{protocol} {text}")
    }))
}
