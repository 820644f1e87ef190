//! Encodes and decodes the messages of all generated services.
//!
//! The bytes are those of `tonic_prost`. That codec works directly on the buffers of `tonic`, where
//! each byte of a tag or a number costs a call. This one touches them once for each message.

use std::cell::Cell;
use std::marker::PhantomData;

use bytes::{Buf, BufMut};
use prost::Message;
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

/// The largest buffer that a thread keeps for its next message.
const MAX_KEPT_BYTES: usize = 2 << 20;

thread_local! {
    /// Empty between messages.
    static SCRATCH: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Sends messages of type `T` and receives those of type `U`.
pub(crate) struct MessageCodec<T, U>(PhantomData<fn(T) -> U>);

impl<T, U> Default for MessageCodec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T: Message + Send + 'static, U: Message + Default + Send + 'static> Codec for MessageCodec<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = MessageCodec<T, ()>;
    type Decoder = MessageCodec<(), U>;

    fn encoder(&mut self) -> Self::Encoder {
        MessageCodec(PhantomData)
    }

    fn decoder(&mut self) -> Self::Decoder {
        MessageCodec(PhantomData)
    }
}

impl<T: Message> Encoder for MessageCodec<T, ()> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, message: T, target: &mut EncodeBuf<'_>) -> Result<(), Status> {
        append(&message, target);
        Ok(())
    }
}

impl<U: Message + Default> Decoder for MessageCodec<(), U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, source: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        let length = source.remaining();
        // This shares the buffer's memory. gRPC prescribes the code for a malformed message.
        let decoded = U::decode(source.copy_to_bytes(length));
        decoded
            .map(Some)
            .map_err(|error| Status::internal(error.to_string()))
    }
}

fn append(message: &impl Message, target: &mut impl BufMut) {
    let mut scratch = SCRATCH.take();
    // `encode` would first measure the whole message, which a buffer that grows does not need.
    message.encode_raw(&mut scratch);
    target.put_slice(&scratch);
    if scratch.capacity() <= MAX_KEPT_BYTES {
        scratch.clear();
        SCRATCH.set(scratch);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_leaves_neither_bytes_nor_a_large_buffer_behind() {
        for length in [300, 0, 5, MAX_KEPT_BYTES] {
            let message = "x".repeat(length);
            let mut target = Vec::<u8>::new();
            append(&message, &mut target);
            assert_eq!(target, message.encode_to_vec());
        }
        assert_eq!(SCRATCH.take().capacity(), 0);
    }
}
