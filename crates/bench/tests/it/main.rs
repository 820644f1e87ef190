//! Tests the tool with embedded Meridian, which needs no other programs.

use std::time::Duration;

use clap::{Parser, ValueEnum};
use kv_bench::cli::{Action, Cli};
use kv_bench::command::bulk::SharedTable;
use kv_bench::command::compare::{RunArgs, measure_all};
use kv_bench::command::overload::{OverloadArgs, overload};
use kv_bench::command::running::RunningSystems;
use kv_bench::command::{sql, watch};
use kv_bench::measure::sql::scripts::connect;
use kv_bench::system::SystemKind;
use kv_bench::workload::Workload;
use kv_bench::workload::sql::{Isolation, SqlWorkload};

fn parsed(line: &str, dir: &std::path::Path) -> Action {
    let words = line.split_whitespace().map(str::to_owned);
    let dir = ["--dir".to_owned(), dir.display().to_string()];
    Cli::try_parse_from(words.chain(dir))
        .expect("a valid command line")
        .action
}

fn run_args(line: &str, dir: &std::path::Path) -> RunArgs {
    match parsed(line, dir) {
        Action::Run(args) => args,
        action => panic!("{action:?}"),
    }
}

#[tokio::test]
async fn a_directory_that_cannot_be_used_is_refused_before_anything_starts() {
    let dir = tempfile::tempdir().expect("a directory");
    for (flags, advice) in [
        ("recovery --cgroup", "add --part large"),
        ("recovery --reuse", "add --part large"),
        ("large --cgroup", "name a directory below"),
        ("large --meridian /bin/false --reuse", "a run with --keep"),
    ] {
        let line = format!("kv-bench scale --part {flags} {}", dir.path().display());
        let Action::Scale(args) = parsed(&line, dir.path()) else {
            panic!("{line}");
        };
        let error = kv_bench::command::scale::run(&args)
            .await
            .expect_err("it is refused");
        assert!(error.to_string().contains(advice), "{error}");
    }
}

/// Every workload runs without errors, and only transactions have aborts. The tool itself checks
/// the total of the accounts. No files are left behind.
#[tokio::test(flavor = "multi_thread")]
async fn every_workload_runs_and_the_total_of_the_accounts_is_unchanged() {
    let dir = tempfile::tempdir().unwrap();
    let line = "kv-bench run --system dev --clients 3 --seconds 0.3 --warm-up 0.05 --rounds 2 --keys 500";
    let args = run_args(line, dir.path());
    let running = RunningSystems::start(&[SystemKind::Dev], &args.common, 3)
        .await
        .unwrap();
    let mut shown = 0;
    let results = measure_all(&running, &args.load, &args.common, |_| shown += 1)
        .await
        .unwrap();
    running.stop().await;
    let workloads: Vec<&str> = results.iter().map(|result| result.workload).collect();
    assert_eq!(
        workloads,
        Vec::from_iter(Workload::value_variants().iter().copied().map(Workload::name))
    );
    assert_eq!(shown, results.len());
    for result in &results {
        assert!(result.ops_per_s > 0.0 && result.errors == 0, "{result:?}");
        assert!(0.0 < result.p50_ms && result.p50_ms <= result.p99_ms && result.p99_ms <= result.p999_ms);
        let has_transactions = ["txn", "hot", "ycsb-f", "bank"].contains(&result.workload);
        assert_eq!(result.aborts_per_commit.is_some(), has_transactions, "{result:?}");
        // Servers and clients run in one process.
        assert!(result.server_cpu_us_per_op.is_none() && result.rss_mb.is_none());
    }
    assert_eq!(
        std::fs::read_dir(dir.path()).unwrap().count(),
        0,
        "the directory must be empty"
    );
}

