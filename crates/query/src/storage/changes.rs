//! Asks the storage nodes for a key that has changed between two snapshots (R28).

use futures::future::try_join_all;
use meridian_rpc::error::KvResult;
use meridian_rpc::internal::{storage_read, storage_read_reply};
use meridian_rpc::v1::{FirstChangeRequest, FirstChangeResponse};
use meridian_types::{Key, KeyRange, Timestamp};
use tokio::time::Instant;

use super::{Measured, StorageNodes, unexpected};
use crate::trace::Span;

impl StorageNodes {
    /// Examines all keys, and the ranges as far as one answer of their first node reaches. Both are
    /// ascending.
    pub(crate) async fn first_change(
        &self,
        (since, at): (Timestamp, Timestamp),
        (keys, ranges): (Vec<bytes::Bytes>, Vec<KeyRange>),
        deadline: Instant,
        span: &Span,
    ) -> KvResult<FirstChangeResponse> {
        let empty = FirstChangeRequest {
            since: since.0,
            ..FirstChangeRequest::default()
        };
        let groups = self.shards.divide(keys).into_iter();
        let of_keys = groups.filter_map(|group| {
            let (first, keys) = (Key(group.keys.first()?.clone()), group.keys);
            Some((
                first,
                FirstChangeRequest {
                    keys,
                    ..empty.clone()
                },
            ))
        });
        let mut parts: Vec<_> = of_keys.collect();
        let mut border = None;
        if let Some(start) = ranges.first().map(|range| range.start.clone()) {
            let end = self.shards.end_of_part(&start).cloned();
            let part = KeyRange { start, end };
            let spans = ranges.iter().filter_map(|range| range.intersection(&part));
            let spans = spans.map(Into::into).collect();
            parts.push((part.start.clone(), FirstChangeRequest { spans, ..empty }));
            border = part
                .end
                .clone()
                .filter(|_| ranges.last().is_some_and(|last| !part.includes(last)));
        }
        let beside = parts.len() > 1;
        let asked = parts.into_iter().map(|(key, request)| async move {
            let read = storage_read::Read::FirstChange(request);
            match self
                .read(at, &key, read, deadline, Measured { span, beside })
                .await?
            {
                storage_read_reply::Result::Changed(answer) => Ok(answer),
                _ => Err(unexpected()),
            }
        });
        // The ranges come last, so the change of a key has priority over their rest.
        let mut answers = try_join_all(asked).await?.into_iter();
        let told = answers.find(|answer| answer.timestamp != 0 || !answer.resume.is_empty());
        Ok(told.unwrap_or_else(|| FirstChangeResponse {
            resume: border.unwrap_or_default().0,
            ..FirstChangeResponse::default()
        }))
    }
}
