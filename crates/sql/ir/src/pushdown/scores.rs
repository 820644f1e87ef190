//! The program that scores the entries of a vector index, so that their codes stay in storage.
//!
//! It is binary: a tag, and a [`Scorer`]. Its output has an entry for each one that it has read,
//! with the key after the id of the index, and the score as the value.

use bytes::Bytes;
use meridian_sql_types::nearest::Scorer;
use meridian_types::limits::MAX_PROGRAM_BYTES;

use super::output::append_entry;
use crate::catalog::keys::after_index;
use crate::catalog::split_covering;

/// Neither JSON nor a [`meridian_types::RowLookup`] begins with it.
const TAG: u8 = b'V';

/// `None`: the query is too large for a program.
pub fn scores_program(scorer: &Scorer) -> Option<Bytes> {
    let mut program = vec![TAG];
    scorer.write(&mut program);
    (program.len() <= MAX_PROGRAM_BYTES).then(|| program.into())
}

/// `None`: it is another program.
pub(super) fn start(program: &[u8]) -> Option<Box<dyn meridian_types::Program>> {
    Some(Box::new(Scores {
        scorer: Scorer::read(program.strip_prefix(&[TAG])?)?,
        out: Vec::new(),
        rows: 0,
    }))
}

struct Scores {
    scorer: Scorer,
    out: Vec<u8>,
    rows: u64,
}

impl meridian_types::Program for Scores {
    fn add(&mut self, key: &[u8], value: &[u8]) -> Option<usize> {
        let (_, code) = split_covering(value);
        let score = self.scorer.score(code).to_bytes();
        let write = |out: &mut Vec<u8>| {
            out.extend_from_slice(&score);
            Ok(())
        };
        append_entry(&mut self.out, after_index(key), write).ok()?;
        self.rows += 1;
        Some(self.scorer.work(code))
    }

    fn rows(&self) -> u64 {
        self.rows
    }

    fn bytes(&self) -> usize {
        self.out.len()
    }

    fn finish(self: Box<Self>) -> Option<Vec<u8>> {
        Some(self.out)
    }
}
