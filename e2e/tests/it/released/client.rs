//! A program that uses the client library as users do. It is compiled but never run. `exports.txt`
//! guards the signatures; this program also notices what they do not show, such as a future that is
//! no longer `Send`, or a type that can no longer be inferred.
//!
//! Change existing lines only if a promise is broken on purpose.
#![allow(dead_code, clippy::clone_on_copy, clippy::unwrap_used)]

use std::time::Duration;

use bytes::Bytes;
use meridian_client::proto::{
    AdoptAdjudicators, ClusterStatusResponse, FaultReport, ListAccessResponse, NewPassword, RangeMove,
    VerifyRequest, VerifyResponse,
};
use meridian_client::{
    AccessChange, Addition, AtomicOperation, Builder, Client, CommitOptions, CommitToken, Committed, Error,
    Execute, Executed, ExpiringKey, Expiry, FencedLock, Grant, Hop, HopKind, Isolation, Key, KeyRange,
    KvError, Lease, LeaseId, Lock, LockEntry, LockMode, LockOutcome, LockRequest, LockWait, LockWaiting,
    Locker, LockerId, NumberEncoding, Outcome, Predicate, RangeChange, RangesPage, RangesRequest, RangesScan,
    Result, Resumable, ResumableScan, RetryBudget, Row, Scan, ScanOptions, Snapshot, Timestamp, Trace,
    Transaction, Txn, TxnId, TxnOptions, Verification, Versioned, Watch, WatchEvent, WatchOptions,
    WatchedTransaction, Write, password_verifier,
};

fn builders(client: &Client, budget: RetryBudget) -> Result<Builder> {
    let RetryBudget {
        capacity,
        per_success,
        per_second,
    } = budget;
    let _: [f64; 3] = [capacity, per_success, per_second];
    let builder: Builder = Client::builder();
    let builder = Builder::endpoint(builder, "a:7400");
    let builder = Builder::far_endpoint(builder, String::from("b:7400"));
    let builder = Builder::deadline(builder, Duration::from_secs(1));
    let builder = Builder::retry_budget(builder, RetryBudget::default());
    let builder = Builder::sessions(builder, 2_usize);
    let builder = Builder::session_lifetime(builder, Duration::from_secs(60));
    let builder = Builder::changes_tables(builder);
    let builder = Builder::patience(builder, Duration::from_secs(1));
    let builder = Builder::seed(builder, 7_u64);
    let _: Option<String> = Client::region(client);
    Ok(builder)
}

async fn clients(builder: Builder) -> Result<Client> {
    let _: Client = Client::connect(["a:7400", "b:7400"]).await?;
    let _: Client = Client::connect(vec![String::from("a:7400")]).await?;
    let _: Client = Builder::connect(Builder::default()).await?;
    Builder::connect_lazy(builder)
}

fn secure_builders(builder: Builder) -> Builder {
    let builder = Builder::tls(builder, "certs/ca.crt");
    let builder = Builder::certificate(builder, "certs/users/alice.crt", "certs/users/alice.key");
    Builder::login(builder, "alice", String::from("secret"))
}

async fn users(client: &Client) -> Result<()> {
    let known: ListAccessResponse = Client::access(client).await?;
    let _: usize = known.users.len() + known.roles.len();
    let verifier: String = password_verifier("secret");
    let password = NewPassword {
        user: String::from("alice"),
        verifier,
    };
    Client::set_archive(client, Client::archive(client).await?).await?;
    Client::change_access(client, AccessChange::SetPassword(password)).await
}

async fn verification(client: &Client, request: VerifyRequest) -> Result<Option<VerifyResponse>> {
    let mut verification: Verification = Client::verify(client, request).await?;
    Verification::step(&mut verification).await
}

