//! Serves the append stream of one owner process.

use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use meridian_rpc::KvError;
use meridian_rpc::carry;
use meridian_rpc::direct::Messages;
use meridian_rpc::dormant::Dormant;
use meridian_rpc::internal::{AppendBatch, AppendReplyBatch};
use meridian_types::NodeName;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::{JournalService, stopped_status};
use crate::journal::MAX_OWNER_BYTES;

/// The approximate memory of an append or an entry without its payload, in bytes.
const OVERHEAD_BYTES: usize = 512;

/// Handles the appends. The returned stream has the replies, in the order of the batches.
pub fn serve(
    service: JournalService,
    input: Messages<AppendBatch>,
) -> BoxStream<'static, Result<AppendReplyBatch, Status>> {
    // One slot more, for the error that ends the stream.
    let (replies, output) = mpsc::channel(service.journal.config().connection_queue.max(1) + 1);
    carry::spawn(receive(service, input, replies));
    ReceiverStream::new(output).boxed()
}

async fn receive(
    service: JournalService,
    mut input: Messages<AppendBatch>,
    replies: mpsc::Sender<Result<AppendReplyBatch, Status>>,
) {
    let journal = &service.journal;
    let mut connection = None;
    let ended = receive_all(&service, &mut input, &replies, &mut connection).await;
    if let Some(connection) = connection {
        journal.disconnect(connection);
        // No lease of this owner will say that its last entries are committed.
        journal.record_due.notify_one();
        // It may be this node that is cut off.
        journal.comparison_due.notify_one();
    }
    if let Err(status) = ended {
        // If the peer does not read the error, it still sees the end of the stream.
        let _ = replies.try_send(Err(status));
    }
}

async fn receive_all(
    service: &JournalService,
    input: &mut Messages<AppendBatch>,
    replies: &mpsc::Sender<Result<AppendReplyBatch, Status>>,
    connection: &mut Option<u64>,
) -> Result<(), Status> {
    let JournalService {
        journal,
        divergence,
        activity,
    } = service;
    let mut stopped = Dormant::new(journal.stopped().cancelled());
    let mut owner_gone = Dormant::new(replies.closed());
    loop {
        let message = tokio::select! {
            biased;
            () = &mut stopped => return Err(stopped_status(journal)),
            () = &mut owner_gone => return Ok(()),
            message = input.try_next() => message,
        };
        let message = message.inspect_err(|status| tracing::debug!(%status, "an owner's connection broke"));
        let Ok(Some(batch)) = message else { return Ok(()) };
        activity.note();
        let id = match *connection {
            Some(id) => id,
            None => {
                if batch.owner.is_empty() || batch.owner.len() > MAX_OWNER_BYTES {
                    let what = "the first message of an append stream names its owner, in at most 255 bytes";
                    return Err(KvError::invalid(what).into());
                }
                let id = *connection.insert(journal.connect(NodeName(batch.owner.clone())));
                // An owner of another history may use the same epochs, which no append shows.
                divergence.compare().await;
                id
            }
        };
        let room = tokio::select! {
            biased;
            () = &mut stopped => return Err(stopped_status(journal)),
            room = journal.room_for(message_bytes(&batch)) => room?,
        };
        let slot = tokio::select! {
            biased;
            () = &mut stopped => return Err(stopped_status(journal)),
            slot = replies.clone().reserve_owned() => slot,
        };
        // The peer closed its side.
        let Ok(slot) = slot else { return Ok(()) };
        let clearances = divergence.keep(journal.removals(&batch.appends)).await;
        journal.append(id, batch, &clearances, slot, room)?;
    }
}

/// The approximate memory of a message until it is written. Appends without entries count too,
/// because each decision keeps what is needed to undo it.
fn message_bytes(batch: &AppendBatch) -> usize {
    let entries = batch.appends.iter().flat_map(|append| &append.entries);
    let entries: usize = entries.map(|entry| entry.payload.len() + OVERHEAD_BYTES).sum();
    entries + (batch.appends.len() + 1) * OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use meridian_rpc::internal::{AppendRequest, Entry};

    use super::*;

    #[test]
    fn appends_without_entries_count_too() {
        let appends = vec![AppendRequest::default(); 1_000];
        let batch = AppendBatch {
            appends,
            ..AppendBatch::default()
        };
        assert!(message_bytes(&batch) >= 1_000 * OVERHEAD_BYTES);
        let append = AppendRequest {
            entries: vec![Entry::default(); 1_000],
            ..AppendRequest::default()
        };
        let batch = AppendBatch {
            appends: vec![append],
            ..AppendBatch::default()
        };
        assert!(message_bytes(&batch) >= 1_000 * OVERHEAD_BYTES);
    }
}
