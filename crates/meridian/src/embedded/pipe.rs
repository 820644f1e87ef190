//! A connection between two regions in one process: bytes arrive in order, after the link's delay.

use bytes::BytesMut;
use meridian_rpc::listen::Io;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::links::OneWayLink;

/// How much each end may write before its first byte arrives. HTTP/2 does not send more without an
/// acknowledgement, so a larger buffer would waste memory.
const BUFFER_BYTES: usize = 256 << 10;
/// The maximum size of a chunk.
const CHUNK_BYTES: usize = 64 << 10;
/// The limit of chunks in flight in one direction.
const MAX_CHUNKS: usize = 1_024;

/// Connects two ends. `there` is the link from the first to the second, `back` the opposite one.
/// Each token breaks the connection immediately, as when the machine at one end dies.
pub(super) fn connect(there: OneWayLink, back: OneWayLink, breaks: [CancellationToken; 2]) -> (Io, Io) {
    let (near, near_far) = tokio::io::duplex(BUFFER_BYTES);
    let (far, far_near) = tokio::io::duplex(BUFFER_BYTES);
    let (near_read, near_write) = tokio::io::split(near_far);
    let (far_read, far_write) = tokio::io::split(far_near);
    tokio::spawn(async move {
        let [here_breaks, there_breaks] = breaks;
        tokio::select! {
            biased;
            () = here_breaks.cancelled() => {}
            () = there_breaks.cancelled() => {}
            _ = async { tokio::join!(carry(near_read, far_write, there), carry(far_read, near_write, back)) } => {}
        }
    });
    (Box::pin(near), Box::pin(far))
}

/// Carries bytes in one direction until the sender closes it, then closes it for the receiver.
async fn carry(mut from: ReadHalf<DuplexStream>, mut to: WriteHalf<DuplexStream>, mut link: OneWayLink) {
    let (sender, mut in_transit) = mpsc::channel::<(Instant, BytesMut)>(MAX_CHUNKS);
    let departures = link.clone();
    let read = async move {
        loop {
            let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
            match from.read_buf(&mut chunk).await {
                Ok(1..) if sender.send((departures.due(), chunk)).await.is_ok() => {}
                // The sender has closed, or the receiver is gone.
                _ => break,
            }
        }
    };
    let write = async {
        while let Some((due, chunk)) = in_transit.recv().await {
            link.arrival(due).await;
            if to.write_all(&chunk).await.is_err() {
                break;
            }
        }
        // The receiver is gone: do not block the sender forever.
        drop(in_transit);
        let _ = to.shutdown().await;
    };
    tokio::join!(read, write);
}
