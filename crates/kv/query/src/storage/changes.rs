//! Asks the storage nodes for a key that has changed between two snapshots (R28).

use bytes::Bytes;
use meridian_rpc::error::KvResult;
use meridian_rpc::internal::storage_read::Read;
use meridian_rpc::internal::storage_read_reply::Result as Answer;
use meridian_rpc::v1::{FirstChangeRequest, FirstChangeResponse};
use meridian_types::{Key, KeyRange, Timestamp};
use tokio::time::Instant;

use super::{Context, StorageNodes, unexpected};
use crate::shards::Shards;
use crate::trace::Span;

impl StorageNodes {
    /// Examines all keys, and the ranges as far as one answer of their first node reaches. Both are
    /// ascending.
    pub(crate) async fn first_change(
        &self,
        (since, at): (Timestamp, Timestamp),
        (keys, ranges): (Vec<Bytes>, Vec<KeyRange>),
        deadline: Instant,
        span: &Span,
    ) -> KvResult<FirstChangeResponse> {
        let (answers, border) = loop {
            let routes = self.routes();
            let (parts, border) = divide(&routes.shards, since, keys.clone(), &ranges);
            let beside = parts.len() > 1;
            let context = Context {
                at,
                deadline,
                span,
                beside,
                is_brief: false,
            };
            if let Some(answers) = self.read_parts(&routes, &parts, &context).await? {
                break (answers, border);
            }
        };
        // The ranges come last, so the change of a key has priority over their rest.
        for answer in answers {
            match answer {
                Answer::Changed(answer) if answer.timestamp == 0 && answer.resume.is_empty() => {}
                Answer::Changed(answer) => return Ok(answer),
                _ => return Err(unexpected()),
            }
        }
        Ok(FirstChangeResponse {
            resume: border.unwrap_or_default().0,
            ..FirstChangeResponse::default()
        })
    }
}

/// The requests, each with a key of its part, and where the ranges continue after them.
fn divide(
    shards: &Shards,
    since: Timestamp,
    keys: Vec<Bytes>,
    ranges: &[KeyRange],
) -> (Vec<(Key, Read)>, Option<Key>) {
    let request = |keys, spans| {
        Read::FirstChange(FirstChangeRequest {
            since: since.0,
            keys,
            spans,
        })
    };
    let groups = shards.divide(keys).into_iter();
    let of_keys =
        groups.filter_map(|group| Some((Key(group.keys.first()?.clone()), request(group.keys, Vec::new()))));
    let mut parts: Vec<_> = of_keys.collect();
    let Some(start) = ranges.first().map(|range| range.start.clone()) else {
        return (parts, None);
    };
    let end = shards.end_of_part(&start).cloned();
    let part = KeyRange { start, end };
    let spans = ranges.iter().filter_map(|range| range.intersection(&part));
    parts.push((
        part.start.clone(),
        request(Vec::new(), spans.map(Into::into).collect()),
    ));
    let goes_on = ranges.last().is_some_and(|last| !part.includes(last));
    (parts, part.end.filter(|_| goes_on))
}
