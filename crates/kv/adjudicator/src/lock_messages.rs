//! Requests about locks as messages: from query processors, and in the state that is handed over.

use meridian_protocol::locks::{LockAction, LockerRequest};
use meridian_rpc::error::{KvError, KvResult};
use meridian_rpc::locks::CONFIRMING;
use meridian_rpc::v1::lock_request::Action;
use meridian_rpc::v1::{self, LockRequest};
use meridian_types::{Key, Lock, LockMode, LockWait, LockerId, Timestamp};

/// The value of `wanted` that makes the renewal of a bulk locker an adoption.
const ADOPTING: u32 = u32::MAX - 3;

/// Reads a request, except for its watched keys.
pub(crate) fn from_wire(request: LockRequest) -> KvResult<LockerRequest> {
    let locker: LockerId = request.locker.unwrap_or_default().try_into()?;
    let action = match request.action() {
        Action::WaitPatiently => LockAction::Take(LockWait::Patiently),
        Action::WaitBriefly => LockAction::Take(LockWait::Briefly),
        Action::WaitTogether => LockAction::Take(LockWait::Together),
        Action::Try => LockAction::Take(LockWait::Never {
            wanted: request.wanted as usize,
            unchanged_since: (request.unchanged_since != 0).then_some(Timestamp(request.unchanged_since)),
        }),
        Action::Renew if request.wanted == CONFIRMING => LockAction::Confirm,
        Action::Renew if request.wanted == ADOPTING && locker.is_bulk() => LockAction::Adopt,
        Action::Renew => LockAction::Renew,
        Action::Release => LockAction::Release,
        Action::Unspecified => return Err(KvError::invalid("the action of a lock request is unknown")),
    };
    // A page may be longer than any key.
    let read = |lock: v1::Lock| {
        if action == LockAction::Adopt
            && let Some(mode) = LockMode::from_wire(lock.mode)
        {
            return Ok(Lock {
                key: Key(lock.key),
                mode,
            });
        }
        Lock::try_from(lock)
    };
    Ok(LockerRequest {
        locker,
        action,
        locks: request.locks.into_iter().map(read).collect::<KvResult<_>>()?,
        is_firm: request.is_firm,
    })
}

/// The inverse of [`from_wire`].
pub(crate) fn to_wire(request: &LockerRequest) -> LockRequest {
    let mut message = LockRequest {
        locker: Some(request.locker.into()),
        locks: request.locks.iter().cloned().map(Into::into).collect(),
        is_firm: request.is_firm,
        ..LockRequest::default()
    };
    let action = match request.action {
        LockAction::Take(LockWait::Patiently) => Action::WaitPatiently,
        LockAction::Take(LockWait::Briefly) => Action::WaitBriefly,
        LockAction::Take(LockWait::Together) => Action::WaitTogether,
        LockAction::Take(LockWait::Never {
            wanted,
            unchanged_since,
        }) => {
            message.wanted = u32::try_from(wanted).unwrap_or(u32::MAX);
            message.unchanged_since = unchanged_since.unwrap_or_default().0;
            Action::Try
        }
        LockAction::Renew => Action::Renew,
        LockAction::Confirm => {
            message.wanted = CONFIRMING;
            Action::Renew
        }
        LockAction::Release => Action::Release,
        LockAction::Adopt => {
            message.wanted = ADOPTING;
            Action::Renew
        }
    };
    message.set_action(action);
    message
}
