//! Long values go to the socket from the memory in which they are, without a copy.

use std::collections::VecDeque;

use bytes::Buf;
use meridian_sql_types::types::long::Part;

/// A shorter value is copied into its message, which saves a write.
pub(crate) const LONG_VALUE_BYTES: usize = meridian_sql_types::memory::size::UNCOPIED_BYTES;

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
        if let Some(piece) = self.0.front_mut()?.take_piece() {
            if self.0.front()?.sent_bytes() == 0 {
                self.0.pop_front();
            }
            self.0.push_front(Part::Plain(piece));
        }
        match self.0.front()? {
            Part::Plain(bytes) => Some(&bytes[..]),
            Part::Spelled(_) | Part::Printed(_) => None,
        }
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
    use bytes::Bytes;
    use meridian_sql_types::Context;
    use meridian_sql_types::charset::Charset;
    use meridian_sql_types::memory::Memory;
    use meridian_sql_types::types::long::{Long, PIECE_BYTES};

    use super::*;

    #[test]
    fn no_more_than_a_piece_is_copied() {
        let (value, mut parts) = (Bytes::from(vec![0x1f; 2 * PIECE_BYTES + 1]), Parts::default());
        parts.push(Part::Plain(value.clone()));
        let text = Long::Bytea(&value).text(Charset::UTF8, &Context::default(), Memory::new(0).hold());
        parts.push(text.unwrap().pop().unwrap());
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
