//! Reading what a new owner needs from the adopted log: the epochs of its entries and the recent
//! outcomes.

use bytes::Bytes;
use meridian_protocol::EpochRuns;
use meridian_protocol::outcomes::Commits;
use meridian_rpc::internal::LeaseRecord;
use meridian_rpc::meta;
use meridian_types::{LogBase, Lsn, Position, RangeMap, StreamId, Timestamp, TxnId};
use prost::Message;
use tonic::{Code, Status};

use super::fence::Fence;
use super::log_end::{LogEnd, horizon};
use super::standby::StandbyLog;
use crate::context::Context;
use crate::journals::{LogReader, ReadFrom};

/// Entries that are read first, from the end of the log.
const FIRST_ROUND: u64 = 8_192;

/// The end of the adopted log.
pub(crate) struct Recovered {
    /// The entries' epochs, from the first that was read.
    pub(crate) log: EpochRuns,
    /// Where the log begins, if it was trimmed and everything after that was read.
    pub(crate) base: Option<LogBase>,
    /// The recent commits.
    pub(crate) commits: Commits,
    /// `Barred` records, in order of lsn.
    pub(crate) barred: Vec<(TxnId, Lsn)>,
    /// The outcomes of transactions that began before this may be missing: they were not read, or
    /// were trimmed. Zero when the whole log was read.
    pub(crate) outcome_low: Timestamp,
    /// The highest commit timestamp that was read. It is not above the answer to the fence, unless
    /// that was wrong.
    pub(crate) last_commit: Timestamp,
    /// A time by which the last epoch had begun, and the leases of all earlier ones had ended.
    pub(crate) opened_by: Option<Timestamp>,
    /// The last epoch is also the first.
    pub(crate) has_one_epoch: bool,
    /// The floor and the lsn of a `Sealed` record: the stream takes part in no commit any more.
    pub(crate) sealed: Option<(Timestamp, Lsn)>,
    /// The newest range map, of the meta stream.
    pub(crate) map: Option<RangeMap>,
}

/// Reads the end of the log, as far back as outcomes must be known, or only what this node has not
/// read as a standby (`known`). If the takeover fails, `known` keeps what was read.
pub(super) async fn read(
    ctx: &Context,
    stream: StreamId,
    fence: &Fence,
    known: &StandbyLog,
) -> Result<Recovered, Status> {
    let mut reading = known.take();
    read_end(ctx, stream, fence, &mut reading.end).await?;
    let map = read_map(ctx, stream, fence, &reading.end).await?;
    let end = std::mem::take(&mut reading.end);
    Ok(Recovered {
        outcome_low: end.outcome_low(),
        map,
        opened_by: end
            .last_opened
            .map(|(lease_end, _)| lease_end)
            .or(end.first_lease),
        has_one_epoch: end.last_opened.is_some_and(|(_, lsn)| lsn == Lsn(1)),
        sealed: end.sealed,
        log: end.log,
        base: end.base,
        commits: end.commits,
        barred: end.barred,
        last_commit: end.last_commit,
    })
}

async fn read_end(ctx: &Context, stream: StreamId, fence: &Fence, end: &mut LogEnd) -> Result<(), Status> {
    let horizon = horizon(ctx);
    if end.log.last() != Position::START {
        let (adopt, last) = (fence.fenced.adopt, fence.fenced.last);
        let went_on = end.read_on(ctx, stream, adopt, last, horizon).await;
        match went_on.and_then(|()| end.check_ends_at(last)) {
            Ok(()) => return Ok(()),
            Err(status) if matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded) => {
                return Err(status);
            }
            Err(status) => {
                tracing::info!(%stream, %status, "what the standby has read is of no use; reading the log again")
            }
        }
    }
    *end = LogEnd::default();
    *end = read_from_end(ctx, stream, fence, horizon).await?;
    Ok(())
}

/// Reads the newest entries, and more of them until everything recent was read. Most ranges have
/// few recent entries.
///
/// It reads from a commit that is older than the retention, not from the first recent one: a
/// `Barred` record has no timestamp, and one that follows the last old commit may be recent.
async fn read_from_end(
    ctx: &Context,
    stream: StreamId,
    fence: &Fence,
    horizon: Timestamp,
) -> Result<LogEnd, Status> {
    let (adopt, last) = (fence.fenced.adopt, fence.fenced.last);
    let newest = |entries: u64| ReadFrom::Entry(Lsn(last.lsn.0.saturating_sub(entries) + 1));
    let mut entries = FIRST_ROUND;
    let mut from = newest(entries);
    loop {
        let mut end = LogEnd::new(ctx, horizon);
        if last != Position::START {
            end.read(ctx, stream, adopt, from, last).await?;
        }
        end.check_ends_at(last)?;
        let reaches_back = from == ReadFrom::Time(horizon) || end.begins_before_horizon();
        if end.is_whole() || (reaches_back && end.last_lease.is_some()) {
            return Ok(end);
        }
        let is_first = entries == FIRST_ROUND;
        entries = entries.saturating_mul(8);
        from = match is_first && !reaches_back {
            true => ReadFrom::Time(horizon),
            false => newest(entries),
        };
    }
}

/// The range map in the log, if this is the meta stream. Fails when this node does not know the map
/// that the last owner knew.
async fn read_map(
    ctx: &Context,
    stream: StreamId,
    fence: &Fence,
    end: &LogEnd,
) -> Result<Option<RangeMap>, Status> {
    let map = match end.last_map {
        Some(lsn) => Some(meta::decode(&read_payload(ctx, stream, fence, lsn).await?)?),
        None => None,
    };
    check_map(ctx, stream, fence, end.last_lease).await?;
    Ok(map)
}

/// The payload of the entry at `lsn`.
async fn read_payload(ctx: &Context, stream: StreamId, fence: &Fence, lsn: Lsn) -> Result<Bytes, Status> {
    let (adopt, last) = (fence.fenced.adopt, fence.fenced.last);
    let mut reader = LogReader::open(ctx, adopt, stream, ReadFrom::Entry(lsn), last, false).await?;
    let entries = reader.next().await?.unwrap_or_default();
    match entries.into_iter().next().filter(|entry| entry.lsn == lsn.0) {
        Some(entry) => Ok(entry.payload),
        None => Err(Status::data_loss(format!("entry {lsn} is not there"))),
    }
}

/// Checks that this node knows the range map that the last owner used. R19 needs answers from the
/// streams that the last owner voted for: those in the map version that its last `Opened` or
/// `Lease` record names. An older map may lack some of them.
async fn check_map(ctx: &Context, stream: StreamId, fence: &Fence, lease: Option<Lsn>) -> Result<(), Status> {
    // The meta stream takes no part in commits, and the map comes from it.
    let Some(lsn) = lease.filter(|_| stream != StreamId::META) else {
        return Ok(());
    };
    let payload = read_payload(ctx, stream, fence, lsn).await?;
    let record = LeaseRecord::decode(payload)
        .map_err(|error| Status::data_loss(format!("the lease in entry {lsn} cannot be read: {error}")))?;
    let known = ctx.map.borrow().version;
    if record.map_version <= known {
        return Ok(());
    }
    Err(Status::unavailable(format!(
        "version {} of the range map is not known here yet, only version {known}",
        record.map_version
    )))
}