/// With delays each region has its own results. An open loop runs at the given rate.
#[tokio::test(flavor = "multi_thread")]
async fn regions_are_measured_separately_and_the_rate_is_kept() {
    let dir = tempfile::tempdir().unwrap();
    let line = "kv-bench run --system dev --workload put --clients 20 --seconds 1 --warm-up 0.2 --rate 40 --keys 100 \
                --regions 3 --delay a-b=10ms,a-w=5ms,b-w=5ms";
    let args = run_args(line, dir.path());
    let running = RunningSystems::start(&[SystemKind::Dev], &args.common, 20)
        .await
        .unwrap();
    let results = measure_all(&running, &args.load, &args.common, |_| ())
        .await
        .unwrap();
    running.stop().await;
    let regions: Vec<_> = results.iter().map(|result| result.region).collect();
    assert_eq!(regions, [Some("a"), Some("b")]);
    for result in results {
        assert_eq!((result.rate, result.errors), (Some(40.0), 0));
        // All 40 operations were run, the last ones perhaps after the end of the second.
        assert!(result.ops_per_s > 5.0 && result.ops_per_s <= 40.0, "{result:?}");
        // A commit needs the other region or the witness: 5 ms there and 5 ms back.
        assert!(result.p50_ms >= 10.0, "{result:?}");
    }
}

/// The tool itself fails if an acknowledged put has no event.
#[tokio::test(flavor = "multi_thread")]
async fn every_put_reaches_one_of_the_watchers() {
    let dir = tempfile::tempdir().unwrap();
    let line = "kv-bench watch --systems dev --watchers 0,1,7 --clients 3 --seconds 0.3 --warm-up 0 --rounds 1 --keys 100";
    let Action::Watch(mut args) = parsed(line, dir.path()) else {
        panic!("{line}");
    };
    let running = RunningSystems::start(&args.systems, &args.common, 3)
        .await
        .unwrap();
    // On a busy machine, one sync can outlast a short round.
    let results = loop {
        let results = watch::measure_all(&running, &args).await.unwrap();
        if results.iter().all(|result| result.puts_per_s > 0.0) || args.seconds.as_secs() > 5 {
            break results;
        }
        args.seconds *= 5;
    };
    running.stop().await;
    let watchers: Vec<u32> = results.iter().map(|result| result.watchers).collect();
    assert_eq!(watchers, [0, 1, 7]);
    for result in results {
        assert!(result.puts_per_s > 0.0 && result.errors == 0, "{result:?}");
        assert_eq!(result.sent_to_event_p99_ms.is_some(), result.watchers > 0);
        assert!(result.ack_to_event_p99_ms <= result.sent_to_event_p99_ms);
    }
}

/// Every offered operation succeeds, is refused or given up, or fails.
#[tokio::test(flavor = "multi_thread")]
async fn every_offered_operation_has_one_result() {
    let dir = tempfile::tempdir().unwrap();
    let line =
        "kv-bench overload --system dev --workload get --clients 4 --in-flight 64 --seconds 0.5 --keys 100";
    let Action::Overload(args) = parsed(line, dir.path()) else {
        panic!("{line}");
    };
    let args: OverloadArgs = OverloadArgs {
        patience: Duration::from_millis(200),
        ..args
    };
    let running = RunningSystems::start(&[SystemKind::Dev], &args.common, 4)
        .await
        .unwrap();
    let results = overload(&running, &args).await.unwrap();
    running.stop().await;
    let (steps, recovery) = &results[0];
    assert!(recovery.peak_per_s > 0.0);
    let loads: Vec<f64> = steps.iter().map(|step| step.load).collect();
    assert_eq!(loads, [0.5, 1.0, 2.0, 5.0, 10.0, 5.0, 2.0, 1.0, 0.5]);
    for step in steps {
        let offered = recovery.peak_per_s * step.load;
        assert!(
            (step.offered_per_s / offered - 1.0).abs() < 0.1,
            "{step:?}, not {offered}"
        );
        let ended = step.goodput_per_s + step.shed_per_s + step.given_up_per_s + step.errors_per_s;
        assert!((ended - step.offered_per_s).abs() <= 4.0, "{step:?}");
    }
}

