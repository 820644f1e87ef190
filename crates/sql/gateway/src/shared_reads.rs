//! Batches the reads of several sessions into one, with one snapshot and one admission.
//!
//! The first reader opens a group, yields once, closes the group and then sends the request. So the
//! snapshot is chosen after each member has asked, and is as recent as one of its own would be.
//!
//! One member must not harm the others. If the request fails, takes long or is cancelled, each
//! reads alone. And only readers whose own keys have to wait share a request: groups for a call of
//! the local replica are separate.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use meridian_client::{Client, Error, Execute, Key, Timestamp};
use meridian_sql::store::Found;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

/// The limit of readers that join the first one. A call reads at most 128 keys.
const MAX_MEMBERS: usize = 120;
/// A reader with more keys reads alone.
const MAX_KEYS: usize = 8;
/// How long a group waits for its answer. The range of one key may be unavailable.
const GROUP_TIMEOUT: Duration = Duration::from_millis(50);
/// How long all read alone after a group has timed out.
const SUSPENSION: Duration = Duration::from_secs(1);
/// After so many lone readers, only one in so many opens a group, because its yield costs a system
/// call.
const LONE_READERS: u64 = 16;
/// Of lone readers, one in so many opens a group for a call, where there is less to save.
const LONE_CALLERS: u64 = 256;

/// The reads of a process that need no transaction.
pub(crate) struct SharedReads {
    client: Client,
    calls: Groups,
    requests: Groups,
}

/// Gathers readers, in one group at a time.
struct Groups {
    /// Of lone readers, one in so many opens a group.
    period: u64,
    state: Mutex<State>,
    /// The members of the last group whose first reader had to wait too, until a call succeeds.
    delayed: AtomicU64,
}

#[derive(Default)]
struct State {
    /// The members of the open group. Invariant: its request is not sent yet.
    group: Option<Vec<Member>>,
    suspended_until: Option<Instant>,
    /// The readers since one has last joined a group.
    lone_readers: u64,
}

struct Member {
    keys: Vec<Bytes>,
    answer: oneshot::Sender<Found>,
}

enum Role<'a> {
    First(OpenGroup<'a>),
    Member(oneshot::Receiver<Found>),
    Alone,
}

/// Closes the group also if its first reader is cancelled.
struct OpenGroup<'a>(Option<&'a Groups>);

impl OpenGroup<'_> {
    /// Lets others join, and closes the group. `None` if nobody has joined.
    async fn gather(mut self, own: &[Bytes]) -> Option<ClosedGroup> {
        tokio::task::yield_now().await;
        let members = self.close();
        if members.is_empty() {
            return None;
        }
        // Nearly all ask for the catalog's version and the layers, which need no sorting then.
        let asked = members.iter().flat_map(|member| &member.keys);
        let mut keys: Vec<Bytes> = asked.filter(|key| !own.contains(key)).cloned().collect();
        keys.sort_unstable();
        keys.dedup();
        let sorted = keys.len();
        keys.extend_from_slice(own);
        Some(ClosedGroup {
            members,
            keys,
            sorted,
        })
    }

    fn close(&mut self) -> Vec<Member> {
        let members = self.0.take().and_then(|groups| groups.state.lock().group.take());
        members.unwrap_or_default()
    }
}

impl Drop for OpenGroup<'_> {
    fn drop(&mut self) {
        self.close();
    }
}

struct ClosedGroup {
    members: Vec<Member>,
    /// `sorted` keys that only members read, then those of the first reader.
    keys: Vec<Bytes>,
    sorted: usize,
}

impl ClosedGroup {
    /// Answers the members, and returns the values of the first reader.
    fn answer(self, found: &Found) -> Option<Found> {
        let (others, own) = self.keys.split_at(self.sorted);
        let value = |key: &Bytes| {
            let index = match own.iter().position(|known| known == key) {
                Some(index) => self.sorted + index,
                None => others.binary_search(key).ok()?,
            };
            found.values.get(index).cloned()
        };
        let answer = |keys: &[Bytes]| {
            let values = keys.iter().map(value).collect::<Option<Vec<_>>>()?;
            Some(Found { values, at: found.at })
        };
        for member in self.members {
            // It may have been cancelled.
            let _ = member.answer.send(answer(&member.keys)?);
        }
        answer(own)
    }
}

impl Groups {
    fn new(period: u64) -> Self {
        Self {
            period,
            state: Mutex::default(),
            delayed: AtomicU64::new(0),
        }
    }

