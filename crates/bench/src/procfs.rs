//! Reads from /proc what processes use: processor time, memory and disk.

use std::collections::BTreeMap;
use std::fs;

/// How often processor time is read again because a process ended meanwhile.
const MAX_ATTEMPTS: usize = 20;

/// Processor time of these processes and all their descendants, ended ones included, in
/// microseconds. User and kernel mode together.
pub fn cpu_micros(roots: &[u32]) -> u64 {
    // The time of an ended process is in its parent's. If a process ends after its parent was read
    // and before it is read itself, its time is missing: then read everything again.
    let read_all = || {
        with_descendants(roots)
            .into_iter()
            .map(Stat::read)
            .collect::<Option<Vec<_>>>()
    };
    let complete = (0..MAX_ATTEMPTS).find_map(|_| read_all());
    let stats = complete.unwrap_or_else(|| {
        with_descendants(roots)
            .into_iter()
            .filter_map(Stat::read)
            .collect()
    });
    stats.iter().map(|stat| stat.micros).sum()
}

/// Processor time of this process without its children, in microseconds.
pub fn own_cpu_micros() -> u64 {
    Stat::read(std::process::id()).map_or(0, |stat| stat.own_micros)
}

/// Processor time of the whole machine since it started, in ticks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MachineCpu {
    all: u64,
    stolen: u64,
}

impl MachineCpu {
    /// The time until now. `None` if the system does not report it.
    pub fn now() -> Option<Self> {
        Self::parse(&fs::read_to_string("/proc/stat").ok()?)
    }

    /// The first line is the sum of all processors: user, nice, system, idle, iowait, irq, softirq,
    /// steal.
    fn parse(text: &str) -> Option<Self> {
        let fields = text.lines().next()?.strip_prefix("cpu ")?.split_whitespace();
        let ticks = fields.take(8).map(|field| field.parse().ok());
        let ticks: Vec<u64> = ticks.collect::<Option<_>>()?;
        Some(Self {
            all: ticks.iter().sum(),
            stolen: *ticks.get(7)?,
        })
    }

    /// The share of processor time since `before` that this virtual machine needed and other
    /// machines had.
    pub fn steal_share_since(self, before: Self) -> f64 {
        let all = self.all.saturating_sub(before.all).max(1);
        self.stolen.saturating_sub(before.stolen) as f64 / all as f64
    }
}

/// Memory of these processes and all their descendants, in MB. Shared memory is counted once if the
/// system reports it.
pub fn resident_mb(roots: &[u32]) -> f64 {
    let kilobytes = with_descendants(roots).into_iter().filter_map(resident_kb);
    kilobytes.sum::<u64>() as f64 / 1024.0
}

/// The bytes that these processes have read from a disk. `None` if the system does not report it.
pub fn disk_read_bytes(pids: &[u32]) -> Option<u64> {
    let read = |pid| {
        let text = fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
        let bytes = text.lines().find_map(|line| line.strip_prefix("read_bytes: "))?;
        bytes.parse::<u64>().ok()
    };
    pids.iter().map(read).sum()
}

/// These processes and all their descendants.
pub fn with_descendants(roots: &[u32]) -> Vec<u32> {
    let mut children: BTreeMap<u32, Vec<u32>> = BTreeMap::new();
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    for pid in entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok()) {
        if let Some(stat) = Stat::read(pid) {
            children.entry(stat.parent).or_default().push(pid);
        }
    }
    let (mut found, mut next) = (Vec::new(), roots.to_vec());
    while let Some(pid) = next.pop() {
        if !found.contains(&pid) {
            found.push(pid);
            next.extend(children.get(&pid).into_iter().flatten());
        }
    }
    found
}

struct Stat {
    parent: u32,
    own_micros: u64,
    /// Including its children that have ended.
    micros: u64,
}

impl Stat {
    fn read(pid: u32) -> Option<Self> {
        Self::parse(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)
    }

