//! The timeouts of calls: the one that a caller names, and the wait for an optional answer.

use std::any::type_name;
use std::fmt::Display;
use std::time::Duration;

use http::HeaderMap;
use meridian_types::NodeName;
use tonic::{Response, Status};

/// A node's answer to a call whose caller goes on without one. A failure is logged at the debug
/// level, because callers repeat such calls for as long as a node is down.
pub async fn answer_within<T>(
    limit: Duration,
    node: &NodeName,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Option<T> {
    match tokio::time::timeout(limit, call).await {
        Ok(Ok(answer)) => return Some(answer.into_inner()),
        Ok(Err(status)) => log_unanswered(node, type_name::<T>(), &status),
        Err(elapsed) => log_unanswered(node, type_name::<T>(), &elapsed),
    }
    None
}

/// The result of `call`, or `DEADLINE_EXCEEDED` if it takes longer than `limit`.
pub async fn in_time<T>(limit: Duration, call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let answer = tokio::time::timeout(limit, call).await;
    answer.map_err(|_| Status::deadline_exceeded("the node did not answer in time"))?
}

fn log_unanswered(node: &NodeName, answer: &str, error: &dyn Display) {
    tracing::debug!(%node, answer, %error, "a call got no answer");
}

/// The call's `grpc-timeout`. `None` if it has none, or a malformed one.
pub fn of_call(headers: &HeaderMap) -> Option<Duration> {
    parse(headers.get("grpc-timeout")?.to_str().ok()?)
}

/// Parses a gRPC timeout: at most eight digits and a unit.
fn parse(text: &str) -> Option<Duration> {
    let unit = text.chars().last()?;
    let digits = text.strip_suffix(unit)?;
    if digits.is_empty() || digits.len() > 8 || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let amount = digits.parse().ok()?;
    match unit {
        'H' => Some(Duration::from_secs(amount * 3_600)),
        'M' => Some(Duration::from_secs(amount * 60)),
        'S' => Some(Duration::from_secs(amount)),
        'm' => Some(Duration::from_millis(amount)),
        'u' => Some(Duration::from_micros(amount)),
        'n' => Some(Duration::from_nanos(amount)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_timeouts_are_parsed() {
        assert_eq!(parse("15S"), Some(Duration::from_secs(15)));
        assert_eq!(parse("99999999n"), Some(Duration::from_nanos(99_999_999)));
        assert_eq!(parse("2H"), Some(Duration::from_secs(7_200)));
        for bad in ["", "S", "1", "1s", "+1S", "-1S", "999999999S", "1é", "é"] {
            assert_eq!(parse(bad), None, "{bad:?}");
        }
    }
}