    fn join(&self, keys: &[Bytes]) -> Role<'_> {
        let state = &mut *self.state.lock();
        state.suspended_until.take_if(|until| *until <= Instant::now());
        if keys.len() > MAX_KEYS || state.suspended_until.is_some() {
            return Role::Alone;
        }
        match &mut state.group {
            None => {
                state.lone_readers += 1;
                if state.lone_readers > LONE_READERS && !state.lone_readers.is_multiple_of(self.period) {
                    return Role::Alone;
                }
                state.group = Some(Vec::new());
                Role::First(OpenGroup(Some(self)))
            }
            Some(members) if members.len() < MAX_MEMBERS => {
                let (answer, answered) = oneshot::channel();
                let keys = keys.to_vec();
                members.push(Member { keys, answer });
                state.lone_readers = 0;
                Role::Member(answered)
            }
            Some(_) => Role::Alone,
        }
    }

    /// Reads by `read_now`, in a group if possible. `None` if these keys alone have to wait.
    async fn call(&self, keys: &[Bytes], read_now: impl Fn(&[Bytes]) -> Option<Found>) -> Option<Found> {
        let mut members = 0;
        let shared = match self.join(keys) {
            Role::First(group) => group.gather(keys).await.and_then(|group| {
                let found = read_now(&group.keys);
                members = group.members.len() as u64;
                self.note_saved(if found.is_some() { members } else { 0 });
                group.answer(&found?)
            }),
            Role::Member(answer) => answer.await.ok(),
            Role::Alone => None,
        };
        let found = shared.or_else(|| read_now(keys));
        // Away from the owner, all wait whenever the closed timestamp runs out, even without
        // writes. Groups pay again as soon as the next one has arrived.
        if found.is_none() && members > 0 {
            self.delayed.store(members, Relaxed);
        } else if found.is_some() && self.delayed.load(Relaxed) > 0 {
            let delayed = self.delayed.swap(0, Relaxed);
            if delayed > 0 {
                self.note_saved(delayed);
            }
        }
        found
    }

    /// Each saved call pays for about one more yield.
    fn note_saved(&self, calls: u64) {
        self.state.lock().lone_readers = LONE_READERS.saturating_sub(calls);
    }
}

impl SharedReads {
    pub(crate) fn new(client: Client) -> Self {
        Self {
            client,
            calls: Groups::new(LONE_CALLERS),
            requests: Groups::new(LONE_READERS),
        }
    }

    /// The values of the keys in one snapshot, which has all commits from before this call.
    pub(crate) async fn read(&self, keys: &[Bytes]) -> Result<Found, Error> {
        let read_now = |keys: &[Bytes]| self.read_now(keys, None);
        if let Some(found) = self.calls.call(keys, read_now).await {
            return Ok(found);
        }
        let shared = match self.requests.join(keys) {
            Role::First(group) => Box::pin(self.read_for(group, keys)).await,
            Role::Member(answer) => answer.await.ok(),
            Role::Alone => None,
        };
        match shared {
            Some(found) => Ok(found),
            // Boxed because a request is much larger than what a member needs.
            None => Box::pin(self.request(keys)).await,
        }
    }

    /// Reads alone, in the present or `at` an earlier answer's snapshot. `None` if that would wait.
    pub(crate) fn read_now(&self, keys: &[Bytes], at: Option<u64>) -> Option<Found> {
        let (values, at) = self.client.read_now(keys, at.map(Timestamp))?;
        let at = Some(at.0);
        Some(Found { values, at })
    }

    /// Answers the members, and returns the values of `own`. `None`: everyone reads alone.
    async fn read_for(&self, group: OpenGroup<'_>, own: &[Bytes]) -> Option<Found> {
        let group = group.gather(own).await?;
        let Ok(found) = timeout(GROUP_TIMEOUT, self.request(&group.keys)).await else {
            tracing::debug!("a shared read got no answer in time, so sessions read alone");
            self.requests.state.lock().suspended_until = Some(Instant::now() + SUSPENSION);
            return None;
        };
        let found = found.inspect_err(|error| tracing::debug!(%error, "a shared read failed"));
        group.answer(&found.ok()?)
    }

    async fn request(&self, keys: &[Bytes]) -> Result<Found, Error> {
        let read = keys.iter().cloned().map(Key).fold(Execute::new(), Execute::get);
        let values = self.client.execute(&read).await?.values.into_iter();
        let values = values.map(|found| found.map(|found| found.value)).collect();
        Ok(Found { values, at: None })
    }
}

#[cfg(test)]
mod tests {
    use futures::future::{join, join_all};
    use futures::poll;
    use meridian_client::fake::{FakeCluster, Fault};

    use super::*;

    /// The keys `a` and `b` have their names as values.
    async fn cluster() -> (FakeCluster, SharedReads) {
        let cluster = FakeCluster::new();
        let client = cluster.client();
        for key in ["a", "b"] {
            client.put(key, key).await.unwrap();
        }
        let reads = SharedReads::new(client);
        // So the first group that a test opens is one for a request.
        reads.calls.state.lock().lone_readers = LONE_READERS;
        (cluster, reads)
    }

