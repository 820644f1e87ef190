//! Where a cluster archives to, how often, and for how long.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use meridian_rpc::v1::ArchiveSettings;
use meridian_types::millis;
use serde::{Deserialize, Deserializer};

use crate::archive::Location;
use crate::time::parse_duration;

pub(crate) const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// The settings of an archive: `[cluster.archive]`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Settings {
    /// A directory, or `s3://BUCKET/PREFIX`.
    pub url: String,
    /// The file with the key. Without it, the archive is not encrypted.
    pub key_file: Option<PathBuf>,
    /// How often new transactions are written.
    #[serde(deserialize_with = "duration")]
    pub interval: Duration,
    /// How often all keys are copied.
    #[serde(deserialize_with = "duration")]
    pub checkpoint_interval: Duration,
    /// How far back every moment can be restored.
    #[serde(deserialize_with = "duration")]
    pub keep: Duration,
    /// For how many days the first checkpoint of each is kept.
    pub keep_daily: u32,
    /// The same for weeks.
    pub keep_weekly: u32,
    /// The same for months.
    pub keep_monthly: u32,
}

fn duration<'de, D: Deserializer<'de>>(input: D) -> Result<Duration, D::Error> {
    parse_duration(&String::deserialize(input)?).map_err(serde::de::Error::custom)
}

impl Default for Settings {
    fn default() -> Self {
        ArchiveSettings::default().into()
    }
}

impl Settings {
    /// The default settings for an archive at this place.
    pub fn new(url: impl Into<String>) -> Self {
        Self {
            url: url.into(),
            ..Self::default()
        }
    }

    /// Where the archive is.
    pub fn location(&self) -> Location {
        Location {
            url: self.url.clone(),
            key_file: self.key_file.clone(),
        }
    }

    /// Checks what can be checked without opening the archive.
    pub fn check(&self) -> Result<(), String> {
        crate::objects::Address::parse(&self.url)?;
        if !(Duration::from_millis(10)..=Duration::from_secs(60)).contains(&self.interval) {
            return Err(format!(
                "the interval must be between 10ms and 60s, not {:?}",
                self.interval
            ));
        }
        Ok(())
    }
}

impl fmt::Display for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let encrypted = if self.key_file.is_some() {
            ", encrypted"
        } else {
            ""
        };
        let keep = jiff::SignedDuration::try_from(self.keep).unwrap_or(jiff::SignedDuration::MAX);
        write!(f, "{}{encrypted}, keeping {keep:#}", self.url)?;
        let copies = [
            (self.keep_daily, "daily"),
            (self.keep_weekly, "weekly"),
            (self.keep_monthly, "monthly"),
        ];
        let mut copies = copies.iter().filter(|(count, _)| *count > 0);
        copies.try_for_each(|(count, period)| write!(f, ", {count} {period}"))
    }
}

impl From<ArchiveSettings> for Settings {
    fn from(wire: ArchiveSettings) -> Self {
        let or = |ms, default| {
            if ms == 0 {
                default
            } else {
                Duration::from_millis(ms)
            }
        };
        Self {
            url: wire.url,
            key_file: (!wire.key_file.is_empty()).then(|| wire.key_file.into()),
            interval: or(wire.interval_ms, Duration::from_secs(1)),
            checkpoint_interval: or(wire.checkpoint_interval_ms, DAY),
            keep: or(wire.keep_ms, 7 * DAY),
            keep_daily: wire.keep_daily,
            keep_weekly: wire.keep_weekly,
            keep_monthly: wire.keep_monthly,
        }
    }
}

impl From<Settings> for ArchiveSettings {
    fn from(settings: Settings) -> Self {
        Self {
            url: settings.url,
            key_file: settings.key_file.unwrap_or_default().display().to_string(),
            interval_ms: millis(settings.interval),
            checkpoint_interval_ms: millis(settings.checkpoint_interval),
            keep_ms: millis(settings.keep),
            keep_daily: settings.keep_daily,
            keep_weekly: settings.keep_weekly,
            keep_monthly: settings.keep_monthly,
        }
    }
}
