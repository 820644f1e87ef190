//! Long values go to the socket from the memory in which they are, without a copy.

use std::collections::VecDeque;

use bytes::{Buf, Bytes};

/// A shorter value is copied into its message, which saves a write.
pub(crate) const LONG_VALUE_BYTES: usize = meridian_sql_types::memory::size::UNCOPIED_BYTES;
/// How many bytes become hexadecimal digits at once.
const PIECE_BYTES: usize = 32 << 10;

/// A part of a message.
pub(crate) enum Part {
    Plain(Bytes),
    /// Each byte is sent as two digits.
    Hexadecimal(Bytes),
}

impl Part {
    pub(crate) fn sent_bytes(&self) -> usize {
        match self {
            Self::Plain(bytes) => bytes.len(),
            Self::Hexadecimal(bytes) => 2 * bytes.len(),
        }
    }
}

/// Parts that the socket has not taken yet. None of them is empty.
#[derive(Default)]
pub(crate) struct Parts(VecDeque<Part>);

impl Parts {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn push(&mut self, part: Part) {
        if part.sent_bytes() > 0 {
            self.0.push_back(part);
        }
    }

    /// The next bytes for the socket.
    pub(crate) fn front(&mut self) -> Option<&[u8]> {
        if let Part::Hexadecimal(rest) = self.0.front_mut()? {
            let piece = rest.split_to(rest.len().min(PIECE_BYTES));
            if rest.is_empty() {
                self.0.pop_front();
            }
            let halves = piece.iter().flat_map(|byte| [byte >> 4, byte & 15]);
            let digits = halves.map(|half| b"0123456789abcdef"[usize::from(half)]);
            self.0.push_front(Part::Plain(digits.collect()));
        }
        let (Part::Plain(bytes) | Part::Hexadecimal(bytes)) = self.0.front()?;
        Some(&bytes[..])
    }

    /// Drops so many bytes of [`Self::front`].
    pub(crate) fn advance(&mut self, count: usize) {
        if let Some(Part::Plain(bytes)) = self.0.front_mut() {
            bytes.advance(count);
            if bytes.is_empty() {
                self.0.pop_front();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_more_than_a_piece_is_copied() {
        let (value, mut parts) = (Bytes::from(vec![0x1f; 2 * PIECE_BYTES + 1]), Parts::default());
        parts.push(Part::Plain(value.clone()));
        parts.push(Part::Hexadecimal(value.clone()));
        assert_eq!(parts.front().unwrap().as_ptr(), value.as_ptr());
        parts.advance(value.len());
        let mut sent = Vec::new();
        while let Some(front) = parts.front() {
            assert!(front.len() <= 2 * PIECE_BYTES);
            let count = front.len().min(9_999);
            sent.extend_from_slice(&front[..count]);
            parts.advance(count);
        }
        assert!(sent == b"1f".repeat(value.len()));
    }
}
