//! Commit tokens as texts, for `SHOW meridian.commit_token` and for `kv-cli`.

use meridian_client::{CommitToken, Timestamp, TxnId};
use meridian_types::StreamId;

/// A commit token as text: `TXN:START:HOME`.
pub fn token_text(token: &CommitToken) -> String {
    format!(
        "{}:{}:{}",
        token.txn,
        token.start,
        token.home.map_or(0, |home| home.0)
    )
}

/// Parses the text of [`token_text`].
pub fn parse_token(text: &str) -> Option<CommitToken> {
    let mut parts = text.split(':');
    let token = CommitToken {
        txn: parts.next()?.parse::<TxnId>().ok()?,
        start: Timestamp(parts.next()?.parse().ok()?),
        home: Some(parts.next()?.parse().ok()?)
            .filter(|home| *home != 0)
            .map(StreamId),
    };
    parts.next().is_none().then_some(token)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn tokens_are_parsed_from_their_text() {
        for home in [None, Some(StreamId(7))] {
            let token = CommitToken {
                txn: TxnId::from_slice(&[7; 16]).unwrap(),
                start: Timestamp(12),
                home,
            };
            assert_eq!(parse_token(&token_text(&token)), Some(token));
        }
        assert_eq!(parse_token("x:1:2"), None);
        assert_eq!(parse_token("07070707-0707-0707-0707-070707070707:1"), None);
        assert_eq!(parse_token("07070707-0707-0707-0707-070707070707:1:2:3"), None);
    }
}
