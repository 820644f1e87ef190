//! `overload`: offers a system more than it can do. First a closed loop measures the peak. Then an
//! open loop offers half of it, increases the load in steps to ten times the peak, and goes back in
//! the same steps.
//!
//! An operation succeeds, is refused by the system, fails, or is given up by the client because it
//! could not start in time. The client limits the number of operations in flight.

mod args;
mod result;
mod windows;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

pub use args::OverloadArgs;
pub use result::{RecoveryResult, StepResult};

use self::windows::{WINDOW, WindowCounts, Windows};
use super::running::RunningSystems;
use crate::error::Result;
use crate::load::open;
use crate::load::open::Schedule;
use crate::measure::{LoadOptions, measure, workers};
use crate::output::{note, note_errors, print};
use crate::procfs::{self, MachineCpu};
use crate::report::{json_line, table};
use crate::system::ClientOptions;
use crate::timer;
use crate::workload::Generators;

/// The offered load in each step, as a multiple of the peak.
const STEPS: [f64; 9] = [0.5, 1.0, 2.0, 5.0, 10.0, 5.0, 2.0, 1.0, 0.5];
/// Operations that are due within this time may start together. A wake-up for each one would cost
/// more processor time than the client itself.
const SLACK: Duration = Duration::from_micros(500);
/// The system has recovered when this many windows in a row are normal.
const NORMAL_WINDOWS: usize = 5;
/// In a normal window at least this share of the operations succeeds …
const NORMAL_SHARE: f64 = 0.95;
/// … and the 99th percentile is at most this multiple of the first step's.
const NORMAL_LATENCY: f64 = 3.0;

/// Starts the system, overloads it and prints the results.
///
/// # Errors
/// The system does not start, clients cannot connect, or the results cannot be printed.
pub async fn run(args: &OverloadArgs) -> Result<()> {
    let running = RunningSystems::start(&[args.system], &args.common, args.clients as usize).await?;
    let results = overload(&running, args).await;
    running.stop().await;
    for (steps, recovery) in results? {
        if args.common.json {
            steps.iter().try_for_each(|step| print(&json_line(step)))?;
            print(&json_line(&recovery))?;
        } else {
            print(&table(1, steps.iter().map(result::row).collect()))?;
            let time = recovery.recovery_s.map_or_else(
                || "not within the last step".to_owned(),
                |seconds| format!("{seconds:.1} s after the load was back at half of the peak"),
            );
            print(&format!("peak {:.0}/s; recovered: {time}", recovery.peak_per_s))?;
        }
    }
    Ok(())
}

/// Overloads each system. The steps are evaluated at the end, because an operation may succeed
/// after the step in which it was due.
///
/// # Errors
/// Clients cannot connect.
pub async fn overload(
    running: &RunningSystems,
    args: &OverloadArgs,
) -> Result<Vec<(Vec<StepResult>, RecoveryResult)>> {
    let timer = Some(timer::with_slack(SLACK)?);
    let mut all = Vec::new();
    for system in &running.systems {
        let name = system.kind().name();
        let size = args.common.data_size();
        let load = LoadOptions {
            seed: args.common.seed,
            number: 1,
            clients: args.clients as usize,
            warm_up: args.seconds / 2,
            length: args.seconds,
            rate: None,
        };
        let region = running.regions.of_clients().into_iter().flatten().next();
        let (summaries, _) = measure(system.as_ref(), &[region], args.workload, size, load).await?;
        let peak = summaries[0].rate().max(1.0);
        note(&format!(
            "{name}: peak {peak:.0}/s, now offering up to ten times as much"
        ));
        let options = ClientOptions {
            region,
            count: args.in_flight as usize,
            // These are the clients that measured the peak, with more to do. More connections would
            // add queues.
            connections_of: args.clients as usize,
            retries_refusals: false,
        };
        let clients = system.connect(options).await?;
        let generators = Generators::new(args.workload, size, args.common.seed, 2);
        let workers = workers(clients, generators, 0, u64::from(args.in_flight));
        let schedule = Schedule::new(STEPS.map(|step| (step * peak, args.seconds)));
        let per_step = (args.seconds.as_micros() / WINDOW.as_micros()).max(1) as usize;
        let begin = Instant::now() + WINDOW;
        let windows = Arc::new(Windows::new(begin, per_step * STEPS.len()));
        let pids = system.pids();
        let load = open::run(
            workers,
            schedule,
            begin,
            args.patience,
            timer.clone(),
            windows.clone(),
        );
        let ((), cpu) = tokio::join!(load, cpu_per_step(&pids, begin, args.seconds));
        note_errors(name, &windows.error_counts());
        let windows = windows.counts();
        let steps = step_results(name, args.workload.name(), &windows, per_step, &cpu);
        let recovery = RecoveryResult {
            system: name,
            workload: args.workload.name(),
            peak_per_s: peak.round(),
            recovery_s: recovery_time(&windows, per_step).map(|time| time.as_secs_f64()),
        };
        all.push((steps, recovery));
    }
    Ok(all)
}

/// The CPU utilisation in one step.
#[derive(Clone, Copy, Debug)]
struct StepCpu {
    server_cores: Option<f64>,
    client_cores: f64,
    stolen: Option<f64>,
}