async fn leases(client: &Client, txn: &Txn, ttl: Duration) -> Result<Error> {
    let id: LeaseId = Client::grant_lease(client, ttl).await?;
    let LeaseId(number) = id;
    let _: (u64, Option<LeaseId>) = (number, id.to_string().parse().ok());
    for expiry in [Expiry::Ttl(ttl), Expiry::Lease(id)] {
        let _: Committed = Client::put_expiring(client, "key", "value", expiry).await?;
        let _: Execute = Execute::expire(Execute::new(), "key", expiry);
        Txn::expire(txn, "key", expiry).await?;
    }
    let _: Option<Lease> = Client::renew_lease(client, id).await?;
    let _: Option<(Lease, Vec<Key>)> = Client::inspect_lease(client, id).await?;
    for lease in Client::leases(client).await? {
        let Lease {
            id,
            ttl,
            remaining,
            user,
            ..
        } = lease;
        let _: (LeaseId, Duration, Duration, String) = (id, ttl, remaining, user);
    }
    for found in Client::expiring_keys(client, KeyRange::all(), 1_usize).await? {
        let ExpiringKey {
            key,
            remaining,
            lease,
            ..
        } = found;
        let _: (Key, Duration, Option<LeaseId>) = (key, remaining, lease);
    }
    let _: bool = Client::revoke_lease(client, id).await?;
    Ok(Client::keep_alive(client, id).await)
}

async fn fenced_locks(client: &Client, txn: &Txn, ttl: Duration) -> Result<()> {
    let _: Option<FencedLock> = Client::try_fenced_lock(client, "key", ttl).await?;
    let _: FencedLock = Client::fenced_lock(client, "key", ttl).await?;
    let lock: FencedLock = Client::campaign(client, "key", "value", ttl).await?;
    let (key, token): (&Key, Timestamp) = (FencedLock::key(&lock), FencedLock::token(&lock));
    let _: (LeaseId, Execute) = (FencedLock::lease(&lock), FencedLock::guarded(&lock));
    FencedLock::guard(&lock, txn).await?;
    Txn::check_version(txn, key.clone(), token).await?;
    let _: Option<Versioned> = Client::leader(client, "key").await?;
    let _: Option<Versioned> = Client::leader_change(client, "key", Some(token)).await?;
    FencedLock::lost(&lock).await;
    FencedLock::release(lock).await
}

fn refusals() -> [KvError; 2] {
    [KvError::denied("read"), KvError::unauthenticated("no login")]
}

fn transports(channel: tonic::transport::Channel) -> Result<Client> {
    let builder = Builder::transport(Client::builder(), "near", channel.clone());
    let _: Builder = Builder::far_transport(builder, String::from("far"), channel.clone());
    Client::from_transport(channel)
}

/// An error type of the user.
struct Refused;

impl From<Error> for Refused {
    fn from(_: Error) -> Self {
        Self
    }
}

async fn calls(client: &Client, token: CommitToken) -> Result<()> {
    let _: Option<Bytes> = Client::get(client, "key").await?;
    let _: Committed = Client::put(client, "key", "value").await?;
    let _: Committed = Client::put(client, vec![0_u8], vec![0_u8]).await?;
    let _: Committed = Client::put(client, String::from("key"), String::from("value")).await?;
    let _: Committed = Client::put(client, b"key", Bytes::new()).await?;
    let _: Committed = Client::delete(client, Bytes::from("key")).await?;
    let _: Vec<Row> = Client::scan(client, KeyRange::all(), ScanOptions::default()).await?;
    let _: u64 = Client::count(client, KeyRange::all()).await?;
    let _: Outcome = Client::outcome(client, token).await?;
    let _: ClusterStatusResponse = Client::cluster_status(client).await?;
    let _: FaultReport = Client::inject_fault(client, "cut", "a-b").await?;
    let changes = [
        RangeChange::Move(RangeMove {
            range: 1,
            node: "adjudicator-1".to_owned(),
        }),
        RangeChange::Split(Bytes::from("m")),
        RangeChange::Merge(Bytes::from("m")),
        RangeChange::Drain("a".to_owned()),
        RangeChange::Undrain("a".to_owned()),
        RangeChange::Adopt(AdoptAdjudicators {}),
        RangeChange::Pin(1),
        RangeChange::Unpin(1),
    ];
    for change in changes {
        let _: u64 = Client::change_ranges(client, change).await?;
    }
    let _: u32 = Client::raise_cluster_version(client).await?;
    let _: bool = Client::decommission_node(client, "node").await?;
    Client::dismiss_lost_commits(client, "node").await?;
    Client::set_nodes(client, Vec::new(), Vec::new());
    Ok(())
}