    /// The program's name is in parentheses and may contain anything, so the fields start after the
    /// last parenthesis.
    fn parse(text: &str) -> Option<Self> {
        let (_, fields) = text.rsplit_once(')')?;
        let fields: Vec<&str> = fields.split_whitespace().collect();
        let number = |index: usize| fields.get(index)?.parse::<u64>().ok();
        let per_second = rustix::param::clock_ticks_per_second().max(1);
        let micros = |ticks: u64| ticks.saturating_mul(1_000_000) / per_second;
        // utime, stime, cutime, cstime.
        let own = micros(number(11)? + number(12)?);
        Some(Self {
            parent: u32::try_from(number(1)?).ok()?,
            own_micros: own,
            micros: own + micros(number(13)? + number(14)?),
        })
    }
}

fn resident_kb(pid: u32) -> Option<u64> {
    let field = |file: &str, name: &str| {
        let text = fs::read_to_string(format!("/proc/{pid}/{file}")).ok()?;
        let line = text.lines().find_map(|line| line.strip_prefix(name))?;
        line.split_whitespace().next()?.parse().ok()
    };
    field("smaps_rollup", "Pss:").or_else(|| field("status", "VmRSS:"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_name_with_parentheses_does_not_shift_the_fields() {
        let ticks = rustix::param::clock_ticks_per_second();
        let text = format!("7 (a) (b c) S 3 7 7 0 -1 0 0 0 0 0 {ticks} {ticks} {ticks} 0 20 0 1 0 5 0 0");
        let stat = Stat::parse(&text).unwrap();
        assert_eq!(
            (stat.parent, stat.own_micros, stat.micros),
            (3, 2_000_000, 3_000_000)
        );
        assert!(Stat::parse("7 (a) S 3").is_none());
    }

    #[test]
    fn steal_is_a_share_of_all_processor_time() {
        let at = |text: &str| MachineCpu::parse(text).unwrap();
        let before = at("cpu  100 0 50 800 10 0 0 40 7 7\ncpu0 1 1\n");
        let after = at("cpu  150 0 60 810 10 0 0 70 9 9\n");
        assert_eq!(after.steal_share_since(before), 0.3);
        assert_eq!(before.steal_share_since(before), 0.0);
        assert_eq!(MachineCpu::parse("cpu  1 2 3"), None);
        assert!(MachineCpu::now().is_some());
    }

    #[test]
    fn this_process_uses_time_and_memory() {
        let own = [std::process::id()];
        let before = cpu_micros(&own);
        let mut sum = 0_u64;
        while cpu_micros(&own) < before + 30_000 {
            sum = (0..1_000_000_u64).fold(sum, |sum, number| sum ^ number.wrapping_mul(sum | 1));
        }
        assert_ne!(sum, 1);
        assert!(own_cpu_micros() >= 30_000);
        assert!(resident_mb(&own) > 1.0);
        assert!(resident_mb(&[u32::MAX]) == 0.0);
    }

    /// Children work for some ticks and end, again and again. The total must never decrease.
    #[test]
    fn the_time_of_ended_children_still_counts() {
        let busy = "i=0; while [ $i -lt 30000 ]; do i=$((i+1)); done";
        let children = std::thread::spawn(move || {
            for _ in 0..10 {
                let four = (0..4).map(|_| std::process::Command::new("sh").args(["-c", busy]).spawn());
                let four: Vec<_> = four.collect::<Result<_, _>>().unwrap();
                for mut child in four {
                    assert!(child.wait().unwrap().success());
                }
            }
        });
        let own = [std::process::id()];
        let (mut before, mut reads) = (0, 0);
        while !children.is_finished() {
            let now = cpu_micros(&own);
            assert!(now >= before, "{before} us, and then {now}");
            (before, reads) = (now, reads + 1);
        }
        children.join().unwrap();
        assert!(reads > 10, "{reads}");
    }
}