    async fn read(reads: &SharedReads, key: &'static str) -> String {
        let values = reads.read(&[key.into()]).await.map(|found| found.values);
        match values.as_deref() {
            Ok([Some(value)]) => value.escape_ascii().to_string(),
            Ok(_) => "none".to_owned(),
            Err(_) => "error".to_owned(),
        }
    }

    /// For each concurrent reader, the number of the call that answers it. `busy` has to wait.
    async fn answering_calls(groups: &Groups, keys: [&'static str; 3]) -> Vec<Option<u64>> {
        let calls = std::cell::Cell::new(0_u64);
        let read_now = |keys: &[Bytes]| {
            calls.set(calls.get() + 1);
            let values = keys.iter().cloned().map(Some).collect();
            let at = Some(calls.get());
            (!keys.contains(&Bytes::from("busy"))).then_some(Found { values, at })
        };
        join_all(keys.map(|key| async move {
            let keys = [key, "version"].map(Bytes::from);
            let found = groups.call(&keys, read_now).await?;
            assert_eq!(found.values, keys.map(Some));
            found.at
        }))
        .await
    }

    #[tokio::test]
    async fn readers_share_a_call_but_do_not_wait_for_the_key_of_another() {
        let groups = Groups::new(LONE_CALLERS);
        assert_eq!(answering_calls(&groups, ["b", "c", "a"]).await, [Some(1); 3]);
        let calls = answering_calls(&groups, ["a", "busy", "b"]).await;
        assert_eq!(calls, [Some(2), None, Some(4)]);
        let opens = |_: &u64| matches!(groups.join(&[]), Role::First(_));
        assert_eq!((0..LONE_CALLERS).filter(opens).count(), 1);
    }

    #[tokio::test]
    async fn after_all_have_waited_readers_share_calls_once_one_succeeds() {
        let groups = Groups::new(LONE_CALLERS);
        assert_eq!(answering_calls(&groups, ["busy"; 3]).await, [None; 3]);
        assert!(matches!(groups.join(&[]), Role::Alone));
        let calls = answering_calls(&groups, ["a", "b", "c"]).await;
        assert_eq!(calls, [Some(1), Some(2), Some(2)]);
    }

    #[tokio::test(start_paused = true)]
    async fn readers_share_a_request_and_get_their_own_values() {
        let (cluster, reads) = cluster().await;
        let before = cluster.counters().commits;
        let found = join_all(["b", "c", "a", "b"].map(|key| read(&reads, key))).await;
        assert_eq!(found, ["b", "none", "a", "b"]);
        assert_eq!(cluster.counters().commits - before, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn lone_readers_rarely_open_a_group_until_one_is_joined() {
        let (_cluster, reads) = cluster().await;
        let opens = |_: &u64| matches!(reads.requests.join(&[]), Role::First(_));
        let groups = || (0..LONE_READERS).filter(opens).count() as u64;
        assert_eq!([groups(), groups()], [LONE_READERS, 1]);
        join_all((0..=LONE_READERS).map(|_| read(&reads, "a"))).await;
        assert_eq!(groups(), LONE_READERS);
    }

    #[tokio::test(start_paused = true)]
    async fn nobody_joins_a_request_that_was_sent() {
        let (_cluster, reads) = cluster().await;
        let mut early = Box::pin(join_all(["a", "b"].map(|key| read(&reads, key))));
        assert!(poll!(&mut early).is_pending() && poll!(&mut early).is_pending());
        tokio::time::sleep(GROUP_TIMEOUT / 2).await;
        reads.client.put("a", "new").await.unwrap();
        let (late, early) = join(read(&reads, "a"), early).await;
        assert_eq!([&early[0], &late], ["a", "new"]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_wrong_key_fails_only_its_reader() {
        let (_cluster, reads) = cluster().await;
        let found = join_all(["a", "", "b"].map(|key| read(&reads, key))).await;
        assert_eq!(found, ["a", "error", "b"]);
    }

    #[tokio::test(start_paused = true)]
    async fn members_read_alone_if_the_group_gets_no_answer() {
        let (cluster, reads) = cluster().await;
        cluster.inject([Fault::Silence]);
        let found = join_all(["a", "b"].map(|key| read(&reads, key))).await;
        assert_eq!(found, ["a", "b"]);
        assert!(matches!(reads.requests.join(&[]), Role::Alone));
        tokio::time::sleep(SUSPENSION).await;
        assert!(matches!(reads.requests.join(&[]), Role::First(_)));
    }

    #[tokio::test(start_paused = true)]
    async fn members_read_alone_if_the_first_is_cancelled() {
        let (_cluster, reads) = cluster().await;
        let [mut first, mut member] = ["a", "b"].map(|key| Box::pin(read(&reads, key)));
        assert!(poll!(&mut first).is_pending() && poll!(&mut member).is_pending());
        drop(first);
        assert_eq!(member.await, "b");
    }
}
