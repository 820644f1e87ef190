//! Models a transaction's write buffer: what it must read back (read-your-writes), and its final
//! write set.

use std::collections::BTreeMap;

use super::Op;

/// The writes so far, and their state at each savepoint.
#[derive(Clone, Debug, Default)]
pub struct Buffer<'a> {
    /// Key and value; `None` for a deletion.
    writes: BTreeMap<&'a str, Option<&'a str>>,
    savepoints: Vec<(&'a str, BTreeMap<&'a str, Option<&'a str>>)>,
}

impl<'a> Buffer<'a> {
    /// Applies the next operation.
    pub fn apply(&mut self, op: &'a Op) {
        match op {
            Op::Write { key, value } => {
                self.writes.insert(key, Some(value));
            }
            Op::Delete { key } => {
                self.writes.insert(key, None);
            }
            Op::Clear { prefix } => {
                // Until the keys are known, this shows that something may be deleted.
                self.writes.retain(|key, _| !key.starts_with(prefix.as_str()));
                self.writes.insert(prefix, None);
            }
            Op::Savepoint { name } => self.savepoints.push((name, self.writes.clone())),
            Op::RollbackTo { name } => {
                let index = self.savepoints.iter().rposition(|(other, _)| other == name);
                if let Some(index) = index {
                    // The savepoint itself stays; later ones are dropped.
                    self.savepoints.truncate(index + 1);
                    if let Some((_, writes)) = self.savepoints.last() {
                        self.writes.clone_from(writes);
                    }
                }
            }
            Op::Read { .. } | Op::Scan { .. } | Op::Part { .. } => {}
        }
    }

    /// What it holds of a key: `None` if not written, `Some(None)` if deleted.
    pub fn get(&self, key: &str) -> Option<Option<&'a str>> {
        self.writes.get(key).copied()
    }

    /// All writes.
    pub fn writes(&self) -> &BTreeMap<&'a str, Option<&'a str>> {
        &self.writes
    }

    /// The writes at the end.
    pub fn into_writes(self) -> BTreeMap<&'a str, Option<&'a str>> {
        self.writes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(key: &str, value: &str) -> Op {
        Op::Write {
            key: key.to_owned(),
            value: value.to_owned(),
        }
    }

    fn savepoint(name: &str) -> Op {
        Op::Savepoint {
            name: name.to_owned(),
        }
    }

    fn back_to(name: &str) -> Op {
        Op::RollbackTo {
            name: name.to_owned(),
        }
    }

    fn left(ops: &[Op]) -> Vec<(&str, Option<&str>)> {
        let mut buffer = Buffer::default();
        ops.iter().for_each(|op| buffer.apply(op));
        buffer.into_writes().into_iter().collect()
    }

    #[test]
    fn rolled_back_writes_have_no_effect() {
        let ops = [
            write("a", "1"),
            savepoint("s"),
            write("a", "2"),
            write("b", "3"),
            back_to("s"),
        ];
        assert_eq!(left(&ops), [("a", Some("1"))]);
    }

    #[test]
    fn a_rollback_keeps_the_savepoint_and_drops_later_ones() {
        let ops = [
            savepoint("s"),
            write("a", "1"),
            savepoint("t"),
            write("a", "2"),
            back_to("s"),
            write("a", "3"),
            // The savepoint was dropped: the cluster refuses this, and nothing changes.
            back_to("t"),
            back_to("s"),
            write("b", "4"),
        ];
        assert_eq!(left(&ops), [("b", Some("4"))]);
    }

    #[test]
    fn a_reused_savepoint_name_hides_the_older_one() {
        let ops = [
            savepoint("s"),
            write("a", "1"),
            savepoint("s"),
            write("a", "2"),
            back_to("s"),
        ];
        assert_eq!(left(&ops), [("a", Some("1"))]);
    }
}
