//! Sources for the error of the machine's clock.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

/// The error that a machine with an NTP daemon usually stays below.
pub const DEFAULT_ERROR: Duration = Duration::from_millis(10);
/// The file that the ClockBound daemon writes.
#[cfg(target_os = "linux")]
const CLOCKBOUND_FILE: &str = "/var/run/clockbound/shm0";

/// Where the error bound of a clock comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BoundSource {
    /// The configuration.
    Fixed,
    /// The daemon of AWS ClockBound.
    ClockBound,
    /// The error that the machine's time service reported to the kernel.
    Kernel,
    /// An assumed error from the configuration: no source has reported one since the process
    /// started.
    Assumed,
    /// The source is missing, although there was one or one is required. The bound grows until it
    /// is back.
    Lost,
}

impl BoundSource {
    const ALL: [Self; 5] = [
        Self::Fixed,
        Self::ClockBound,
        Self::Kernel,
        Self::Assumed,
        Self::Lost,
    ];

    /// The name in a node's status and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Fixed => "fixed",
            Self::ClockBound => "clockbound",
            Self::Kernel => "kernel",
            Self::Assumed => "assumed",
            Self::Lost => "lost",
        }
    }

    /// All sources.
    pub fn all() -> impl Iterator<Item = Self> {
        Self::ALL.into_iter()
    }

    pub(crate) fn code(self) -> u8 {
        self as u8
    }

    pub(crate) fn from_code(code: u8) -> Self {
        Self::ALL.get(usize::from(code)).copied().unwrap_or(Self::Lost)
    }
}

impl fmt::Display for BoundSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A source that knows how far the machine's clock may be off.
pub trait ErrorSource: Send + 'static {
    /// Which source it is.
    fn source(&self) -> BoundSource;

    /// How far the machine's clock may be off now; `None` while no time service synchronizes it.
    fn error(&mut self) -> Option<Duration>;
}

/// The time services of the machine that a clock uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TimeService {
    /// ClockBound if it runs, otherwise the kernel, otherwise this assumed error.
    Any(Duration),
    /// ClockBound only. Its daemon writes this file; `None` means the default path.
    ClockBound(Option<PathBuf>),
    /// The kernel only.
    Kernel,
}

impl TimeService {
    /// The sources to ask, the best first. There are none except on Linux.
    #[cfg(target_os = "linux")]
    pub(crate) fn sources(&self) -> Vec<Box<dyn ErrorSource>> {
        use crate::clock_bound::ClockBound;
        use crate::kernel::Kernel;
        let daemon = |file: Option<&PathBuf>| -> Box<dyn ErrorSource> {
            let path = file.cloned().unwrap_or_else(|| CLOCKBOUND_FILE.into());
            Box::new(ClockBound { path })
        };
        match self {
            Self::Any(assumed) => vec![daemon(None), Box::new(Kernel::new(*assumed))],
            Self::ClockBound(file) => vec![daemon(file.as_ref())],
            Self::Kernel => vec![Box::new(Kernel::new(DEFAULT_ERROR))],
        }
    }

    #[cfg(not(target_os = "linux"))]
    pub(crate) fn sources(&self) -> Vec<Box<dyn ErrorSource>> {
        Vec::new()
    }

    /// The error to assume while no source has reported one.
    pub(crate) fn assumed(&self) -> Option<Duration> {
        match self {
            Self::Any(assumed) => Some(*assumed),
            Self::ClockBound(_) | Self::Kernel => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_unique() {
        for source in BoundSource::all() {
            assert_eq!(BoundSource::from_code(source.code()), source);
        }
    }
}
