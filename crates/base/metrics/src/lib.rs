//! Defines the metrics of Meridian's processes ([`names`]) and gives services handles to record
//! them.
//!
//! A service creates its handles once, when it starts; each use costs an atomic operation. Only
//! processes that publish metrics install a recorder. Without one, handles do nothing, so
//! simulations are not affected.
//!
//! ```text
//! services ──handles──> the recorder of the process ─┐
//! services ──status──────────────────────────────────┴─> GET /metrics      (crates/meridian/src/metrics.rs)
//! ```
//! Values that a service reports in its status are not counted a second time: each scrape reads the
//! status. So the series of a range disappear when the range moves to another owner.
//!
//! Labels have a limited number of values: roles, methods, reasons, nodes, ranges and streams, but
//! never keys or clients.
#![forbid(unsafe_code)]

pub mod names;

pub use metrics::{Counter, Gauge, Histogram};
use metrics::{Key, Label, Level, Metadata, with_recorder};

/// The kind of a metric.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Kind {
    /// A value that only increases, from 0 at the start of the process.
    Counter,
    /// A value that can rise and fall.
    Gauge,
    /// The distribution of values over buckets with these upper limits.
    Histogram(&'static [f64]),
}

impl Kind {
    /// The name of the kind in the Prometheus text format.
    pub fn name(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Histogram(_) => "histogram",
        }
    }
}

/// A metric with all of its series.
#[derive(Debug)]
pub struct Family {
    /// The full name. The unit is the last part, before the `_total` of counters.
    pub name: &'static str,
    /// The kind of its series.
    pub kind: Kind,
    /// The labels of its series, in addition to `node` and `region`, which all series have.
    pub labels: &'static [&'static str],
    /// The roles that have this metric; empty: all processes have it.
    pub roles: &'static [&'static str],
    /// The condition under which the metric exists; empty: it exists from the start of the process.
    pub only: &'static str,
    /// The meaning.
    pub help: &'static str,
}

/// The level and target that recorders may filter by. Ours does not filter.
static METADATA: Metadata<'static> = Metadata::new("meridian", Level::INFO, Some("meridian"));

impl Family {
    /// A counter of this family.
    pub fn counter(&self, values: &[&str]) -> Counter {
        debug_assert_eq!(self.kind, Kind::Counter, "{}", self.name);
        with_recorder(|recorder| recorder.register_counter(&self.key(values), &METADATA))
    }

    /// A gauge of this family.
    pub fn gauge(&self, values: &[&str]) -> Gauge {
        debug_assert_eq!(self.kind, Kind::Gauge, "{}", self.name);
        with_recorder(|recorder| recorder.register_gauge(&self.key(values), &METADATA))
    }

    /// A histogram of this family.
    pub fn histogram(&self, values: &[&str]) -> Histogram {
        debug_assert!(matches!(self.kind, Kind::Histogram(_)), "{}", self.name);
        with_recorder(|recorder| recorder.register_histogram(&self.key(values), &METADATA))
    }

    /// Whether a process with these roles has the metric.
    pub fn is_of(&self, roles: &[&str]) -> bool {
        self.roles.is_empty() || self.roles.iter().any(|role| roles.contains(role))
    }

    /// The key of the series with these label values, in the order of the labels.
    fn key(&self, values: &[&str]) -> Key {
        debug_assert_eq!(self.labels.len(), values.len(), "{}", self.name);
        let labels = self.labels.iter().zip(values);
        let labels: Vec<Label> = labels
            .map(|(label, value)| Label::new(*label, (*value).to_owned()))
            .collect();
        Key::from_parts(self.name, labels)
    }
}

/// One counter for each known value of a label, so that all of them exist from the start.
#[derive(Debug)]
pub struct Counters {
    values: &'static [&'static str],
    counters: Vec<Counter>,
}

impl Counters {
    /// The counters of a metric whose last label has one of these values. `first`: the values of
    /// its other labels.
    pub fn new(family: &Family, first: &[&str], values: &'static [&'static str]) -> Self {
        let each = |value: &&str| family.counter(&[first, &[value]].concat());
        Self {
            values,
            counters: values.iter().map(each).collect(),
        }
    }

    /// Increments the counter for this value. An unknown value counts as the last known one.
    pub fn count(&self, value: &str) {
        let index = self.values.iter().position(|known| *known == value);
        let counter = index.map_or(self.counters.last(), |index| self.counters.get(index));
        if let Some(counter) = counter {
            counter.increment(1);
        }
    }
}

#[cfg(test)]
mod tests;