async fn transactions(client: &Client) -> Result<(), Refused> {
    let read = async |txn: Txn| -> Result<Option<Bytes>> { txn.get("key").await };
    let _: Option<Bytes> = Client::transact(client, read).await?;
    let _: Option<Bytes> = Client::transact_with(client, TxnOptions::serializable(), read).await?;
    let count: u64 = Client::try_transact(client, TxnOptions::default(), |txn: Txn| async move {
        txn.put("key", "value").await?;
        txn.get("other").await?.ok_or(Refused)?;
        Ok::<u64, Refused>(1)
    })
    .await?;
    assert_eq!(count, 1);
    let transaction: Transaction = Client::begin(client, TxnOptions::default()).await?;
    // A `Transaction` can do everything that a `Txn` can.
    let _: TxnId = transaction.id();
    let committed: Committed = Transaction::commit(transaction).await?;
    let Committed { timestamp, token } = committed;
    let _: (Timestamp, CommitToken) = (timestamp, token);
    Transaction::rollback(client.begin(TxnOptions::default()).await?).await?;
    Ok(())
}

async fn operations(txn: &Txn) -> Result<()> {
    let _: Txn = txn.clone();
    let _: TxnId = Txn::id(txn);
    let _: CommitToken = Txn::token(txn);
    let _: u32 = Txn::cluster_version(txn);
    let _: Option<Trace> = Txn::trace(txn);
    let _: Option<KvError> = Txn::failure(txn);
    if let Some(Snapshot { timestamp, age }) = Txn::snapshot(txn) {
        let _: (Timestamp, Duration) = (timestamp, age);
    }
    let _: Option<Bytes> = Txn::get(txn, "key").await?;
    let _: Option<Bytes> = Txn::get_for_update(txn, "key").await?;
    if let Some(Versioned { value, timestamp }) = Txn::get_versioned(txn, "key").await? {
        let _: (Bytes, Timestamp) = (value, timestamp);
    }
    let _: Vec<Option<Bytes>> = Txn::batch_get(txn, ["a", "b"]).await?;
    let _: Vec<Option<Bytes>> = Txn::batch_get_for_update(txn, ["a", "b"]).await?;
    let _: u64 = Txn::count(txn, KeyRange::all()).await?;
    Txn::put(txn, "key", "value").await?;
    Txn::delete(txn, "key").await?;
    let _: u64 = Txn::delete_range(txn, KeyRange::all()).await?;
    Txn::clear_range(txn, KeyRange::all()).await?;
    Txn::savepoint(txn, "here").await?;
    Txn::rollback_to(txn, String::from("here")).await
}

async fn atomics(client: &Client, txn: &Txn) -> Result<()> {
    let _: Committed = Client::add(client, "key", 1_i64).await?;
    let _: Committed = Client::min(client, "key", 1_i64).await?;
    let _: Committed = Client::max(client, "key", 1_i64).await?;
    let execute = Execute::add(Execute::new(), "key", 1_i64);
    let _: Execute = Execute::max(Execute::min(execute, "key", 1_i64), "key", 1_i64);
    Txn::add(txn, "key", 1_i64).await?;
    Txn::min(txn, "key", 1_i64).await?;
    Txn::max(txn, "key", 1_i64).await
}

async fn checks(txn: &Txn) -> Result<()> {
    let _: Option<Bytes> = Txn::get_checked(txn, "key").await?;
    let _: Vec<Option<Bytes>> = Txn::batch_get_checked(txn, ["a", "b"]).await?;
    Txn::refresh(txn, Timestamp::ZERO).await?;
    Txn::check_since(
        txn,
        Timestamp::ZERO,
        vec![Key::from("key")],
        vec![KeyRange::all()],
    )
    .await?;
    let CommitOptions {
        locker,
        fails_if_locked,
        additions,
        addition_reads,
        ..
    } = CommitOptions::default();
    let _: (Option<Locker>, bool, Vec<Addition>, Vec<Key>) =
        (locker, fails_if_locked, additions, addition_reads);
    Txn::set_commit_options(txn, CommitOptions::default());
    Ok(())
}

