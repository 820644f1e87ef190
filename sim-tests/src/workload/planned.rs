//! An operator who makes each kind of planned change once, while one session holds promised locks
//! and another waits for them. For counting round trips, it only divides tables.

use std::rc::Rc;
use std::time::Duration;

use meridian_client::proto::RangeMove;
use meridian_client::{
    Client, Error, Key, Lock, LockMode, LockRequest, LockWait, Locker, LockerId, RangeChange,
};
use tokio::time::sleep;

use super::{Connect, Connector, Control, OPERATOR, Phase};
use crate::cluster::Shared;
use crate::plan::{ClientHost, Region};

/// Where a range is split.
const BORDER: &str = "bank/24";
/// A key on each side of it, which no client writes.
const HELD: [&str; 2] = ["bank/23-held", "bank/24-held"];
/// The services whose nodes are decommissioned. The first one owns a range by then.
const LEAVING: [&str; 3] = ["adjudicator-2", "storage-2", "journal-2"];
/// The time between two changes.
const REST: Duration = Duration::from_millis(700);

/// Takes promised locks, as `SELECT FOR UPDATE` does.
pub(super) async fn lock(client: &Client, id: LockerId, keys: [&str; 2]) -> Result<Locker, Error> {
    let lock = |key: &str| Lock {
        key: Key::from(key.as_bytes()),
        mode: LockMode::ForUpdate,
    };
    let request = LockRequest {
        locks: keys.map(lock).into(),
        watched: Vec::new(),
        wait: LockWait::Patiently,
        is_firm: true,
    };
    let locker = client.locker(id);
    locker.lock_promised(request, None, &|_, _| {}).await?;
    Ok(locker)
}

/// Makes the changes when [`Control::is_operating`] is set, and clears it.
pub async fn run(shared: Rc<Shared>, control: Rc<Control>) -> turmoil::Result {
    let client = Connector::new(OPERATOR, &shared, &ClientHost::plain()).client()?;
    let [holder, waiter] = [u64::MAX, u64::MAX - 1].map(|session| LockerId { session, scope: 1 });
    control.reached(Phase::Chaos).await;
    let holder = lock(&client, holder, HELD).await?;
    until(|| control.is_operating.get()).await;
    tokio::select! {
        biased;
        ended = lock(&client, waiter, HELD) => {
            return Err(format!("a planned change has ended the wait for a held lock: {ended:?}").into());
        }
        changed = change(&client, &shared) => changed?,
    }
    if !holder.confirm().await {
        return Err("a planned change has lost a promised lock".into());
    }
    holder.unlock_all().await;
    control.is_operating.set(false);
    Ok(())
}

/// Splits at these keys. Unlike configured ranges, the new ones mirror control keys (R36). Then it
/// serves [`Control::wanted_ranges`] until the faults end.
pub async fn split(shared: Rc<Shared>, control: Rc<Control>, borders: Vec<Key>) -> turmoil::Result {
    let client = Connector::new(OPERATOR, &shared, &ClientHost::plain()).client()?;
    control.reached(Phase::Chaos).await;
    // Mirrors need the raised cluster version, which the nodes of a new cluster learn meanwhile.
    sleep(REST).await;
    for border in borders {
        change_ranges(&client, &shared, RangeChange::Split(border.0)).await?;
    }
    while control.phase.get() == Phase::Chaos {
        let wanted = control.wanted_ranges.borrow().clone();
        for (border, region) in &wanted {
            place(&client, &shared, border, *region).await?;
        }
        control.wanted_ranges.borrow_mut().drain(..wanted.len());
        sleep(REST).await;
    }
    Ok(())
}

/// Lets a range begin at this key, and be owned in this region.
async fn place(client: &Client, shared: &Shared, border: &Key, region: Region) -> turmoil::Result {
    let range = || {
        shared
            .newest_map()
            .lookup(border)
            .cloned()
            .ok_or("no range holds the border")
    };
    if range()?.keys.start != *border {
        change_ranges(client, shared, RangeChange::Split(border.0.clone())).await?;
    }
    let (range, plan) = (range()?, &shared.plan);
    let is_there = |node: &str| plan.regions.of_node(node) == region;
    if range
        .candidates
        .first()
        .is_some_and(|node| is_there(&node.to_string()))
    {
        return Ok(());
    }
    let mut nodes = range.candidates.iter().map(ToString::to_string);
    let node = nodes
        .find(|node| is_there(node))
        .ok_or("the region has no adjudicator")?;
    let range = range.id.0;
    change_ranges(client, shared, RangeChange::Move(RangeMove { range, node })).await
}

async fn change(client: &Client, shared: &Shared) -> turmoil::Result {
    let border = Key::from(BORDER.as_bytes());
    let mut leaving = Vec::from_iter(
        LEAVING
            .iter()
            .filter_map(|name| shared.plan.node_counts.node_of(name)),
    );
    leaving.dedup();
    let move_to = |service: &str| {
        let map = shared.newest_map();
        let range = map.entries.iter().find(|range| range.set.contains(&border.0));
        RangeChange::Move(RangeMove {
            range: range.map_or(0, |range| range.id.0),
            node: shared.plan.node_counts.node_of(service).unwrap_or_default(),
        })
    };
    change_ranges(client, shared, move_to("adjudicator-1")).await?;
    change_ranges(client, shared, RangeChange::Split(border.0.clone())).await?;
    change_ranges(client, shared, move_to(LEAVING[0])).await?;
    change_ranges(client, shared, RangeChange::Merge(border.0.clone())).await?;
    change_ranges(client, shared, move_to(LEAVING[0])).await?;

    shared.members.is_operating.set(false);
    for (node, _) in shared.plan.joining() {
        tracing::info!(node, "planned change: a node joins");
        shared.members.asking.borrow_mut().insert(node.clone());
        until(|| shared.state_of(&node).is_some() && shared.are_members_settled()).await;
    }
    for node in leaving {
        tracing::info!(node, "planned change: a node leaves");
        client.decommission_node(&node).await?;
        until(|| shared.is_dismissed(&node) && shared.are_members_settled()).await;
        sleep(REST).await;
    }
    Ok(())
}

async fn change_ranges(client: &Client, shared: &Shared, change: RangeChange) -> turmoil::Result {
    tracing::info!(?change, "planned change");
    client.change_ranges(change).await?;
    sleep(REST).await;
    until(|| shared.newest_map().reshaping.pending.is_empty()).await;
    Ok(())
}

async fn until(holds: impl Fn() -> bool) {
    while !holds() {
        sleep(Duration::from_millis(50)).await;
    }
}
