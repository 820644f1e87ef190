//! Runs many seeds, a few at a time, each in a process of its own.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::io::{self, Read};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

mod total;

pub use total::{SeedOutput, Total, summary, violated};

/// How often the driver checks running seeds.
const POLL: Duration = Duration::from_millis(10);
/// A seed that takes longer than this in real time counts as hanging. One with hundreds of splits
/// and merges needs several minutes.
const HANGS_AFTER: Duration = Duration::from_secs(900);

/// How to run a list of seeds.
pub struct Job {
    /// The path of this program.
    pub program: PathBuf,
    /// Options that every seed is run with.
    pub options: Vec<OsString>,
    /// How many at a time.
    pub jobs: usize,
    /// Run each seed twice and compare.
    pub twice: bool,
    /// Start no further seed after this time.
    pub until: Option<Duration>,
    /// Stop at the first failure.
    pub stop_at_first: bool,
    /// Print neither failures nor progress.
    pub quiet: bool,
}

struct Running {
    seed: u64,
    child: Child,
    output: std::thread::JoinHandle<String>,
    began: Instant,
    /// The time in the run queue, which the kernel forgets when a thread ends.
    waited: Duration,
    /// The summary of the first run, if this is the second run of the seed.
    first: Option<String>,
}

impl Running {
    /// Time in the kernel's run queue does not count, because CI gives seeds the lowest priority.
    fn hangs(&mut self) -> bool {
        let elapsed = self.began.elapsed();
        if elapsed > HANGS_AFTER / 2 {
            self.waited = self.waited.max(run_queue_wait(self.child.id()));
        }
        elapsed > HANGS_AFTER + self.waited
    }
}

/// The longest that a thread of the process has waited for a processor. Zero except on Linux.
fn run_queue_wait(pid: u32) -> Duration {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task"))
        .into_iter()
        .flatten();
    let waits_ns = threads.flatten().filter_map(|thread| {
        let statistics = std::fs::read_to_string(thread.path().join("schedstat")).ok()?;
        statistics.split(' ').nth(1)?.parse().ok()
    });
    Duration::from_nanos(waits_ns.max().unwrap_or(0))
}

/// Runs the seeds. Prints a line for each failure, and a progress line every ten seconds.
pub fn run(job: &Job, seeds: impl Iterator<Item = u64>) -> io::Result<Total> {
    let began = Instant::now();
    let mut seeds = seeds.fuse();
    let mut running: VecDeque<Running> = VecDeque::new();
    let mut total = Total::default();
    let mut told = Instant::now();
    loop {
        let is_in_time = job.until.is_none_or(|until| began.elapsed() < until);
        let may_begin = is_in_time && (total.failed.is_empty() || !job.stop_at_first);
        while may_begin && running.len() < job.jobs.max(1) {
            let Some(seed) = seeds.next() else { break };
            running.push_back(start(job, seed, None)?);
        }
        let Some(mut one) = running.pop_front() else {
            total.wall = began.elapsed();
            return Ok(total);
        };
        match one.child.try_wait()? {
            Some(status) => {
                let again = finish(job, one, status.success(), &mut total)?;
                running.extend(again);
            }
            None if one.hangs() => {
                one.child.kill()?;
                one.child.wait()?;
                fail(
                    job,
                    &mut total,
                    one.seed,
                    "hangs",
                    &format!("no end after {HANGS_AFTER:?}"),
                );
            }
            None => {
                running.push_back(one);
                std::thread::sleep(POLL);
            }
        }
        if told.elapsed() > Duration::from_secs(10) && !job.quiet {
            told = Instant::now();
            println!("{:>5.0} s: {total}", began.elapsed().as_secs_f64());
        }
    }
}

fn start(job: &Job, seed: u64, first: Option<String>) -> io::Result<Running> {
    let mut child = Command::new(&job.program)
        .arg("--seed")
        .arg(seed.to_string())
        .args(&job.options)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(if job.quiet {
            Stdio::null()
        } else {
            Stdio::inherit()
        })
        .spawn()?;
    let mut stdout = child.stdout.take();
    // Read while the child runs: a long report would fill the pipe and block it.
    let output = std::thread::spawn(move || {
        let mut text = Vec::new();
        if let Some(stdout) = &mut stdout {
            // After a read error, show what was read before it.
            let _ = stdout.read_to_end(&mut text);
        }
        String::from_utf8_lossy(&text).into_owned()
    });
    Ok(Running {
        seed,
        child,
        output,
        began: Instant::now(),
        waited: Duration::ZERO,
        first,
    })
}

/// Counts a finished seed. Returns the second run of the seed, if one is due.
fn finish(job: &Job, ended: Running, is_success: bool, total: &mut Total) -> io::Result<Option<Running>> {
    let took = ended.began.elapsed();
    total.busy += took;
    let said = SeedOutput::new(&ended.output.join().unwrap_or_default());
    if let Some(first) = &ended.first {
        if *first != said.summary {
            let what = format!("first{first}, then{}", said.summary);
            fail(job, total, ended.seed, "not deterministic", &what);
        }
        return Ok(None);
    }
    total.count(ended.seed, &said, is_success, took);
    if !is_success && !job.quiet {
        println!("seed {} FAILED", ended.seed);
        for line in &said.report {
            println!("    {line}");
        }
    }
    match job.twice {
        true => start(job, ended.seed, Some(said.summary)).map(Some),
        false => Ok(None),
    }
}

/// Records a failure that the seed's own process cannot report.
fn fail(job: &Job, total: &mut Total, seed: u64, name: &str, what: &str) {
    if !job.quiet {
        println!("seed {seed} FAILED: {name}: {what}");
    }
    total.failed.push((seed, vec![name.to_owned()]));
}
