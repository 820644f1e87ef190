//! The task that keeps one call open for all watches of a client, as long as there are any.
//!
//! It fails over to the next endpoint when the call breaks, or when its server no longer advances
//! in the journal: a region that is cut off still answers. From a far endpoint it fails back to a
//! near one as soon as that advances again.

use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use meridian_rpc::direct::{self, Messages};
use meridian_rpc::v1::kv_client::KvClient;
use meridian_rpc::v1::{WatchRequest, WatchResponse, WatchStart};
use meridian_rpc::{Backoff, KvError, carry};
use meridian_types::limits::MAX_MESSAGE_BYTES;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};

use super::subscriptions::{Command, Subscription, Subscriptions};
use crate::budget::Random;
use crate::client::Inner;
use crate::pool::Targets;
use crate::session::describe;
use crate::transport::Target;

/// How long a server may stall. Longer than another region needs to take over.
const MAX_SILENCE: Duration = Duration::from_secs(6);
/// How long the call stays open without a watch. A next one then finds the server's reader running.
const LINGER: Duration = Duration::from_secs(5);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const FIRST_DELAY: Duration = Duration::from_millis(20);
const MAX_DELAY: Duration = Duration::from_secs(1);
/// The pause between two attempts to fail back to a near endpoint.
const NEAR_CHECK: Duration = Duration::from_secs(3);

/// The way to the task, which starts with the first watch and ends with the client.
#[derive(Default)]
pub(crate) struct Connection {
    commands: OnceLock<mpsc::UnboundedSender<Command>>,
    last_id: AtomicU64,
}

impl Connection {
    /// Starts a watch under a new id.
    pub(super) fn subscribe(client: &Inner, mut start: WatchStart) -> Result<Subscription, KvError> {
        let commands = client.watches.commands.get_or_init(|| {
            let (sender, commands) = mpsc::unbounded_channel();
            let task = Task {
                commands,
                targets: client.pool.targets.subscribe(),
                random: client.random.clone(),
                subscriptions: Subscriptions::default(),
            };
            carry::spawn(task.run());
            sender
        });
        start.id = client.watches.last_id.fetch_add(1, Ordering::Relaxed) + 1;
        let endpoint = client.pool.current().map(|session| session.endpoint.clone());
        Subscription::new(start, endpoint, commands.clone())
            .ok_or_else(|| KvError::invalid("the runtime of this client has ended: create another client"))
    }
}

struct Task {
    commands: mpsc::UnboundedReceiver<Command>,
    targets: watch::Receiver<Arc<Targets>>,
    random: Random,
    subscriptions: Subscriptions,
}

/// Why a call has ended.
enum Ended {
    /// There is no watch any more.
    Unused,
    /// The near endpoint with this index works again.
    NearAgain(usize),
    /// Another endpoint may work.
    Broken(String),
    /// The same call would be refused again.
    Refused(KvError),
}

impl Task {
    async fn run(mut self) {
        while let Some(command) = self.commands.recv().await {
            let Command::Start(entry) = &command else { continue };
            let is_in_use = |target: &Target| entry.endpoint.as_ref() == Some(&target.name);
            let first = self.targets.borrow().iter().position(is_in_use);
            self.subscriptions.apply(command);
            self.serve(first.unwrap_or_default()).await;
        }
    }

    /// Calls the endpoints in turn, from this one on, until there is no watch.
    async fn serve(&mut self, mut index: usize) {
        let mut backoff = Backoff::full_jitter(FIRST_DELAY, MAX_DELAY);
        let mut refusals = 0;
        while !self.subscriptions.is_empty() {
            let targets = Arc::clone(&self.targets.borrow());
            let count = targets.iter().count();
            index %= count.max(1);
            let mut has_worked = false;
            let ended = self.call(&targets, index, &mut has_worked).await;
            if has_worked {
                (backoff, refusals) = (Backoff::full_jitter(FIRST_DELAY, MAX_DELAY), 0);
            }
            match ended {
                Ended::Unused => return,
                Ended::NearAgain(near) => {
                    index = near;
                    continue;
                }
                Ended::Broken(why) => tracing::debug!(why, "the call of the watches has ended"),
                // During an upgrade, only some nodes may know the call.
                Ended::Refused(_) if refusals + 1 < count => refusals += 1,
                Ended::Refused(error) => return self.subscriptions.fail_all(&error),
            }
            index += 1;
            sleep(self.random.delay(&mut backoff, None)).await;
            while let Ok(command) = self.commands.try_recv() {
                self.subscriptions.apply(command);
            }
        }
    }

