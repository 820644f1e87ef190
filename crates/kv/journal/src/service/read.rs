//! Serves reads of a part of a stream's log.

use std::sync::Arc;

use futures::StreamExt;
use futures::stream::{self, BoxStream};
use meridian_rpc::KvError;
use meridian_rpc::internal::{self, ReadRequest, ReadResponse};
use meridian_types::{LogBase, Lsn, Position, StreamId, Timestamp};
use tonic::Status;

use crate::journal::{Detail, Journal, ReadSpan};

/// The rest of a read.
struct Reading {
    journal: Arc<Journal>,
    stream: StreamId,
    next: Lsn,
    to: Position,
    /// The base of the log, to be sent with the first entries.
    base: Option<LogBase>,
    detail: Detail,
    is_done: bool,
}

/// Sends the entries in batches, reading them as the caller consumes the stream.
pub fn serve(
    journal: Arc<Journal>,
    request: &ReadRequest,
) -> Result<BoxStream<'static, Result<ReadResponse, Status>>, KvError> {
    let stream = StreamId(request.stream);
    let to = request.to.map(Position::from);
    let from = (Lsn(request.from_lsn), Timestamp(request.from_timestamp));
    let ReadSpan { first, to, base } = journal.locate(stream, from.0, from.1, to)?;
    let reading = Reading {
        journal,
        stream,
        next: first,
        to,
        base,
        detail: match request.headers_only {
            true => Detail::Header,
            false => Detail::Whole,
        },
        is_done: false,
    };
    Ok(stream::unfold(reading, next_batch).boxed())
}

async fn next_batch(mut reading: Reading) -> Option<(Result<ReadResponse, Status>, Reading)> {
    let base = reading.base.take().map(internal::LogBase::from);
    if reading.is_done || (reading.next > reading.to.lsn && base.is_none()) {
        return None;
    }
    if reading.next > reading.to.lsn {
        let entries = Vec::new();
        return Some((Ok(ReadResponse { entries, base }), reading));
    }
    let budget = reading.journal.config().batch_bytes;
    let read = reading
        .journal
        .read_log(reading.stream, reading.next, reading.to, reading.detail, budget);
    let result = match read {
        Ok(entries) => match entries.last() {
            Some(last) => {
                reading.next = Lsn(last.lsn).next();
                Ok(ReadResponse { entries, base })
            }
            // Fail, because the caller would take an early end for the complete answer.
            None => {
                reading.is_done = true;
                let missing = format!(
                    "stream {}: this node does not hold entry {}",
                    reading.stream, reading.next
                );
                Err(KvError::unavailable(missing).into())
            }
        },
        Err(error) => {
            reading.is_done = true;
            Err(error.into())
        }
    };
    Some((result, reading))
}
