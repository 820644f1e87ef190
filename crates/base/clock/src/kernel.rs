//! The clock error that the machine's time service (chronyd, ntpd, systemd-timesyncd) last reported
//! to the kernel.
//!
//! ```text
//! kernel │      ╱│      ╱        500 ppm of the time since the last correction: half a second after 17 minutes
//!        │   ╱   │   ╱
//!        │╱      │╱  ╴╴╴╴╴╴╴╴    what this module uses: the error at the correction, plus 15 ppm
//!        └──────────────────> time
//! ```
//!
//! After some hours, time services correct a stable clock only every 17 or 34 minutes. The kernel
//! adds 500 ppm in between, so its own figure would make every commit wait for half a second, and
//! stop nodes whose clocks are right. A synchronized clock drifts much less. So this module uses
//! the error that the service reported with its last correction, plus 15 ppm. Only after a silence
//! that is longer than any working service keeps, the rest counts with 500 ppm.

use std::time::Duration;

use crate::bound::{FREE_PPM, SYNCED_PPM};

/// The largest value of the kernel's figure: nothing synchronizes the clock. The kernel's own flag
/// for that is useless, because chronyd leaves it set unless it also sets the hardware clock.
const UNSYNCED: Duration = Duration::from_secs(16);
/// What the kernel adds each second.
const STEP: Duration = Duration::from_micros(500);
/// The longest pause between two corrections of a time service that works: 2,048 s of
/// systemd-timesyncd.
const LONGEST_PAUSE: Duration = Duration::from_secs(2_048);

/// The kernel's answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Figures {
    /// The largest possible error, including what the kernel has added.
    pub(crate) largest: Duration,
    /// The error that the service considers likely. Zero if it reports none.
    pub(crate) likely: Duration,
}

/// Infers the clock error from successive answers of the kernel.
#[derive(Debug)]
pub(crate) struct Corrections {
    /// The error to assume for a service that reports none.
    usual: Duration,
    /// The error at the last correction. Until this process has seen one, it is assumed to be the
    /// usual error; otherwise a process that starts late in a pause would count the whole pause as
    /// error.
    stated: Duration,
    last: Option<Figures>,
}

impl Corrections {
    pub(crate) fn new(usual: Duration) -> Self {
        Self {
            usual,
            stated: usual,
            last: None,
        }
    }

    /// How far the clock may be off; `None` if nothing synchronizes it.
    pub(crate) fn error(&mut self, now: Figures) -> Option<Duration> {
        if now.largest >= UNSYNCED {
            // Start again when a service synchronizes it.
            *self = Self::new(self.usual);
            return None;
        }
        if self.last.is_some_and(|last| now.is_corrected_since(last)) {
            self.stated = if now.is_stated() { now.largest } else { self.usual };
        }
        self.last = Some(now);
        let silent = now.largest.saturating_sub(self.stated) * (1_000_000 / FREE_PPM);
        let usual = silent.min(LONGEST_PAUSE);
        let drift = |pause: Duration, ppm: u32| pause * ppm / 1_000_000;
        Some(self.stated + drift(usual, SYNCED_PPM) + drift(silent - usual, FREE_PPM))
    }
}

impl Figures {
    /// Whether the service has corrected the clock since `last`. The kernel itself only adds whole
    /// steps to the one figure.
    fn is_corrected_since(self, last: Self) -> bool {
        let Some(added) = self.largest.checked_sub(last.largest) else {
            return true;
        };
        self.likely != last.likely || !is_whole_steps(added)
    }

    /// Whether the service reports an error: systemd-timesyncd sets both figures to zero.
    fn is_stated(self) -> bool {
        self.likely > Duration::ZERO || !is_whole_steps(self.largest)
    }
}

fn is_whole_steps(added: Duration) -> bool {
    added.as_nanos().is_multiple_of(STEP.as_nanos())
}

#[cfg(target_os = "linux")]
pub(crate) use linux::Kernel;

#[cfg(target_os = "linux")]
mod linux {
    use std::time::Duration;

    use rtime_clock::adjtime::{Timex, adjtimex};

    use super::{Corrections, Figures};
    use crate::source::{BoundSource, ErrorSource};

    /// Asks the kernel.
    #[derive(Debug)]
    pub(crate) struct Kernel(Corrections);

    impl Kernel {
        /// `usual`: the error of a service that states none.
        pub(crate) fn new(usual: Duration) -> Self {
            Self(Corrections::new(usual))
        }
    }

    impl ErrorSource for Kernel {
        fn source(&self) -> BoundSource {
            BoundSource::Kernel
        }

        fn error(&mut self) -> Option<Duration> {
            // All zero: this reads the state and changes nothing. A sandbox that forbids all calls
            // that could set the clock refuses it.
            let mut answer = Timex::new();
            adjtimex(&mut answer).ok()?;
            let micros = |value| u64::try_from(value).ok().map(Duration::from_micros);
            self.0.error(Figures {
                largest: micros(answer.0.maxerror)?,
                likely: micros(answer.0.esterror)?,
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const USUAL: Duration = Duration::from_millis(10);

    /// The kernel's answer `seconds` after a correction that reported `error`.
    fn after(seconds: u32, error: Duration, likely: Duration) -> Figures {
        let largest = error + STEP * seconds;
        Figures { largest, likely }
    }

    #[test]
    fn a_clock_that_is_corrected_every_17_minutes_stays_exact() {
        let mut seen = Corrections::new(USUAL);
        let mut widest = Duration::ZERO;
        for second in 0..10_000 {
            widest = widest.max(seen.error(after(second % 1_024, 3 * MS, MS / 10)).unwrap());
        }
        assert!(widest < 30 * MS, "{widest:?}");
        assert_eq!(seen.error(after(0, 3 * MS, MS / 10)), Some(3 * MS));
    }

    #[test]
    fn a_larger_reported_error_counts() {
        let mut seen = Corrections::new(USUAL);
        seen.error(after(0, 2 * MS, MS));
        assert_eq!(seen.error(after(0, 80 * MS, 2 * MS)), Some(80 * MS));
        let little_more = Duration::from_micros(80_123);
        assert_eq!(seen.error(after(0, little_more, 2 * MS)), Some(little_more));
    }

    #[test]
    fn a_dead_service_is_noticed_also_after_a_restart() {
        let mut seen = Corrections::new(USUAL);
        seen.error(after(60, 2 * MS, MS));
        assert_eq!(seen.error(after(0, 2 * MS, MS)), Some(2 * MS));
        let hour = seen.error(after(3_600, 2 * MS, MS)).unwrap();
        assert!(hour > 500 * MS, "{hour:?}");
        let restarted = Corrections::new(USUAL).error(after(3_600, 2 * MS, MS)).unwrap();
        assert!(restarted > 500 * MS, "{restarted:?}");
        assert_eq!(seen.error(after(0, UNSYNCED, UNSYNCED)), None);
        assert_eq!(
            seen.error(after(0, MS, MS)),
            Some(USUAL),
            "before its first correction"
        );
    }

    #[test]
    fn a_service_that_reports_no_error_has_the_usual_one() {
        let mut seen = Corrections::new(USUAL);
        seen.error(after(80, Duration::ZERO, Duration::ZERO));
        assert_eq!(seen.error(after(0, Duration::ZERO, Duration::ZERO)), Some(USUAL));
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn the_kernel_answers() {
        use crate::source::ErrorSource;
        let error = Kernel::new(USUAL).error();
        assert!(error.is_none_or(|error| error < UNSYNCED), "{error:?}");
    }
}
