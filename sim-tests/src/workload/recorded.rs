//! Records the operations of a transaction of the real library as they succeed.

use std::time::Duration;

use meridian_client::{Error, Key, KeyRange, Predicate, Row, ScanOptions, Timestamp, Txn};

use crate::coordination::{HIGH, LOW};
use crate::history::{Found, History, Op, Part};

/// An open transaction. A failed operation ends it.
#[derive(Clone)]
pub struct Handle {
    pub(super) history: History,
    pub(super) id: usize,
    pub(super) txn: Txn,
}

impl Handle {
    /// Reads a key.
    pub async fn get(&self, key: &str) -> Result<Option<String>, Error> {
        let found = self.txn.get_versioned(Key::from(key.as_bytes())).await?;
        let found = found.map(|found| Found {
            value: text(&found.value),
            timestamp: found.timestamp,
        });
        let value = found.as_ref().map(|found| found.value.clone());
        self.note(Op::Read {
            key: key.to_owned(),
            found,
            for_update: false,
        });
        Ok(value)
    }

    /// Reads a key for update.
    pub async fn get_for_update(&self, key: &str) -> Result<Option<String>, Error> {
        // The read for update returns no timestamp; a plain read of the same snapshot does.
        let plain = self.txn.get_versioned(Key::from(key.as_bytes()));
        let locking = self.txn.get_for_update(Key::from(key.as_bytes()));
        // A transaction that waits for the lock may or may not have a snapshot already.
        let (plain, value) = match self.id.is_multiple_of(2) {
            true => (plain.await?, locking.await?),
            false => {
                let value = locking.await?;
                (plain.await?, value)
            }
        };
        let value = value.map(text);
        // If the two differ, no such version exists, and the checkers report it.
        let timestamp = plain.map_or(Timestamp(1), |plain| plain.timestamp);
        let found = value.clone().map(|value| Found { value, timestamp });
        self.note(Op::Read {
            key: key.to_owned(),
            found,
            for_update: true,
        });
        Ok(value)
    }

    /// Writes a key.
    pub async fn put(&self, key: &str, value: String) -> Result<(), Error> {
        self.txn.put(Key::from(key.as_bytes()), value.clone()).await?;
        let key = key.to_owned();
        self.note(Op::Write { key, value });
        Ok(())
    }

    /// Deletes a key.
    pub async fn delete(&self, key: &str) -> Result<(), Error> {
        self.txn.delete(Key::from(key.as_bytes())).await?;
        let key = key.to_owned();
        self.note(Op::Delete { key });
        Ok(())
    }

    /// Deletes all keys with a prefix, in one of three ways.
    pub async fn clear(&self, prefix: &str) -> Result<(), Error> {
        match self.id % 3 {
            0 => self.delete_seen(prefix).await,
            1 => {
                // Other transactions may not add keys after this scan.
                self.scan(prefix, false).await?;
                self.clear_all(prefix).await
            }
            _ => self.clear_all(prefix).await,
        }
    }

    async fn clear_all(&self, prefix: &str) -> Result<(), Error> {
        self.txn.clear_range(range(prefix)).await?;
        let prefix = prefix.to_owned();
        self.note(Op::Clear { prefix });
        Ok(())
    }

    async fn delete_seen(&self, prefix: &str) -> Result<(), Error> {
        let rows = self.scan(prefix, false).await?;
        let count = self.txn.delete_range(range(prefix)).await?;
        // Its answer says how many keys it saw, as a count does.
        self.note(Op::Part {
            prefix: prefix.to_owned(),
            part: Part {
                count_only: true,
                ..Part::default()
            },
            rows: Vec::new(),
            count,
        });
        for (key, _) in rows {
            self.note(Op::Delete { key });
        }
        Ok(())
    }

    /// Reads all keys with a prefix.
    pub async fn scan(&self, prefix: &str, for_update: bool) -> Result<Vec<(String, String)>, Error> {
        self.slow_scan(prefix, for_update, Duration::ZERO).await
    }

    /// Reads all keys with a prefix, with a pause after each page.
    pub async fn slow_scan(
        &self,
        prefix: &str,
        for_update: bool,
        pause: Duration,
    ) -> Result<Vec<(String, String)>, Error> {
        let options = ScanOptions {
            for_update,
            ..ScanOptions::default()
        };
        let rows = self.pages(prefix, options, pause).await?;
        let values = rows
            .iter()
            .map(|(key, found)| (key.clone(), found.value.clone()))
            .collect();
        let prefix = prefix.to_owned();
        self.note(Op::Scan {
            prefix,
            rows,
            for_update,
        });
        Ok(values)
    }