async fn contention(txn: &Txn, locker: &Locker, request: LockRequest) -> Result<()> {
    let CommitOptions { trace, .. } = CommitOptions::default();
    let _: (bool, Vec<Key>) = (trace, Txn::repeated_additions(txn));
    let waited = |_: Key, _: Duration| {};
    let _: LockOutcome = Locker::lock_reporting(locker, request, Some(Duration::ZERO), &waited).await?;
    Ok(())
}

async fn promised_locks(locker: &Locker, request: LockRequest) -> Result<()> {
    let _: LockOutcome = Locker::lock_promised(locker, request, None, &|_, _| {}).await?;
    let _: [bool; 2] = [Locker::is_certain(locker), Locker::confirm(locker).await];
    Ok(())
}

async fn long_transactions(builder: Builder, txn: &Txn) -> Result<()> {
    let client = Builder::pin_holder(builder, "report").connect().await?;
    let CommitOptions { ignores_locks, .. } = CommitOptions::default();
    let _: bool = ignores_locks;
    let (since, keys, ranges) = (Timestamp::ZERO, vec![Key::from("key")], vec![KeyRange::all()]);
    let _: Option<(Key, Timestamp)> = Txn::first_change(txn, since, keys.clone(), ranges.clone()).await?;
    let long: Resumable = Client::begin_resumable(&client, TxnOptions::default()).await?;
    let _: Option<(Key, Timestamp)> = Resumable::first_change(&long, since, keys, ranges).await?;
    let _: Vec<Option<Bytes>> = Resumable::batch_get(&long, &[Bytes::from("key")]).await?;
    let _: u64 = Resumable::count(&long, &KeyRange::all()).await?;
    let _: ResumableScan = Resumable::scan(&long, KeyRange::all(), ScanOptions::default()).await?;
    let mut scan = Resumable::scan_ranges(&long, RangesRequest::default()).await?;
    let _: Option<RangesPage> = ResumableScan::next_page(&mut scan).await?;
    Resumable::refresh(&long, since).await?;
    let _: (Option<Timestamp>, u32) = (Resumable::snapshot(&long), Resumable::cluster_version(&long));
    let _: (bool, Option<Txn>) = (Resumable::is_suspended(&long), Resumable::try_attach(&long));
    let _: Txn = Resumable::attach(&long).await?;
    Resumable::set_commit_options(&long, CommitOptions::default());
    let _: Committed = Resumable::commit(&long).await?;
    Resumable::rollback(&long).await?;
    Resumable::end(&long);
    Resumable::close(long).await;
    Ok(())
}

fn additions(addition: Addition) {
    let _: Option<Bytes> = Addition::repeat(&addition, b"1", b"2");
    let Addition {
        key,
        prefix,
        suffix,
        encoding,
        operation,
        operand,
        low,
        high,
    } = addition;
    let _: (Key, [usize; 2], [i64; 3]) = (key, [prefix, suffix], [operand, low, high]);
    let (AtomicOperation::Add | AtomicOperation::Min | AtomicOperation::Max) = operation;
    let _: Option<i64> = AtomicOperation::apply(operation, 1, 2);
    let (NumberEncoding::Text | NumberEncoding::Integer | NumberEncoding::Numeric) = encoding;
    if let Some((digits, scale)) = NumberEncoding::decode(encoding, b"1") {
        let _ = NumberEncoding::encode(encoding, digits, scale);
    }
}

