//! The stream of reads to one storage node.

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use meridian_rpc::internal::storage_client::StorageClient;
use meridian_rpc::internal::{StorageRead, StorageReadBatch, StorageReadReply, storage_read};
use meridian_rpc::{Transport, direct};
use meridian_types::limits;
use tonic::Status;

use crate::mux::{Opened, Outgoing, Protocol};

/// The stream `Storage.Read`.
pub(super) struct Read;

impl Protocol for Read {
    type Request = StorageRead;
    type Reply = StorageReadReply;

    fn set_id(request: &mut StorageRead, id: u64) {
        request.id = id;
    }

    fn id(request: &StorageRead) -> u64 {
        request.id
    }

    fn size(request: &StorageRead) -> usize {
        let content = match &request.read {
            Some(storage_read::Read::Get(get)) => get.keys.iter().map(|key| key.len() + 4).sum(),
            Some(storage_read::Read::Scan(scan)) => {
                let predicates: usize = scan.predicates.iter().map(|test| test.operand.len() + 8).sum();
                let further = scan
                    .further
                    .iter()
                    .map(|span| span.start.len() + span.end.len() + 8);
                scan.start.len() + scan.end.len() + predicates + further.sum::<usize>() + scan.program.len()
            }
            Some(storage_read::Read::Closed(closed)) => closed.start.len() + closed.end.len(),
            Some(storage_read::Read::FirstChange(request)) => prost::Message::encoded_len(request),
            Some(storage_read::Read::Pin(pin)) => prost::Message::encoded_len(pin),
            None => 0,
        };
        content + 48
    }

    fn open(
        transport: Transport,
        requests: Outgoing<StorageRead>,
    ) -> BoxFuture<'static, Result<Opened<Self>, Status>> {
        let batches = requests.map(|reads| StorageReadBatch { reads });
        let request = direct::request(batches.boxed());
        async move {
            let mut client = StorageClient::new(transport)
                .max_decoding_message_size(limits::MAX_MESSAGE_BYTES)
                .max_encoding_message_size(limits::MAX_MESSAGE_BYTES);
            let response = client.read(request).await?;
            let shortcut = direct::shortcut(&response);
            let replies = direct::replies(response).map(|batch| {
                let replies = batch?.replies.into_iter();
                Ok(replies.map(|reply| (reply.id, reply)).collect())
            });
            let incoming = replies.boxed();
            Ok(Opened { incoming, shortcut })
        }
        .boxed()
    }
}
