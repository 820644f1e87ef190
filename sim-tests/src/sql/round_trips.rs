//! Counts the round trips between regions for which a SQL client waits. The client is in region
//! `b`, nothing contends, and all owners are in `a` until the cases with [`local`] rows.
//!
//! Computation takes no simulated time, and a message within a region little. So the time of a
//! request counts its sequential waits, whichever service causes them. Concurrent messages count
//! once, and those that nobody awaits do not count.

mod cases;
mod deadlock;
mod local;

use std::collections::BTreeSet;
use std::error::Error;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use meridian_sql::SqlResult;
use meridian_types::Key;

use super::connection::{Connection, Request};
use crate::cluster::Shared;
use crate::cluster::postgres::Port;
use crate::plan::{Regions, SqlClients};
use crate::workload::Control;
use cases::{Case, FirstCost, MODE, RANGE_IDS, RANGES, SETUP, Step, UNIQUE};

type Outcome<T> = Result<T, Box<dyn Error>>;

/// The name of each mode, and its value of `meridian.read_committed`.
const MODES: [(&str, &str); 2] = [("default", "off"), ("READ COMMITTED", "on")];
/// A new owner's lead is too long until its first measurements count as outliers. That takes fewer
/// commits than these.
const MAX_WARM_UPS: usize = 100;
/// After this time, the ranges have their preferred owners, and these grant locks.
const START: Duration = Duration::from_secs(4);
/// The pause after a transaction, so that the next one does not overtake the release of its locks.
const PAUSE: Duration = Duration::from_millis(10);
const SIMPLE: Request<'static> = Request::Simple { data: "" };

/// The keys at which the second and all later ranges must begin. The first range has the catalog,
/// and the last one all tables but `scattered`.
pub fn borders() -> Vec<Key> {
    (1..RANGES)
        .map(|range| SqlClients::row_of_first_table(range * RANGE_IDS))
        .collect()
}

/// Prints the counts of all transactions, and returns a line for each missed goal. It uses no timer
/// and wakes nobody, so it must be polled after each step.
pub async fn run(shared: &Shared, control: &Control) -> Outcome<Vec<String>> {
    pause(shared, START).await;
    until(|| shared.newest_map().reshaping.mirroring.len() == borders().len()).await;
    let port = shared.postgres.beginning_with(1, &shared.plan).into_iter().next();
    let port = port.ok_or("no SQL node")?;
    connect(&port, "off").await?.exchange(SETUP, SIMPLE).await??;
    let mut clients = Vec::new();
    for (mode, setting) in MODES {
        clients.push(Client {
            shared,
            mode,
            setting,
            connection: connect(&port, setting).await?,
            port: port.clone(),
        });
    }
    let mut number = 0;
    for (client, goal) in clients.iter_mut().zip([1, 2]) {
        client
            .warm_up(&cases::scatter(borders().len() + 1), goal, &mut number)
            .await?;
    }
    println!("Round trips of each attempt, their goal, and the time of the last attempt:\n");
    print_row("transaction", &MODES.map(|(mode, _)| mode.to_owned()));
    let mut missed = judge_all(cases::all(), &mut clients, &mut number).await?;
    if !is_scattered(shared) {
        missed.push("the rows of the table scattered are not in all ranges".to_owned());
    }
    missed.extend(deadlock::judge(shared, &port).await?);

    local::set_up(control, &port).await?;
    for client in &mut clients {
        client.warm_up(&cases::local_inserts(), 1, &mut number).await?;
    }
    missed.extend(judge_all(cases::local(), &mut clients, &mut number).await?);
    let far = shared.postgres.beginning_with(0, &shared.plan).into_iter().next();
    local::check_locks(shared, control, &port, &far.ok_or("no SQL node")?).await?;
    Ok(missed)
}

/// Prints a row for each case, and returns a line for each missed goal.
async fn judge_all(cases: Vec<Case>, clients: &mut [Client<'_>], number: &mut usize) -> Outcome<Vec<String>> {
    let mut missed = Vec::new();
    for case in cases {
        let (mut cells, mut first_cost) = (Vec::new(), case.first_cost);
        for (client, goal) in clients.iter_mut().zip(case.goals) {
            let judged = client.judge(&case, goal, first_cost.take(), number).await;
            cells.push(match judged {
                Ok(counts) => counts,
                Err(why) => {
                    missed.push(format!("{}, {}: {why}", case.name, client.mode));
                    // The session may be in a failed transaction.
                    client.connection.exchange("ROLLBACK", SIMPLE).await??;
                    format!("MISSED {why}")
                }
            });
        }
        print_row(&case.name, &cells);
    }
    Ok(missed)
}

struct Client<'a> {
    shared: &'a Shared,
    mode: &'static str,
    setting: &'static str,
    port: Port,
    connection: Connection,
}

