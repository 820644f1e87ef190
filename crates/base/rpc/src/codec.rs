//! Encodes and decodes the messages of all generated services.
//!
//! The bytes are those of `tonic_prost`. That codec works directly on the buffers of `tonic`, where
//! each byte of a tag or a number costs a call. This one touches them once for a small message.

use std::cell::RefCell;
use std::marker::PhantomData;

use bytes::{Buf, BufMut};
use prost::{EncodeError, Message};
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

/// A larger message is encoded in place, so that it is neither copied nor held twice.
const SCRATCH_BYTES: usize = 256 << 10;

thread_local! {
    static SCRATCH: RefCell<Vec<u8>> = RefCell::new(vec![0; SCRATCH_BYTES]);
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
        append(&message, target).map_err(|error| Status::internal(error.to_string()))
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

fn append(message: &impl Message, target: &mut impl BufMut) -> Result<(), EncodeError> {
    SCRATCH.with_borrow_mut(|scratch| {
        let mut free = scratch.as_mut_slice();
        if message.encode(&mut free).is_err() {
            return message.encode(target);
        }
        let length = SCRATCH_BYTES - free.len();
        target.put_slice(&scratch[..length]);
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_of_any_size_have_the_bytes_of_prost() {
        // Near the limit, the tag and the length take four bytes.
        for length in [300, 0, SCRATCH_BYTES - 4, SCRATCH_BYTES - 3, 5] {
            let message = "x".repeat(length);
            let mut target = Vec::<u8>::new();
            append(&message, &mut target).unwrap();
            assert_eq!(target, message.encode_to_vec());
        }
    }
}