async fn locks(client: &Client, request: LockRequest) -> Result<()> {
    let LockRequest {
        locks,
        watched,
        wait,
        is_firm,
    } = request.clone();
    let _: (Vec<KeyRange>, bool) = (watched, is_firm);
    match wait {
        LockWait::Patiently | LockWait::Briefly | LockWait::Together => {}
        LockWait::Never {
            wanted,
            unchanged_since,
        } => {
            let _: (usize, Option<Timestamp>) = (wanted, unchanged_since);
        }
    }
    let locker: Locker = Client::locker(
        client,
        LockerId {
            session: 1_u64,
            scope: 2_u64,
        },
    );
    let _: LockerId = Locker::id(&locker.clone());
    match Locker::lock(&locker, request).await? {
        LockOutcome::Granted(Grant {
            taken,
            newest,
            newest_skipped,
        }) => {
            let _: (Vec<usize>, [Timestamp; 2]) = (taken, [newest, newest_skipped]);
        }
        LockOutcome::Deadlock { cycle } => drop::<Vec<u64>>(cycle),
        LockOutcome::Unsupported => {}
    }
    let (): () = Locker::unlock(&locker, &locks).await;
    let (): () = Locker::unlock_all(&locker).await;
    for LockEntry {
        lock,
        locker,
        waiting,
    } in Client::locks(client).await?
    {
        let Lock { key, mode } = lock;
        let _: (Key, LockMode, LockerId) = (key, mode, locker);
        if let Some(LockWaiting {
            waited,
            blocked_by,
            waits_for,
        }) = waiting
        {
            let _: (Duration, [Vec<u64>; 2]) = (waited, [blocked_by, waits_for]);
        }
    }
    Ok(())
}

fn lock_modes(mode: LockMode) {
    let (LockMode::AccessShare
    | LockMode::RowShare
    | LockMode::RowExclusive
    | LockMode::ShareUpdateExclusive
    | LockMode::Share
    | LockMode::ShareRowExclusive
    | LockMode::Exclusive
    | LockMode::AccessExclusive
    | LockMode::ForKeyShare
    | LockMode::ForShare
    | LockMode::ForAddition
    | LockMode::ForNoKeyUpdate
    | LockMode::ForUpdate) = mode;
    let _: [bool; 4] = [
        LockMode::conflicts_with(mode, LockMode::ALL[0]),
        LockMode::excludes_writes(mode),
        LockMode::excludes_checks(mode),
        LockMode::permits_writes(mode),
    ];
    let _: Option<LockMode> = LockMode::from_wire(LockMode::to_wire(mode));
}

async fn scans(txn: &Txn) -> Result<()> {
    let options = ScanOptions::limit(ScanOptions::default(), 10_u64);
    let options = ScanOptions::filter(options, Predicate::Prefix(Bytes::new()));
    let options = ScanOptions::keys_only(ScanOptions::reverse(options));
    let ScanOptions {
        limit,
        reverse,
        keys_only,
        predicates,
        for_update,
    } = options.clone();
    let _: (Option<u64>, [bool; 3]) = (limit, [reverse, keys_only, for_update]);
    for predicate in predicates {
        let _: Bytes = match predicate {
            Predicate::Prefix(operand)
            | Predicate::Contains(operand)
            | Predicate::Equal(operand)
            | Predicate::NotEqual(operand)
            | Predicate::Less(operand)
            | Predicate::LessOrEqual(operand)
            | Predicate::Greater(operand)
            | Predicate::GreaterOrEqual(operand) => operand,
        };
    }
    let (): () = Txn::check_range(txn, KeyRange::all()).await?;
    let mut scan: Scan = Txn::scan(txn, KeyRange::all(), options.clone()).await?;
    if let Some(Row {
        key,
        value,
        timestamp,
    }) = Scan::next(&mut scan).await?
    {
        let _: (Key, Bytes, Timestamp) = (key, value, timestamp);
    }
    let _: Vec<Row> = Scan::next_page(&mut scan).await?;
    let _: Vec<Row> = Scan::collect(scan).await?;
    fn is_stream(_: impl futures::Stream<Item = Result<Row>> + Send) {}
    is_stream(Scan::into_stream(txn.scan(KeyRange::all(), options).await?));
    let mut request = RangesRequest::default();
    request.ranges = vec![(Bytes::from("a"), Bytes::from("b"))];
    let RangesRequest {
        ranges,
        for_update,
        program,
        first_page_rows,
        ..
    } = request.clone();
    let _: (Vec<(Bytes, Bytes)>, bool, Bytes, u64) = (ranges, for_update, program, first_page_rows);
    let mut ranges: RangesScan = Txn::scan_ranges(txn, request).await?;
    if let Some(RangesPage {
        outputs,
        rows,
        evaluated,
        ..
    }) = RangesScan::next_page(&mut ranges).await?
    {
        let _: (Vec<Bytes>, Vec<Row>, u64) = (outputs, rows, evaluated);
    }
    Ok(())
}