    /// Reads a part of the keys with a prefix.
    pub async fn part(&self, prefix: &str, part: Part, pause: Duration) -> Result<(), Error> {
        let (rows, count) = if part.count_only {
            (Vec::new(), self.txn.count(range(prefix)).await?)
        } else {
            let contains = part.contains.iter().cloned();
            let options = ScanOptions {
                limit: part.limit,
                reverse: part.reverse,
                keys_only: part.keys_only,
                predicates: contains.map(|text| Predicate::Contains(text.into())).collect(),
                for_update: false,
            };
            let rows = self.pages(prefix, options, pause).await?;
            let count = rows.len() as u64;
            (rows, count)
        };
        self.note(Op::Part {
            prefix: prefix.to_owned(),
            part,
            rows,
            count,
        });
        Ok(())
    }

    /// Reads all rows, or all keys in reverse, beyond those that earlier transactions have left in
    /// `rows`. The whole is recorded as one scan, so nothing may have been written meanwhile.
    pub async fn resume_scan(&self, rows: &mut Vec<(String, Found)>, reverse: bool) -> Result<(), Error> {
        let mut rest = range("");
        match rows.last() {
            Some((key, _)) if reverse => rest.end = Some(Key::from(key.as_bytes())),
            Some((key, _)) => rest.start = Key::from(format!("{key}\0").as_bytes()),
            None => {}
        }
        let options = ScanOptions {
            reverse,
            keys_only: reverse,
            ..ScanOptions::default()
        };
        self.add_pages(rows, rest, options, Duration::ZERO).await?;
        self.note(if reverse {
            Op::Part {
                prefix: String::new(),
                part: Part {
                    reverse,
                    keys_only: true,
                    ..Part::default()
                },
                rows: rows.clone(),
                count: rows.len() as u64,
            }
        } else {
            Op::Scan {
                prefix: String::new(),
                rows: rows.clone(),
                for_update: false,
            }
        });
        Ok(())
    }

    /// Sets a savepoint.
    pub async fn savepoint(&self, name: &str) -> Result<(), Error> {
        self.txn.savepoint(name).await?;
        let name = name.to_owned();
        self.note(Op::Savepoint { name });
        Ok(())
    }

    /// Rolls back to a savepoint.
    pub async fn rollback_to(&self, name: &str) -> Result<(), Error> {
        self.txn.rollback_to(name).await?;
        let name = name.to_owned();
        self.note(Op::RollbackTo { name });
        Ok(())
    }

    async fn pages(
        &self,
        prefix: &str,
        options: ScanOptions,
        pause: Duration,
    ) -> Result<Vec<(String, Found)>, Error> {
        let mut rows = Vec::new();
        self.add_pages(&mut rows, range(prefix), options, pause).await?;
        Ok(rows)
    }

    async fn add_pages(
        &self,
        rows: &mut Vec<(String, Found)>,
        keys: KeyRange,
        options: ScanOptions,
        pause: Duration,
    ) -> Result<(), Error> {
        let mut scan = self.txn.scan(keys, options).await?;
        loop {
            let page = scan.next_page().await?;
            if page.is_empty() {
                return Ok(());
            }
            rows.extend(page.into_iter().map(named));
            tokio::time::sleep(pause).await;
        }
    }

    fn note(&self, op: Op) {
        self.history.op(self.id, op);
    }
}

/// The keys with a prefix. Those of SQL, of additions and of leases begin with bytes that no text
/// contains, and belong to clients that record nothing.
fn range(prefix: &str) -> KeyRange {
    match prefix {
        "" => KeyRange::new(Key::from_static(&[LOW + 1]), Key::from_static(&[HIGH])),
        _ => KeyRange::prefix(Key::from(prefix.as_bytes())),
    }
}

pub(super) fn named(row: Row) -> (String, Found) {
    let found = Found {
        value: text(&row.value),
        timestamp: row.timestamp,
    };
    (text(&row.key.0), found)
}

pub(super) fn text(bytes: impl AsRef<[u8]>) -> String {
    String::from_utf8_lossy(bytes.as_ref()).into_owned()
}
