//! The contents of large objects. Only the pages that a call concerns are in memory.

use std::ops::Range;

use bytes::Bytes;
use meridian_sql_ir::large_objects::{LargeObject, MAX_BYTES, PAGE_BYTES, damaged, pages, values};
use meridian_sql_ir::store::{Pages, Scan, Transaction, pace};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use super::{LargeObjects, entry};
use crate::ExecutionContext;
use crate::rows::row_key;
use meridian_sql_ir::catalog::keys::prefix_end;

const PAGE: i64 = PAGE_BYTES as i64;
/// A value, with its header, must be shorter than 1 GiB.
const MAX_READ_BYTES: i64 = (1 << 30) - 5;

/// The number of the page with a byte, and its place there. No offset exceeds [`MAX_BYTES`].
fn place_of(offset: i64) -> (i32, usize) {
    ((offset / PAGE) as i32, (offset % PAGE) as usize)
}

/// Cuts the bytes that are written at an offset: the number of each page, where its part begins
/// there, and which of the bytes that is.
fn parts(offset: i64, length: usize) -> impl Iterator<Item = (i32, usize, Range<usize>)> {
    let mut done = 0;
    std::iter::from_fn(move || {
        let (number, at) = place_of(offset + done as i64);
        let part = done..length.min(done + PAGE_BYTES - at);
        done = part.end;
        (!part.is_empty()).then_some((number, at, part))
    })
}

fn page_key(oid: Oid, number: i32) -> Bytes {
    row_key(pages(), &[Datum::Oid(oid), Datum::Int4(number)])
}

/// The number and the bytes of a stored page.
fn decode(stored: &[u8]) -> SqlResult<(i32, Bytes)> {
    match values::<3>(stored)? {
        [_, Datum::Int4(number), Datum::Bytea(bytes)] if bytes.len() <= PAGE_BYTES => Ok((number, bytes)),
        _ => Err(damaged()),
    }
}

async fn scan(txn: &dyn Transaction, start: Bytes, end: Bytes) -> SqlResult<Box<dyn Pages>> {
    let scan = Scan {
        start,
        end,
        ..Scan::default()
    };
    txn.scan(scan).await
}

impl ExecutionContext {
    /// Up to `length` bytes of an object, from an offset on. `txn` has that version of it.
    pub(super) async fn read_contents(
        &self,
        txn: &dyn Transaction,
        object: &LargeObject,
        offset: i64,
        length: i64,
    ) -> SqlResult<Bytes> {
        let length = length.min(object.size - offset);
        if length <= 0 {
            return Ok(Bytes::new());
        }
        if length > MAX_READ_BYTES {
            return Err(
                SqlError::over_limit("large object read request is too large").hint("Read it in parts.")
            );
        }
        let mut held = self.memory.hold();
        held.add(length as usize)?;
        let mut contents = vec![0; length as usize];
        let key = |offset: i64| page_key(object.oid, place_of(offset).0);
        let mut found = scan(txn, key(offset), key(offset + length + PAGE - 1)).await?;
        while let stored = found.next().await?
            && !stored.is_empty()
        {
            for (_, page) in &stored {
                let (number, bytes) = decode(page)?;
                let start = i64::from(number) * PAGE - offset;
                let source = bytes.get((-start).max(0) as usize..).unwrap_or_default();
                let target = contents.get_mut(start.max(0) as usize..).ok_or_else(damaged)?;
                let shared = source.len().min(target.len());
                target[..shared].copy_from_slice(&source[..shared]);
            }
            pace(stored.len()).await;
        }
        Ok(contents.into())
    }
}

impl LargeObjects {
    /// The bytes of those of these pages that lie within an object.
    async fn old_pages(&self, object: &LargeObject, mut numbers: Vec<i32>) -> SqlResult<Vec<(i32, Bytes)>> {
        numbers.retain(|number| i64::from(*number) * PAGE < object.size);
        if numbers.is_empty() {
            return Ok(Vec::new());
        }
        let keys = Vec::from_iter(numbers.iter().map(|number| page_key(object.oid, *number)));
        let found = self.run.txn.get(keys, false).await?;
        found.iter().flatten().map(|stored| decode(stored)).collect()
    }

    /// Writes bytes at an offset.
    pub(super) async fn write(&self, object: &LargeObject, offset: i64, bytes: &Bytes) -> SqlResult<()> {
        let end = offset + bytes.len() as i64;
        if bytes.is_empty() {
            return Ok(());
        }
        if end > MAX_BYTES {
            let what = format!("invalid large object write request size: {}", bytes.len());
            return Err(SqlError::invalid_value(what));
        }
        let partial = parts(offset, bytes.len()).filter(|(_, _, part)| part.len() < PAGE_BYTES);
        let partial = Vec::from_iter(partial.map(|(number, ..)| number));
        let (old, writer) = (
            self.old_pages(object, partial).await?,
            self.writer(pages()).await?,
        );
        for (number, at, part) in parts(offset, bytes.len()) {
            let mut page = bytes.slice(part);
            if page.len() < PAGE_BYTES {
                let known = old.iter().find(|(known, _)| *known == number);
                let mut whole = known.map(|(_, bytes)| bytes.to_vec()).unwrap_or_default();
                whole.resize(whole.len().max(at + page.len()), 0);
                whole[at..at + page.len()].copy_from_slice(&page);
                page = whole.into();
            }
            let row = [Datum::Oid(object.oid), Datum::Int4(number), Datum::Bytea(page)];
            writer.put(entry(pages(), &row), false).await?;
            pace(1).await;
        }
        self.resize(object, object.size.max(end)).await
    }

    /// Cuts an object, or extends it with zeros.
    pub(super) async fn truncate(&self, object: &LargeObject, size: i64) -> SqlResult<()> {
        if !(0..=MAX_BYTES).contains(&size) {
            let what = format!("invalid large object truncation target: {size}");
            return Err(SqlError::invalid_value(what));
        }
        // As in PostgreSQL, a last page marks the end, even if it is empty.
        let (number, length) = place_of(size);
        let last = self.old_pages(object, vec![number]).await?.pop();
        let mut last = last.map(|(_, bytes)| bytes.to_vec()).unwrap_or_default();
        last.resize(length, 0);
        self.remove_pages(object.oid, number).await?;
        let row = [
            Datum::Oid(object.oid),
            Datum::Int4(number),
            Datum::Bytea(last.into()),
        ];
        self.writer(pages())
            .await?
            .put(entry(pages(), &row), false)
            .await?;
        self.resize(object, size).await
    }

    async fn resize(&self, object: &LargeObject, size: i64) -> SqlResult<()> {
        let new = LargeObject {
            size,
            ..object.clone()
        };
        self.replace(object, &new).await
    }

    /// Deletes the pages of an object from this one on. It may have holes, so they are looked up.
    pub(super) async fn remove_pages(&self, oid: Oid, first: i32) -> SqlResult<()> {
        let end = prefix_end(&row_key(pages(), &[Datum::Oid(oid)]));
        let writer = self.writer(pages()).await?;
        let mut found = scan(&*self.run.txn, page_key(oid, first), end).await?;
        while let stored = found.next().await?
            && !stored.is_empty()
        {
            for (key, _) in stored {
                // A slice would keep the whole page of the scan in memory.
                let key = Bytes::copy_from_slice(&key);
                writer
                    .remove(crate::Entry {
                        key,
                        ..Default::default()
                    })
                    .await?;
                pace(1).await;
            }
        }
        Ok(())
    }
}