impl Client<'_> {
    /// Writes all ranges until they have owners that grant locks, and whose leads have settled.
    async fn warm_up(&mut self, steps: &[Step], goal: u32, number: &mut usize) -> Outcome<()> {
        let mut times = Vec::new();
        // Tighter than `round_trips`, which leaves the cases a margin.
        let limit = Regions::FAR_WAY * 2 * goal + Regions::FAR_WAY / 2;
        for _ in 0..MAX_WARM_UPS {
            times = self.attempt(steps, number).await?;
            if times.iter().sum::<Duration>() < limit {
                return Ok(());
            }
        }
        Err(format!(
            "{}: a block that writes all ranges still takes {times:?}",
            self.mode
        )
        .into())
    }

    /// Describes the counts, as an error if they miss the goal. Only `first_cost` allows a second
    /// attempt.
    async fn judge(
        &mut self,
        case: &Case,
        goal: usize,
        mut first_cost: Option<FirstCost>,
        number: &mut usize,
    ) -> Outcome<String> {
        let mut excused = String::new();
        loop {
            let mut times = self.attempt(&case.steps, number).await?;
            let count: usize = times.iter().copied().map(round_trips).sum();
            let cell = format!("{excused}{count} of {goal}, {:?}", times.iter().sum::<Duration>());
            if count == 0 && goal > 0 {
                return Err(format!("{cell}: the answer has not waited for the owner").into());
            }
            if count <= goal {
                return Ok(cell);
            }
            let Some(cost) = first_cost.take().filter(|_| count == goal + 1) else {
                times.truncate(8);
                return Err(format!("{cell}, beginning with {times:?}").into());
            };
            excused = format!("{count} ({cost:?}), ");
        }
    }

    /// Returns the time of each step. `number` counts attempts.
    async fn attempt(&mut self, steps: &[Step], number: &mut usize) -> Outcome<Vec<Duration>> {
        *number += 1;
        let mut times = Vec::new();
        for step in steps {
            let began = self.shared.time.elapsed();
            self.send(step, *number).await?;
            times.push(self.shared.time.elapsed() - began);
        }
        pause(self.shared, PAUSE).await;
        Ok(times)
    }

    async fn send(&mut self, step: &Step, number: usize) -> SqlResult<()> {
        let (text, request) = match step {
            Step::Connect => return connect(&self.port, self.setting).await.map(drop),
            Step::Extended(text) => (text, Request::Unnamed),
            Step::Simple(text) => (text, SIMPLE),
            Step::Pipeline(text) => (text, Request::Pipeline),
            Step::Copy(text, data) => (text, Request::Simple { data }),
        };
        let text = text
            .replace(UNIQUE, &number.to_string())
            .replace(MODE, self.setting);
        self.connection.exchange(&text, request).await?.map(drop)
    }
}

async fn connect(port: &Port, read_committed: &str) -> SqlResult<Connection> {
    let settings = [
        ("user", "meridian"),
        ("database", "meridian"),
        ("meridian.read_committed", read_committed),
    ];
    Connection::open(port.clone(), &settings).await
}

async fn pause(shared: &Shared, time: Duration) {
    let end = shared.time.elapsed() + time;
    until(|| shared.time.elapsed() >= end).await;
}

async fn until(holds: impl Fn() -> bool) {
    poll_fn(|_| if holds() { Poll::Ready(()) } else { Poll::Pending }).await;
}

/// Rounds up from 0.4, so that a wait for one message from the other region counts too.
fn round_trips(time: Duration) -> usize {
    let round_trip = Regions::FAR_WAY * 2;
    ((time + round_trip * 3 / 5).as_millis() / round_trip.as_millis()) as usize
}

/// Whether the borders divide the rows of `scattered`, which depends on the layout of keys.
fn is_scattered(shared: &Shared) -> bool {
    let table = SqlClients::row_of_first_table(0)..SqlClients::row_of_first_table(RANGES * RANGE_IDS);
    let (borders, stored) = (borders(), shared.stored.lock());
    let rows = stored.values.keys().filter(|(key, _)| table.contains(key));
    let ranges: BTreeSet<usize> = rows
        .map(|(key, _)| borders.partition_point(|border| border <= key))
        .collect();
    ranges.len() > borders.len()
}

fn print_row(name: &str, cells: &[String]) {
    let padded: Vec<String> = cells.iter().map(|cell| format!("{cell:<32}")).collect();
    println!("{name:<58}{}", padded.join("  ").trim_end());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_way_counts_as_a_round_trip_and_local_messages_do_not() {
        let local = Duration::from_millis(20);
        for (ways, count) in [(0, 0), (1, 1), (2, 1), (3, 2), (4, 2)] {
            assert_eq!(round_trips(Regions::FAR_WAY * ways), count);
            assert_eq!(round_trips(Regions::FAR_WAY * ways + local), count);
        }
    }
}