/// Every statement finds its rows, and only transactions have aborts.
#[tokio::test(flavor = "multi_thread")]
async fn every_sql_workload_runs() {
    let dir = tempfile::tempdir().unwrap();
    let line = "kv-bench sql --systems dev --clients 1 --warm-up 0 --keys 500 --scale 2";
    let Action::Sql(mut args) = parsed(line, dir.path()) else {
        panic!("{line}");
    };
    let all = SqlWorkload::value_variants();
    args.workload = all.iter().copied().map(sql::Choice::Operation).collect();
    let running = sql::start(&args).await.unwrap();
    for &workload in all {
        args.workload = vec![sql::Choice::Operation(workload)];
        args.rounds.seconds = Duration::from_millis(300);
        // On a busy machine, one operation can outlast a short round.
        let result = loop {
            let result = sql::measure_all(&running, &args, |_| ()).await.unwrap().remove(0);
            assert_eq!(result.errors, 0, "{result:?}");
            if result.ops_per_s > 0.0 || args.rounds.seconds.as_secs() > 5 {
                break result;
            }
            args.rounds.seconds *= 5;
        };
        assert!(result.ops_per_s > 0.0, "{result:?}");
        assert_eq!(SqlWorkload::from_str(result.workload, false), Ok(workload));
        let blocks = ["tpcb", "simple-update", "ten-statements", "five-inserts"];
        let has_transactions = blocks.iter().any(|name| result.workload.starts_with(name));
        assert_eq!(result.aborts_per_commit.is_some(), has_transactions, "{result:?}");
    }
    let session = connect(running.systems[0].as_ref(), "public").await.unwrap();
    let audited = "SELECT count(*) > 0 AND count(*) = (SELECT count(*) FROM payment) FROM audit";
    assert_eq!(session.query_first(audited).await.unwrap(), "t");
    drop(session);
    running.stop().await;
}

/// All files load, and each query gives the same answer in all of its runs.
#[tokio::test(flavor = "multi_thread")]
async fn every_query_of_the_suites_runs() {
    let dir = tempfile::tempdir().unwrap();
    let line = "kv-bench sql --systems dev --workload everyday,reports,in-list,many-joins --rows 2000 --keys 100 \
                --timeout 120 --most-runs 2";
    let Action::Sql(args) = parsed(line, dir.path()) else {
        panic!("{line}");
    };
    let running = sql::start(&args).await.unwrap();
    let results = sql::measure_suites(&running, &args).await.unwrap();
    running.stop().await;
    let count = |workload| {
        results
            .iter()
            .filter(|result| result.workload == workload)
            .count()
    };
    assert_eq!(
        ["load", "everyday", "reports", "in-list", "many-joins"].map(count),
        [4, 54, 22, 4, 9]
    );
    for result in &results {
        assert!(result.failure.is_none() && result.p50_ms.is_some(), "{result:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tpcc_stays_consistent_and_its_checks_find_a_lost_line() {
    let dir = tempfile::tempdir().unwrap();
    let line = "kv-bench sql --systems dev --workload tpcc,tpcc-read-committed --rows 2000 --scale 2 --keys 100 \
                --clients 3 --seconds 4 --warm-up 0";
    let Action::Sql(args) = parsed(line, dir.path()) else {
        panic!("{line}");
    };
    let running = sql::start(&args).await.unwrap();
    let results = sql::measure_all(&running, &args, |_| ()).await.unwrap();
    let workloads: Vec<&str> = results.iter().map(|result| result.workload).collect();
    assert_eq!(workloads, ["tpcc", "tpcc-read-committed"]);
    for result in &results {
        assert!(result.ops_per_s > 0.0 && result.errors == 0, "{result:?}");
    }
    sql::check_consistency(&running, &args).await.unwrap();
    let session = connect(running.systems[0].as_ref(), "tpcc").await.unwrap();
    let lose = "DELETE FROM order_line WHERE (warehouse, district, order_id, line) = (1, 1, 1, 1)";
    session.query_first(lose).await.unwrap();
    let error = sql::check_consistency(&running, &args).await.unwrap_err();
    assert!(
        error.to_string().contains("an order has all its lines"),
        "{error}"
    );
    drop(session);
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_statements_leave_the_rows_of_the_writers_beside_them() {
    let dir = tempfile::tempdir().unwrap();
    let Action::Sql(args) = parsed(
        "kv-bench sql --systems dev --workload in-list --keys 500",
        dir.path(),
    ) else {
        panic!("another subcommand");
    };
    let running = sql::start(&args).await.unwrap();
    let system = running.systems[0].as_ref();
    let address = system.sql_addresses(None).unwrap()[0];
    let table = SharedTable::create(address, Isolation::Default, 200)
        .await
        .unwrap();
    for (_, statement) in table.statements() {
        table.measure(&statement, Duration::ZERO).await.unwrap();
    }
    let session = connect(system, "public").await.unwrap();
    let left = session.query_first("SELECT count(*) = 100 AND sum(amount) >= 12 FROM events");
    assert_eq!(left.await.unwrap(), "t");
    drop((table, session));
    running.stop().await;
}