fn options() {
    let TxnOptions {
        isolation,
        read_only,
        at,
        max_staleness,
        min_start,
        idle_timeout,
        deadline,
        trace,
    } = TxnOptions::traced(TxnOptions::read_only());
    let _: ([Option<Timestamp>; 2], [Option<Duration>; 3]) =
        ([at, min_start], [max_staleness, idle_timeout, deadline]);
    let _: [bool; 2] = [read_only, trace];
    match isolation {
        Isolation::Snapshot | Isolation::Serializable => {}
    }
    let _: [TxnOptions; 3] = [
        TxnOptions::at(Timestamp(1)),
        TxnOptions::stale(Duration::from_secs(1)),
        TxnOptions::serializable(),
    ];
}

async fn whole_transactions(client: &Client) -> Result<()> {
    let execute: Execute = Execute::traced(Execute::serializable(Execute::new()));
    let execute = Execute::if_exists(execute, "a", true);
    let execute = Execute::if_equals(execute, "a", "value");
    let execute = Execute::if_version(execute, "a", Timestamp(1));
    let execute = Execute::get(execute, "a");
    let execute = Execute::put(execute, "a", "value");
    let execute = Execute::delete(execute, "b");
    let Executed {
        values,
        values_known,
        committed,
        trace,
    } = Client::execute(client, &execute).await?;
    let _: (Vec<Option<Versioned>>, bool, Committed) = (values, values_known, committed);
    for Hop { duration_us, .. } in trace.map(|Trace { hops, .. }| hops).into_iter().flatten() {
        let _: u64 = duration_us;
    }
    let _: HopKind = HopKind::Commit;
    Ok(())
}

