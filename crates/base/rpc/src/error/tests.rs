use super::*;

fn one_of_each() -> Vec<KvError> {
    let every_byte: Vec<u8> = (0..=255).collect();
    errors(&Key(every_byte.into()), || "some text: é".to_owned())
}

/// One error of each kind, with this key and this text.
fn errors(key: &Key, text: impl Fn() -> String) -> Vec<KvError> {
    let token = CommitToken {
        txn: TxnId(uuid::Uuid::from_u128(7)),
        start: Timestamp(5),
        home: Some(StreamId(3)),
    };
    vec![
        KvError::invalid(text()),
        KvError::denied(text()),
        KvError::unauthenticated(text()),
        KvError::LimitExceeded {
            limit: text(),
            allowed: 1,
            got: 2,
        },
        KvError::TransactionNotFound { txn: text() },
        KvError::Aborted { why: text() },
        KvError::Conflict {
            key: key.clone(),
            with: Timestamp(u64::MAX),
        },
        KvError::SnapshotTooOld {
            min_start: Timestamp(9),
        },
        KvError::PreconditionFailed {
            key: key.clone(),
            index: 4,
        },
        KvError::ReadOnly,
        KvError::OutcomeUnknown { token },
        KvError::OutcomeUnknown {
            token: CommitToken { home: None, ..token },
        },
        KvError::overloaded(text(), Duration::from_millis(20)),
        KvError::unavailable(text()),
        KvError::DeadlineExceeded { waiting_for: text() },
        KvError::WrongCluster {
            node: text(),
            ours: text(),
            theirs: text(),
        },
        KvError::UnsupportedFormat {
            node: text(),
            ours: 1,
            theirs: text(),
        },
        KvError::internal(text()),
    ]
}

#[test]
fn every_error_survives_statuses_and_session_messages() {
    for error in one_of_each() {
        let status = Status::from(error.clone());
        assert_eq!(KvError::from_status(&status).as_ref(), Some(&error));
        assert_eq!(status.code(), error.code());
        assert_eq!(KvError::from_proto(&error.to_proto()), error);
    }
}

/// Covers whatever clients and nodes can put into an error.
#[test]
fn every_status_is_small_even_with_long_texts() {
    let quoted = [
        vec![0xff; meridian_types::limits::MAX_KEY_BYTES],
        vec![b' '; 4_096],
        vec![b'k'; 600],
        vec![b'"'; 100_000],
    ];
    for bytes in quoted {
        let key = Key(bytes.clone().into());
        let text = || String::from_utf8_lossy(&bytes).into_owned();
        for error in errors(&key, text) {
            let status = Status::from(error.clone());
            let mut headers = HeaderMap::new();
            status.add_header(&mut headers).unwrap();
            let size: usize = headers
                .iter()
                .map(|(name, value)| name.as_str().len() + value.len() + 32)
                .sum();
            assert!(size <= 4_096, "{size} bytes: {}", error.reason());
            let read = KvError::from_status(&status).unwrap();
            assert_eq!((read.code(), read.reason()), (error.code(), error.reason()));
            if let KvError::Conflict { key: read, with } = read {
                assert!(!read.0.is_empty() && key.0.starts_with(&read.0));
                assert_eq!(with, Timestamp(u64::MAX));
                let length = format!("({} bytes)", key.0.len());
                assert!(status.message().contains(&length), "{}", status.message());
                assert!(status.message().ends_with("run it again"));
            }
            // A session message has room for every valid key.
            if let KvError::Conflict { .. } = error
                && key.0.len() <= meridian_types::limits::MAX_KEY_BYTES
            {
                assert_eq!(KvError::from_proto(&error.to_proto()), error);
            }
        }
    }
}

#[test]
fn every_reason_is_listed() {
    let mut reasons: Vec<_> = one_of_each().iter().map(KvError::reason).collect();
    reasons.dedup();
    assert_eq!(reasons, KvError::REASONS);
}

#[test]
fn transport_errors_are_not_read_as_errors_of_meridian() {
    assert_eq!(
        KvError::from_status(&Status::unavailable("connection reset")),
        None
    );
    assert_eq!(KvError::from_status(&Status::aborted("proxy says no")), None);
}

#[test]
fn aborted_transactions_are_safe_to_retry() {
    for error in one_of_each() {
        if error.code() == Code::Aborted {
            assert!(error.is_retryable() && error.is_definite(), "{error}");
        }
        if error.is_retryable() {
            assert!(error.is_definite(), "{error} may have been applied");
        }
    }
}