    async fn call(&mut self, targets: &Targets, index: usize, has_worked: &mut bool) -> Ended {
        let Some(target) = targets.iter().nth(index) else {
            return Ended::Broken("there is no endpoint".to_owned());
        };
        self.subscriptions.restart();
        let (requests, mut responses) = open(target);
        let is_far = index >= targets.near.len();
        let mut near_again = pin!(wait_for_near(&targets.near));
        let mut check = pin!(sleep(CHECK_INTERVAL));
        let (mut position, mut moved_at, mut used_at) = (None, Instant::now(), Instant::now());
        loop {
            tokio::select! {
                biased;
                command = self.commands.recv() => match command {
                    Some(command) => self.subscriptions.apply(command),
                    None => return Ended::Unused,
                },
                Ok(room) = requests.reserve(), if self.subscriptions.has_request() => {
                    room.send(self.subscriptions.take_request());
                    used_at = Instant::now();
                }
                response = responses.next() => {
                    let response = match response {
                        Some(Ok(response)) => response,
                        Some(Err(status)) => return ended(&target.name, &status),
                        None => return Ended::Broken(format!("{} has closed it", target.name)),
                    };
                    if position.replace(response.server_position).is_some_and(|old| old < response.server_position) {
                        (*has_worked, moved_at) = (true, Instant::now());
                    }
                    for update in response.updates {
                        if let Err(error) = self.subscriptions.on_update(update) {
                            return Ended::Refused(error);
                        }
                    }
                }
                () = &mut check => {
                    if self.subscriptions.is_empty() && used_at.elapsed() >= LINGER {
                        return Ended::Unused;
                    }
                    if moved_at.elapsed() >= MAX_SILENCE {
                        return Ended::Broken(format!("{} makes no progress", target.name));
                    }
                    check.as_mut().reset(Instant::now() + CHECK_INTERVAL);
                }
                near = &mut near_again, if is_far => return Ended::NearAgain(near),
            }
        }
    }
}

/// The two directions of a call. It begins when its responses are polled.
fn open(target: &Target) -> (mpsc::Sender<WatchRequest>, Messages<WatchResponse>) {
    let (sender, mut requests) = mpsc::channel(2);
    let requests = stream::poll_fn(move |cx| requests.poll_recv(cx)).boxed();
    let mut kv = KvClient::new(target.transport()).max_decoding_message_size(MAX_MESSAGE_BYTES);
    let opened = async move { kv.watch(direct::request(requests)).await.map(direct::replies) };
    (sender, stream::once(opened.boxed()).try_flatten().boxed())
}

fn ended(endpoint: &str, status: &Status) -> Ended {
    match KvError::from_status(status) {
        Some(
            error @ (KvError::Invalid { .. }
            | KvError::WrongCluster { .. }
            | KvError::UnsupportedFormat { .. }),
        ) => Ended::Refused(error),
        None if status.code() == Code::Unimplemented => Ended::Refused(KvError::invalid(format!(
            "{endpoint} has no watches yet: upgrade the cluster"
        ))),
        _ => Ended::Broken(format!("{endpoint}: {}", describe(status))),
    }
}

/// Returns the index of an endpoint whose server advances in the journal.
async fn wait_for_near(near: &[Target]) -> usize {
    loop {
        sleep(NEAR_CHECK).await;
        for (index, target) in near.iter().enumerate() {
            let (_requests, responses) = open(target);
            if matches!(timeout(MAX_SILENCE, gets_further(responses)).await, Ok(true)) {
                return index;
            }
        }
    }
}

async fn gets_further(mut responses: Messages<WatchResponse>) -> bool {
    let mut first = None;
    while let Some(Ok(response)) = responses.next().await {
        if *first.get_or_insert(response.server_position) < response.server_position {
            return true;
        }
    }
    false
}
