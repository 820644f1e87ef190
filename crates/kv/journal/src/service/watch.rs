//! Reports committed positions to one caller.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::StreamExt;
use futures::stream::BoxStream;
use meridian_rpc::KvError;
use meridian_rpc::carry;
use meridian_rpc::error::check_limit;
use meridian_rpc::internal::{CommittedPosition, WatchBatch, WatchRequest};
use meridian_types::{Position, StreamId};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::push::{Next, QUEUE, Wait, push};
use crate::journal::{Change, Journal};

/// Sends the committed positions of the requested streams: first all of them in at least one batch,
/// then the changes.
pub fn serve(
    journal: Arc<Journal>,
    request: &WatchRequest,
) -> Result<BoxStream<'static, Result<WatchBatch, Status>>, KvError> {
    let limit = journal.config().max_streams;
    check_limit("streams of a watch", request.streams.len(), limit)?;
    let wanted: BTreeSet<StreamId> = request.streams.iter().copied().map(StreamId).collect();
    let (batches, output) = mpsc::channel(QUEUE);
    carry::spawn(send(journal, wanted, batches));
    Ok(ReceiverStream::new(output).boxed())
}

async fn send(
    journal: Arc<Journal>,
    wanted: BTreeSet<StreamId>,
    batches: mpsc::Sender<Result<WatchBatch, Status>>,
) {
    let mut seen = 0;
    let mut is_first = true;
    push(&journal, Change::Committed, batches, || {
        journal.check_serving()?;
        // Continue until a batch has wanted positions or all changes were examined: a batch without
        // wanted ones is not the end.
        loop {
            let before = seen;
            let is_wanted = |stream| wanted.is_empty() || wanted.contains(&stream);
            let (found, looked) = journal.committed_after(before, is_wanted);
            seen = looked;
            if std::mem::take(&mut is_first) || !found.is_empty() {
                let committed = found.into_iter().map(to_wire).collect();
                return Ok(Next::Message(WatchBatch { committed }));
            }
            if looked == before {
                return Ok(Next::Nothing(Wait::default()));
            }
        }
    })
    .await;
}

fn to_wire((stream, position): (StreamId, Position)) -> CommittedPosition {
    CommittedPosition {
        stream: stream.0,
        position: Some(position.into()),
    }
}
