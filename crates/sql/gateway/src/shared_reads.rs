//! Batches the reads of several sessions into one, with one snapshot and one admission.
//!
//! The first reader opens a group, yields once, closes the group and then sends the request. So the
//! snapshot is chosen after each member has asked, and is as recent as one of its own would be.
//!
//! One member must not harm the others. If the request fails, takes long or is cancelled, each
//! reads alone.

use std::time::Duration;

use bytes::Bytes;
use meridian_client::{Client, Error, Execute, Key, Timestamp};
use meridian_sql::store::Found;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

/// The limit of readers that join the first one.
const MAX_MEMBERS: usize = 128;
/// A reader with more keys reads alone.
const MAX_KEYS: usize = 8;
/// How long a group waits for its answer. The range of one key may be unavailable.
const GROUP_TIMEOUT: Duration = Duration::from_millis(50);
/// How long all read alone after a group has timed out.
const SUSPENSION: Duration = Duration::from_secs(1);
/// After so many lone readers, only one in so many opens a group, because its yield costs a system
/// call.
const LONE_READERS: u64 = 16;

/// The reads of a process that need no transaction.
pub(crate) struct SharedReads {
    client: Client,
    state: Mutex<State>,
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
struct OpenGroup<'a>(Option<&'a SharedReads>);

impl OpenGroup<'_> {
    fn close(&mut self) -> Vec<Member> {
        let members = self.0.take().and_then(|reads| reads.state.lock().group.take());
        members.unwrap_or_default()
    }
}

impl Drop for OpenGroup<'_> {
    fn drop(&mut self) {
        self.close();
    }
}

impl SharedReads {
    pub(crate) fn new(client: Client) -> Self {
        let state = Mutex::default();
        Self { client, state }
    }

    /// The values of the keys in one snapshot, which has all commits from before this call.
    pub(crate) async fn read(&self, keys: &[Bytes]) -> Result<Found, Error> {
        let shared = match self.join(keys) {
            Role::First(group) => Box::pin(self.read_for(group, keys)).await,
            Role::Member(answer) => answer.await.ok(),
            Role::Alone => None,
        };
        match shared.or_else(|| self.read_now(keys, None)) {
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

    fn join(&self, keys: &[Bytes]) -> Role<'_> {
        let state = &mut *self.state.lock();
        state.suspended_until.take_if(|until| *until <= Instant::now());
        if keys.len() > MAX_KEYS || state.suspended_until.is_some() {
            return Role::Alone;
        }
        match &mut state.group {
            None => {
                state.lone_readers += 1;
                if state.lone_readers > LONE_READERS && !state.lone_readers.is_multiple_of(LONE_READERS) {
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

    /// Answers the members, and returns the values of `own`. `None`: everyone reads alone.
    async fn read_for(&self, mut group: OpenGroup<'_>, own: &[Bytes]) -> Option<Found> {
        tokio::task::yield_now().await;
        let members = group.close();
        if members.is_empty() {
            return None;
        }
        // Nearly all ask for the catalog's version and the layers, which need no sorting then.
        let asked = members.iter().flat_map(|member| &member.keys);
        let mut all: Vec<Bytes> = asked.filter(|key| !own.contains(key)).cloned().collect();
        all.sort_unstable();
        all.dedup();
        let sorted = all.len();
        all.extend_from_slice(own);
        let found = if let Some(found) = self.read_now(&all, None) {
            // A member has saved only a call, which pays for about one more yield.
            self.state.lock().lone_readers = LONE_READERS.saturating_sub(members.len() as u64);
            found
        } else if let Ok(found) = Box::pin(timeout(GROUP_TIMEOUT, self.request(&all))).await {
            found.ok()?
        } else {
            self.state.lock().suspended_until = Some(Instant::now() + SUSPENSION);
            return None;
        };
        let value = |key: &Bytes| {
            let index = match own.iter().position(|known| known == key) {
                Some(index) => sorted + index,
                None => all[..sorted].binary_search(key).ok()?,
            };
            found.values.get(index).cloned()
        };
        let answer = |keys: &[Bytes]| {
            let values = keys.iter().map(value).collect::<Option<Vec<_>>>()?;
            Some(Found { values, at: found.at })
        };
        for member in members {
            // It may have been cancelled.
            let _ = member.answer.send(answer(&member.keys)?);
        }
        answer(own)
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
        (cluster, SharedReads::new(client))
    }

    async fn read(reads: &SharedReads, key: &'static str) -> String {
        let values = reads.read(&[key.into()]).await.map(|found| found.values);
        match values.as_deref() {
            Ok([Some(value)]) => value.escape_ascii().to_string(),
            Ok(_) => "none".to_owned(),
            Err(_) => "error".to_owned(),
        }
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
        let opens = |_: &u64| matches!(reads.join(&[]), Role::First(_));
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
        assert!(matches!(reads.join(&[]), Role::Alone));
        tokio::time::sleep(SUSPENSION).await;
        assert!(matches!(reads.join(&[]), Role::First(_)));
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
