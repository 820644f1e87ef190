//! Decides whether this archiver writes, from the recent files alone. No I/O.
//!
//! An archiver takes over when the archive has not grown for a while, and yields when one with an
//! earlier name writes too. A wrong decision costs only work, because files may overlap.

use std::time::Duration;

use meridian_types::Timestamp;
use tokio::time::Instant;

use crate::contents::Contents;

pub(super) struct Turn {
    name: String,
    takeover_after: Duration,
    is_writing: bool,
    /// The end of the archive, and when it was first seen.
    seen: Option<(Timestamp, Instant)>,
    /// The end of the newest file of an archiver with an earlier name.
    preferred: Option<Timestamp>,
}

impl Turn {
    pub fn new(name: String, interval: Duration) -> Self {
        Self {
            name,
            takeover_after: interval * 3 / 2 + Duration::from_secs(1),
            is_writing: false,
            seen: None,
            preferred: None,
        }
    }

    /// Whether to write after this listing.
    pub fn decide(&mut self, recent: &Contents, now: Instant) -> bool {
        let newest = recent.files().iter().max_by_key(|file| file.span.to);
        let head = newest.map_or(Timestamp::ZERO, |file| file.span.to);
        let earlier = recent.files().iter().filter(|file| file.tag < self.name);
        let preferred = earlier.map(|file| file.span.to).max();
        self.is_writing = match self.seen {
            None => newest.is_none_or(|file| file.tag == self.name),
            Some(_) if preferred > self.preferred => false,
            Some((seen, since)) => self.is_writing || (seen == head && now - since >= self.takeover_after),
        };
        self.preferred = self.preferred.max(preferred);
        self.seen = self.seen.filter(|(seen, _)| *seen == head).or(Some((head, now)));
        self.is_writing
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::name::{FileName, Kind, Span};

    #[test]
    fn a_standby_takes_over_after_silence_and_yields_only_to_an_earlier_name() {
        let (second, began) = (Duration::from_secs(1), Instant::now());
        let (mut turn, mut files) = (Turn::new("b".to_owned(), second), Vec::new());
        let script = [
            ("a", false),
            ("", false),
            ("", false),
            ("", true),
            ("b", true),
            ("c", true),
            ("a", false),
            ("c", false),
        ];
        for (at, (writer, expected)) in (1..).zip(script) {
            let span = Span {
                from: Timestamp::ZERO,
                to: Timestamp(u64::from(at)),
            };
            files.extend((!writer.is_empty()).then(|| FileName {
                span,
                kind: Kind::Recent,
                bytes: 0,
                tag: writer.to_owned(),
            }));
            assert_eq!(
                turn.decide(&Contents::new(files.clone()), began + second * at),
                expected,
                "second {at}"
            );
        }
    }
}
