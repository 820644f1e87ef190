//! The call `Verifier.Verify`, its metrics, and its part of the router's status.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use meridian_access::Rights;
use meridian_metrics::{Counter, names};
use meridian_rpc::figure;
use meridian_rpc::owner::Owners;
use meridian_rpc::v1::lost_commits_server::LostCommitsServer;
use meridian_rpc::v1::verifier_server::{self, VerifierServer};
use meridian_rpc::v1::verify_finding::Kind;
use meridian_rpc::v1::{ServiceStatus, VerifyCheck, VerifyRequest, VerifyResponse};
use meridian_rpc::{Env, KvError, Service};
use meridian_sql::engine::Engines;
use meridian_sql_gateway::Scheduler;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, sleep};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::service::RoutesBuilder;
use tonic::{Request, Response, Status};

use crate::Members;
use crate::journal::JournalCheck;
use crate::lost_commits::{self, Alarms};
use crate::run::{Call, Check, Step};
use crate::storage::StorageCheck;
use crate::tables::TablesCheck;
use crate::throttle::Throttle;

const ROLE: &str = "verify";
/// The checks with their labels.
const CHECKS: [(VerifyCheck, &str); 3] = [
    (VerifyCheck::Journal, "journal"),
    (VerifyCheck::Storage, "storage"),
    (VerifyCheck::Sql, "sql"),
];
/// The limit on concurrent calls of a router.
const MAX_CALLS: usize = 4;
/// How often a call shows that it is alive, and looks whether its caller may still make it.
const HEARTBEAT: Duration = Duration::from_secs(2);
/// For so long the status shows a violation, like the alert.
const SHOWN: Duration = Duration::from_secs(3_600);

type Checks = Vec<(VerifyCheck, Box<dyn Check>)>;
type Responses = mpsc::Sender<Result<VerifyResponse, Status>>;

/// The verifier of a router. It does nothing until it is called.
#[derive(Clone)]
pub struct Verifier(Arc<Shared>);

struct Shared {
    env: Env,
    owners: Owners,
    configured: Members,
    scheduler: Option<Arc<Scheduler>>,
    calls: Arc<Semaphore>,
    figures: Figures,
    shutdown: CancellationToken,
}

impl Verifier {
    /// `configured` counts until the cluster has stored its members. Calls end at `shutdown`.
    /// Without a scheduler, nothing interrupts the functions of users.
    pub fn new(
        env: Env,
        owners: Owners,
        configured: Members,
        scheduler: Option<Arc<Scheduler>>,
        shutdown: CancellationToken,
    ) -> Self {
        Self(Arc::new(Shared {
            env,
            owners,
            configured,
            scheduler,
            calls: Arc::new(Semaphore::new(MAX_CALLS)),
            figures: Figures::new(),
            shutdown,
        }))
    }
}

impl Shared {
    fn checks(
        &self,
        request: &VerifyRequest,
        members: &Members,
        engines: &Arc<Engines>,
    ) -> Result<Checks, KvError> {
        let distinct: BTreeSet<i32> = request.checks.iter().map(|start| start.check).collect();
        if distinct.is_empty() || distinct.len() < request.checks.len() {
            return Err(KvError::invalid("name at least one check, and each at most once"));
        }
        if !(1..=100).contains(&request.cpu_percent) {
            return Err(KvError::invalid("cpu_percent must be from 1 to 100"));
        }
        let mut checks = Vec::new();
        for start in &request.checks {
            let (env, position) = (self.env.clone(), start.position.clone());
            let check: Box<dyn Check> = match start.check() {
                VerifyCheck::Journal => {
                    Box::new(JournalCheck::new(env, self.owners.clone(), members, &position))
                }
                VerifyCheck::Storage => Box::new(StorageCheck::new(env, members, position)),
                VerifyCheck::Sql => Box::new(TablesCheck::new(
                    env,
                    members,
                    engines.clone(),
                    self.scheduler.clone(),
                    position,
                )),
                VerifyCheck::Unspecified => {
                    return Err(KvError::invalid(
                        "this router does not know one of the checks: upgrade it",
                    ));
                }
            };
            checks.push((start.check(), check));
        }
        Ok(checks)
    }