/// Measures the CPU utilisation in each step.
async fn cpu_per_step(servers: &[u32], begin: Instant, length: Duration) -> Vec<StepCpu> {
    let read = || {
        let servers = (!servers.is_empty()).then(|| procfs::cpu_micros(servers));
        (servers, procfs::own_cpu_micros(), MachineCpu::now())
    };
    let cores = |before: u64, after: u64| after.saturating_sub(before) as f64 / 1e6 / length.as_secs_f64();
    sleep_until(begin).await;
    let (mut before, mut steps) = (read(), Vec::new());
    for (_, number) in STEPS.iter().zip(1_u32..) {
        sleep_until(begin + length * number).await;
        let after = read();
        let machine = before.2.zip(after.2);
        steps.push(StepCpu {
            server_cores: before.0.zip(after.0).map(|(before, after)| cores(before, after)),
            client_cores: cores(before.1, after.1),
            stolen: machine.map(|(before, after)| after.steal_share_since(before)),
        });
        before = after;
    }
    steps
}

fn step_results(
    system: &'static str,
    workload: &'static str,
    windows: &[WindowCounts],
    per_step: usize,
    cpu: &[StepCpu],
) -> Vec<StepResult> {
    let seconds = WINDOW.as_secs_f64() * per_step as f64;
    let per_s = |count: u64| (count as f64 / seconds).round();
    let each = windows.chunks(per_step).zip(STEPS).zip(cpu);
    each.map(|((windows, load), cpu)| {
        let all = WindowCounts::merge(windows);
        StepResult {
            system,
            workload,
            load,
            offered_per_s: per_s(all.offered),
            goodput_per_s: per_s(all.succeeded),
            answers_per_s: per_s(all.answers),
            shed_per_s: per_s(all.refused),
            given_up_per_s: per_s(all.given_up),
            errors_per_s: per_s(all.offered - all.succeeded - all.refused - all.given_up),
            p50_ms: all.millis(0.5),
            p99_ms: all.millis(0.99),
            server_cores: cpu.server_cores,
            client_cores: cpu.client_cores,
            stolen: cpu.stolen,
        }
    })
    .collect()
}

/// Whether enough operations of this window succeeded, quickly enough.
fn is_normal(window: &WindowCounts, max_p99_ms: f64) -> bool {
    let share = window.succeeded as f64 / window.offered.max(1) as f64;
    share >= NORMAL_SHARE && window.millis(0.99) <= max_p99_ms
}

/// The time from the start of the last step until the windows are normal again, compared with the
/// first step.
fn recovery_time(windows: &[WindowCounts], per_step: usize) -> Option<Duration> {
    let first = WindowCounts::merge(windows.get(..per_step)?);
    let max_p99_ms = first.millis(0.99) * NORMAL_LATENCY;
    let last = windows.get(windows.len().checked_sub(per_step)?..)?;
    let mut runs = last.windows(NORMAL_WINDOWS.min(per_step));
    let position = runs.position(|windows| windows.iter().all(|window| is_normal(window, max_p99_ms)))?;
    Some(WINDOW * u32::try_from(position).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::{Event, Failure, Sink, Success};

    fn window(succeeded: u64, refused: u64, millis: u64) -> WindowCounts {
        let mut counts = WindowCounts::new();
        let due = Instant::now();
        let event = |result| Event {
            due,
            ended: due + Duration::from_millis(millis),
            result,
        };
        (0..succeeded).for_each(|_| counts.add(&event(Ok(Success::default()))));
        (0..refused).for_each(|_| counts.add(&event(Err(Failure::Refused("full".to_owned())))));
        counts
    }

    #[test]
    fn recovery_ends_when_windows_stay_normal() {
        let normal = || window(100, 0, 2);
        let mut windows = vec![normal(); 10];
        windows.extend(vec![window(10, 90, 2); 10]);
        let mut last = vec![window(100, 0, 50), normal(), window(50, 50, 2)];
        last.extend(vec![normal(); 7]);
        windows.extend(last);
        assert_eq!(recovery_time(&windows, 10), Some(Duration::from_millis(300)));
        windows.truncate(20);
        assert_eq!(recovery_time(&windows, 10), None);
    }

    #[test]
    fn every_offered_operation_is_counted_once() {
        let mut some = window(6, 3, 1);
        let due = Instant::now();
        for failure in [Failure::GivenUp, Failure::Failed("broken".to_owned())] {
            some.add(&Event {
                due,
                ended: due,
                result: Err(failure),
            });
        }
        let cpu = StepCpu {
            server_cores: None,
            client_cores: 1.0,
            stolen: None,
        };
        let step = step_results("dev", "put", &[some], 1, &[cpu]).remove(0);
        let counts = (step.offered_per_s, step.goodput_per_s, step.shed_per_s);
        assert_eq!(counts, (110.0, 60.0, 30.0));
        assert_eq!((step.given_up_per_s, step.errors_per_s), (10.0, 10.0));
    }

    #[test]
    fn a_late_answer_counts_in_two_windows() {
        let begin = Instant::now();
        let windows = Windows::new(begin, 3);
        windows.record(
            0,
            &Event {
                due: begin + WINDOW / 2,
                ended: begin + WINDOW * 2,
                result: Ok(Success::default()),
            },
        );
        windows.given_up(0, &mut [begin, begin + WINDOW].into_iter(), begin + WINDOW * 2);
        let counts: Vec<_> = windows
            .counts()
            .iter()
            .map(|window| (window.offered, window.succeeded, window.answers, window.given_up))
            .collect();
        assert_eq!(counts, [(2, 1, 0, 1), (1, 0, 0, 1), (0, 0, 1, 0)]);
    }
}