fn errors(error: &Error) {
    let _: [bool; 2] = [Error::is_retryable(error), Error::is_definite(error)];
    let _: Option<CommitToken> = Error::token(error);
    let _: Option<Duration> = Error::retry_after(error);
    let _: Option<&KvError> = Error::kv(error);
    let error: &KvError = match error {
        Error::Kv(error) | Error::Refused(error) => error,
        Error::Transport { endpoint, what } => {
            let _: [&String; 2] = [endpoint, what];
            return;
        }
    };
    let _: [bool; 2] = [KvError::is_retryable(error), KvError::is_definite(error)];
    let _: Option<Duration> = KvError::retry_after(error);
    let _: &'static str = KvError::reason(error);
    let _: tonic::Code = KvError::code(error);
    let _: &[&'static str] = &KvError::REASONS;
    let _: Option<KvError> = KvError::from_status(&tonic::Status::from(error.clone()));
    let _: KvError = KvError::from_proto(&KvError::to_proto(error));
    let _: [KvError; 4] = [
        KvError::invalid("what"),
        KvError::internal(String::from("what")),
        KvError::unavailable("what"),
        KvError::overloaded("what", Duration::from_secs(1)),
    ];
    match error {
        KvError::Invalid { what } | KvError::Internal { what } => _ = what.as_str(),
        KvError::LimitExceeded { limit, allowed, got } => _ = (limit.as_str(), u64::max(*allowed, *got)),
        KvError::TransactionNotFound { txn } => _ = txn.as_str(),
        KvError::Aborted { why } => _ = why.as_str(),
        KvError::Conflict { key, with } => _ = (Key::clone(key), Timestamp::next(*with)),
        KvError::SnapshotTooOld { min_start } => _ = Timestamp::next(*min_start),
        KvError::PreconditionFailed { key, index } => _ = (Key::clone(key), u64::min(*index, 1)),
        KvError::ReadOnly => {}
        KvError::OutcomeUnknown { token } => _ = CommitToken::clone(token),
        KvError::Overloaded { what, retry_after } | KvError::Unavailable { what, retry_after } => {
            _ = (what.as_str(), Duration::as_millis(retry_after));
        }
        KvError::DeadlineExceeded { waiting_for } => _ = waiting_for.as_str(),
        KvError::WrongCluster { node, ours, theirs } => _ = [node, ours, theirs],
        KvError::UnsupportedFormat { node, ours, theirs } => _ = ([node, theirs], u32::min(*ours, 1)),
    }
}

fn outcomes(outcome: Outcome) -> Option<Timestamp> {
    match outcome {
        Outcome::Committed(timestamp) => Some(timestamp),
        Outcome::Aborted | Outcome::Forgotten => None,
    }
}

fn keys() {
    const STATIC: Key = Key::from_static(b"key");
    let Key(bytes) = STATIC;
    let key = Key::from(bytes);
    let _: &[u8] = key.as_ref();
    let _: Key = Key::successor(&key);
    let _: usize = Key::common_prefix_len(&key, &key);
    let _: [Option<Key>; 2] = [Key::from_escaped("\\x00"), Key::prefix_end(&key)];
    let range = KeyRange::new("a".into(), "b".into());
    let KeyRange { start, end } = range.clone();
    let _: (Key, Option<Key>) = (start, end);
    let _: [KeyRange; 2] = [KeyRange::point(key.clone()), KeyRange::prefix(key)];
    let _: [bool; 4] = [
        KeyRange::contains(&range, b"a"),
        KeyRange::is_empty(&range),
        KeyRange::includes(&range, &KeyRange::all()),
        KeyRange::overlaps(&range, &KeyRange::all()),
    ];
    let _: Option<Key> = KeyRange::first_outside(&range, vec![&range]);
    let _: Option<KeyRange> = KeyRange::intersection(&range, &KeyRange::all());
    let _: (std::ops::Bound<&[u8]>, std::ops::Bound<&[u8]>) = KeyRange::bounds(&range);
}

async fn watches(client: &Client) -> Result<Timestamp> {
    let _: [WatchOptions; 2] = [WatchOptions::default(), WatchOptions::after(Timestamp::ZERO)];
    let options = WatchOptions::with_tables(WatchOptions::snapshot());
    let options = WatchOptions::progress_every(options, Duration::from_secs(1));
    let mut watch: Watch = Client::watch(client, KeyRange::all(), options).await?;
    match Watch::next(&mut watch).await? {
        WatchEvent::Rows(rows) => drop::<Vec<Row>>(rows),
        WatchEvent::Transaction(txn) => {
            let WatchedTransaction {
                id,
                commit,
                cleared,
                writes,
                ..
            } = std::sync::Arc::unwrap_or_clone(txn);
            let _: (TxnId, Timestamp, Vec<KeyRange>) = (id, commit, cleared);
            for Write { key, value } in writes {
                let _: (Key, Option<Bytes>) = (key, value);
            }
        }
        WatchEvent::Progress(through) => return Ok(through),
        _ => {}
    }
    Ok(Watch::position(&watch))
}

fn timestamps(later: Timestamp) {
    let Timestamp(nanoseconds) = later;
    let second = Duration::from_secs(1);
    let _: u64 = nanoseconds;
    let _: Timestamp = Timestamp::checked_add(Timestamp::ZERO, second).unwrap();
    let _: Timestamp = Timestamp::saturating_add(Timestamp::MAX, second);
    let _: Timestamp = Timestamp::saturating_sub(later, second);
    let _: Duration = Timestamp::since(later, Timestamp::ZERO);
}

fn tokens(token: CommitToken) -> String {
    let CommitToken { txn, start, home } = token;
    let _: (Timestamp, Option<u64>) = (start, home.map(|stream| stream.0));
    let _: Option<TxnId> = TxnId::from_slice(&TxnId::to_bytes(txn));
    let _: Option<Timestamp> = TxnId::made_at(txn);
    let again: TxnId = txn.to_string().parse().unwrap();
    again.to_string()
}
