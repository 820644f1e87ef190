//! The stream of reads to one storage node.

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use meridian_rpc::internal::storage_client::StorageClient;
use meridian_rpc::internal::{StorageRead, StorageReadBatch, StorageReadReply};
use meridian_rpc::{Transport, direct};
use meridian_types::limits;
use prost::Message;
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
        request.encoded_len()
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
