//! Finds the boundaries between gRPC messages in a byte stream, without decoding them.

use meridian_rpc::KvError;
use meridian_types::limits;
use tonic::Status;

/// The length of a message's header: the compression flag and the message's length.
pub(crate) const HEADER_BYTES: usize = 5;

/// Why a message cannot be accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InvalidMessage {
    /// The message is compressed, which is not supported.
    Compressed,
    /// The message has this many bytes, more than the limit.
    TooLarge(usize),
}

impl From<InvalidMessage> for Status {
    fn from(what: InvalidMessage) -> Self {
        match what {
            InvalidMessage::Compressed => Self::unimplemented("compressed requests are not supported"),
            InvalidMessage::TooLarge(got) => KvError::LimitExceeded {
                limit: "message size in bytes".to_owned(),
                allowed: limits::MAX_MESSAGE_BYTES as u64,
                got: got as u64,
            }
            .into(),
        }
    }
}

/// The length of the message that this header announces.
pub(crate) fn length(head: [u8; HEADER_BYTES]) -> Result<usize, InvalidMessage> {
    let [compressed, length @ ..] = head;
    if compressed != 0 {
        return Err(InvalidMessage::Compressed);
    }
    let length = length
        .iter()
        .fold(0usize, |length, byte| (length << 8) | usize::from(*byte));
    if length > limits::MAX_MESSAGE_BYTES {
        return Err(InvalidMessage::TooLarge(length));
    }
    Ok(length)
}

/// Follows a stream of messages that arrives in arbitrary pieces.
#[derive(Debug, Default)]
pub(crate) struct MessageBorders {
    head: [u8; HEADER_BYTES],
    /// How many bytes of the next header have arrived.
    have: usize,
    /// How many bytes of the current message are still missing.
    missing: usize,
}

impl MessageBorders {
    /// Whether the next byte begins a message.
    pub(crate) fn is_between(&self) -> bool {
        self.have == 0 && self.missing == 0
    }

    /// Processes the next piece. Fails if a message is invalid.
    pub(crate) fn check(&mut self, mut data: &[u8]) -> Result<(), Status> {
        while !data.is_empty() {
            let of_message = self.missing.min(data.len());
            self.missing -= of_message;
            data = data.get(of_message..).unwrap_or_default();
            for (slot, byte) in self.head.iter_mut().skip(self.have).zip(data) {
                *slot = *byte;
            }
            let of_head = data.len().min(HEADER_BYTES - self.have);
            self.have += of_head;
            data = data.get(of_head..).unwrap_or_default();
            if self.have == HEADER_BYTES {
                self.missing = length(self.head)?;
                self.have = 0;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(length: usize) -> Vec<u8> {
        let mut bytes = vec![0];
        bytes.extend(u32::try_from(length).unwrap().to_be_bytes());
        // This content would be an invalid header.
        bytes.extend(vec![0xff; length]);
        bytes
    }

    #[test]
    fn message_headers_are_found_in_pieces_of_any_size() {
        let good: Vec<u8> = [0, 1, 4, 5, 6, 300, 0, 0, 17]
            .into_iter()
            .flat_map(message)
            .collect();
        let mut bad = good.clone();
        bad.extend([0, 1, 0, 0, 1]);
        for piece in 1..good.len() {
            let mut frames = MessageBorders::default();
            for data in good.chunks(piece) {
                frames.check(data).unwrap();
            }
            let mut frames = MessageBorders::default();
            let refused = bad.chunks(piece).find_map(|data| frames.check(data).err());
            assert!(refused.is_some(), "pieces of {piece}");
        }
    }

    #[test]
    fn the_limit_is_the_largest_message() {
        let head = |length: usize| {
            let [a, b, c, d] = u32::try_from(length).unwrap().to_be_bytes();
            [0, a, b, c, d]
        };
        let limit = limits::MAX_MESSAGE_BYTES;
        assert_eq!(length(head(limit)), Ok(limit));
        assert_eq!(length(head(limit + 1)), Err(InvalidMessage::TooLarge(limit + 1)));
        assert_eq!(length([1, 0, 0, 0, 1]), Err(InvalidMessage::Compressed));
    }
}
