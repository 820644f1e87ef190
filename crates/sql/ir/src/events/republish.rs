//! Brings an open transaction's records up to the new and wider columns of their tables.
//!
//! A subscriber must not get an older description after a newer one.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use meridian_sql_types::{Oid, SqlError, SqlResult};

/// The new form of a table's records. Their columns must be the first ones of it.
pub struct Redescription {
    pub(super) description: Bytes,
    /// For each column, whether it is a key, and its encoded value in rows that are older than it.
    pub(super) columns: Vec<(bool, Vec<u8>)>,
}

/// Rewrites the records of one transaction. It holds one piece or one record at a time.
#[derive(Default)]
pub struct Rewriter {
    tables: BTreeMap<Oid, Redescription>,
    /// Begins with a record.
    buffer: BytesMut,
    /// The table of the next rows, and how many columns they have.
    current: Option<(Oid, usize)>,
}

impl Rewriter {
    /// Gives the records of a table a new form.
    pub fn replace(&mut self, table: Oid, form: Redescription) {
        self.tables.insert(table, form);
    }

    /// Takes the next bytes, and returns the new form of the records that end in them.
    pub fn feed(&mut self, piece: &[u8]) -> SqlResult<Vec<u8>> {
        self.buffer.extend_from_slice(piece);
        let mut out = Vec::new();
        while let Some(length) = self.buffer.first_chunk().copied().map(u32::from_be_bytes)
            && self.buffer.len() - 4 >= length as usize
        {
            let record = self.buffer.split_to(4 + length as usize);
            self.rewrite(&record, &mut out)
                .ok_or_else(|| SqlError::internal("a row event does not fit its table"))?;
        }
        Ok(out)
    }

    fn rewrite(&mut self, record: &[u8], out: &mut Vec<u8>) -> Option<()> {
        let (&letter, mut body) = record.get(4..)?.split_first()?;
        if letter == b'R' {
            let oid = Oid(body.try_get_u32().ok()?);
            // Two names and the letter of the identity precede the number of columns.
            let mut rest = body.splitn(3, |byte| *byte == 0).nth(2)?.get(1..)?;
            self.current = Some((oid, rest.try_get_u32().ok()? as usize));
        }
        let current = self.current.filter(|_| letter != b'T');
        match current.and_then(|(oid, width)| Some((self.tables.get(&oid)?, width))) {
            None => out.put_slice(record),
            Some((form, _)) if letter == b'R' => out.put_slice(&form.description),
            Some((form, width)) => {
                let mut new = vec![letter];
                if matches!(letter, b'K' | b'D' | b'd') {
                    body = form.widen(body, width, true, &mut new)?;
                }
                if !matches!(letter, b'D' | b'd') {
                    form.widen(body, width, false, &mut new)?;
                }
                out.put_u32(u32::try_from(new.len()).ok()?);
                out.append(&mut new);
            }
        }
        Some(())
    }
}

impl Redescription {
    /// Copies a row of `width` columns and adds the others. Returns what follows it.
    fn widen<'b>(
        &self,
        body: &'b [u8],
        width: usize,
        is_identity: bool,
        out: &mut Vec<u8>,
    ) -> Option<&'b [u8]> {
        let mut rest = body;
        for _ in 0..width {
            if rest.try_get_u8().ok()? == b't' {
                let length = rest.try_get_u32().ok()? as usize;
                rest = rest.get(length..)?;
            }
        }
        out.put_slice(&body[..body.len() - rest.len()]);
        for (is_key, value) in self.columns.get(width..)? {
            match is_identity && !is_key {
                true => out.put_u8(b'n'),
                false => out.put_slice(value),
            }
        }
        Some(rest)
    }
}