    /// Returns why the call must end, unless its caller has gone.
    async fn accompany(&self, rights: &Rights, members: &Members, responses: &Responses) -> Option<KvError> {
        loop {
            tokio::select! {
                biased;
                () = responses.closed() => return None,
                () = self.shutdown.cancelled() => return Some(KvError::unavailable("the router is stopping")),
                () = sleep(HEARTBEAT) => {}
            }
            if let Err(error) = rights.admin() {
                return Some(error);
            }
            // The caller continues at its positions, with the new ones.
            if self.configured.present(&self.env.network) != *members {
                return Some(KvError::unavailable("the members of the cluster have changed"));
            }
            // With a full queue, the caller has enough to read.
            let _ = responses.try_send(Ok(VerifyResponse::default()));
        }
    }
}

#[tonic::async_trait]
impl verifier_server::Verifier for Verifier {
    type VerifyStream = ReceiverStream<Result<VerifyResponse, Status>>;

    async fn verify(&self, request: Request<VerifyRequest>) -> Result<Response<Self::VerifyStream>, Status> {
        let (shared, rights) = (self.0.clone(), Rights::of(request.extensions()));
        let request = request.into_inner();
        if shared.shutdown.is_cancelled() {
            return Err(KvError::unavailable("the router is stopping").into());
        }
        let permit = shared.calls.clone().try_acquire_owned().map_err(|_| {
            let what = format!("the router runs {MAX_CALLS} verifications already: end one of them");
            KvError::overloaded(what, HEARTBEAT)
        })?;
        let members = shared.configured.present(&shared.env.network);
        let engines = meridian_sql_gateway::verifying_engines(&shared.env, &members.queries)
            .map_err(|error| KvError::unavailable(error.to_string()))?;
        let checks = shared.checks(&request, &members, &engines)?;
        let (responses, stream) = mpsc::channel(CHECKS.len());
        tokio::spawn(async move {
            let call = Call {
                is_continuous: request.continuous,
                throttle: Throttle::new(request.cpu_percent, checks.len()),
                engines: &engines,
                figures: &shared.figures,
                responses: &responses,
            };
            let mut running = Vec::new();
            for (kind, check) in checks {
                running.push(call.run(kind, check));
            }
            let error = tokio::select! {
                biased;
                error = shared.accompany(&rights, &members, &responses) => error,
                _ = join_all(running) => None,
            };
            drop(permit);
            if let Some(error) = error {
                let _ = responses.send(Err(error.into())).await;
            }
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}

impl Service for Verifier {
    fn role(&self) -> &'static str {
        ROLE
    }

    fn register(&self, routes: &mut RoutesBuilder) {
        routes.add_service(VerifierServer::new(self.clone()));
        let alarms = Alarms::new(&self.0.env.network, self.0.configured.journals.clone());
        routes.add_service(LostCommitsServer::new(alarms));
    }

    fn status(&self) -> ServiceStatus {
        let age = self
            .0
            .figures
            .last_violation()
            .map(|age| (figure::LAST_VIOLATION_S.to_owned(), age.as_secs()));
        ServiceStatus {
            role: ROLE.to_owned(),
            state: "ready".to_owned(),
            figures: age.into_iter().collect(),
            ..ServiceStatus::default()
        }
    }

    fn is_ready(&self) -> bool {
        true
    }

    fn is_off(&self) -> bool {
        self.0.figures.last_violation().is_none()
    }
}

/// What all calls of a router have found.
pub(crate) struct Figures {
    /// For each check: checked, violations, unchecked.
    counters: [(VerifyCheck, [Counter; 3]); CHECKS.len()],
    violated: Mutex<Option<Instant>>,
}

impl Figures {
    fn new() -> Self {
        let families = [
            &names::VERIFY_CHECKED,
            &names::VERIFY_VIOLATIONS,
            &names::VERIFY_UNCHECKED,
        ];
        Self {
            counters: CHECKS.map(|(check, label)| (check, families.map(|family| family.counter(&[label])))),
            violated: Mutex::default(),
        }
    }

    pub(crate) fn count(&self, check: VerifyCheck, step: &Step) {
        // Lost commits have their own alarm, which must end with its dismissal.
        let count = |kind| {
            step.findings
                .iter()
                .filter(|finding| finding.kind == kind && finding.rule != lost_commits::RULE)
                .count() as u64
        };
        for (_, [checked, violations, unchecked]) in self.counters.iter().filter(|(of, _)| *of == check) {
            checked.increment(step.checked);
            violations.increment(count(Kind::Violation));
            unchecked.increment(count(Kind::Unchecked));
        }
        if count(Kind::Violation) > 0 {
            *self.violated.lock() = Some(Instant::now());
        }
    }

    /// How long ago a violation was found, if it is still shown.
    fn last_violation(&self) -> Option<Duration> {
        let violated = *self.violated.lock();
        violated.map(|found| found.elapsed()).filter(|age| *age < SHOWN)
    }
}
