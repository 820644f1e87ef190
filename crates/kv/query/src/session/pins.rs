//! The operation of a session on a pin (R27). It belongs to no transaction.

use meridian_rpc::KvError;
use meridian_rpc::error::{KvResult, check_limit};
use meridian_rpc::internal::UserPin;
use meridian_rpc::v1::PinRequest;
use meridian_rpc::v1::session_reply::Reply;
use meridian_types::{ClusterVersion, limits};
use tokio::time::Instant;

use super::Session;
use super::ops::Work;
use super::table::CompletedOp;

impl Session {
    pub(super) fn pin(&self, id: u64, mut request: PinRequest, deadline: Instant) -> KvResult<Work> {
        self.processor
            .check_version("a pin", ClusterVersion::LARGE_TRANSACTIONS)?;
        let holder = request.holder.len();
        check_limit(
            "bytes of the holder of a pin",
            holder,
            limits::MAX_PIN_HOLDER_BYTES,
        )?;
        let rights = &self.client.rights;
        let keys = rights.scan(request.keys.take().unwrap_or_default().into())?;
        if keys.is_empty() {
            return Err(KvError::invalid(
                "a pin must name some keys that the user may read",
            ));
        }
        let pin = UserPin {
            user: rights.user().unwrap_or_default().to_owned(),
            pin: Some(request),
        };
        let permit = self.processor.admit()?;
        let output = self.output.clone();
        Ok(Box::pin(async move {
            let pinned = output.processor.storage.pin(pin, deadline).await;
            drop(permit);
            CompletedOp::standalone(output.answer(id, pinned.map(Reply::Pinned)).await)
        }))
    }
}
