//! Progress reporting for the writing statements and commits of sessions.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;

use crate::encoding::row;
use crate::{Datum, Oid};

/// What a session is doing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Activity {
    /// For example `UPDATE` or `COPY FROM`.
    pub command: Cow<'static, str>,
    /// The table, or 0.
    pub table: Oid,
    /// For example `writing`.
    pub phase: Cow<'static, str>,
    /// When the statement began: microseconds since 2000-01-01 UTC.
    pub began: i64,
    /// The rows of this phase, or the keys of a commit's.
    pub done: u64,
    /// How many it has in all, if that is known.
    pub total: Option<u64>,
    /// COPY: the bytes of data so far.
    pub bytes: u64,
    /// COPY: the rows that it has written or sent.
    pub copied: u64,
    /// COPY: the rows that WHERE has left out.
    pub excluded: u64,
}

impl Activity {
    /// Begins another phase.
    pub fn enter(&mut self, phase: &'static str, total: Option<u64>) {
        (self.phase, self.done, self.total) = (phase.into(), 0, total);
    }
}

/// An activity as other sessions see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// The id of its session.
    pub session: u64,
    /// The user who has logged in.
    pub user: String,
    /// What it is doing.
    pub activity: Activity,
}

/// The sessions that one process has in a database.
#[derive(Debug, Default)]
pub struct Sessions {
    all: Mutex<BTreeMap<u64, Weak<Progress>>>,
    id: OnceLock<[u8; 8]>,
}

impl Sessions {
    /// Identifies the process among all others.
    pub fn id(&self) -> [u8; 8] {
        *self.id.get_or_init(|| crate::random::identifier().to_be_bytes())
    }

    /// Lists a session as long as the result lives.
    pub fn add(self: &Arc<Self>, session: u64, user: &str) -> Arc<Progress> {
        let progress = Arc::new(Progress {
            session,
            user: user.to_owned(),
            activity: Mutex::default(),
            source: Mutex::default(),
            sessions: self.clone(),
        });
        self.all.lock().insert(session, Arc::downgrade(&progress));
        progress
    }

    /// What they are doing.
    pub fn reports(&self) -> Vec<Report> {
        let all: Vec<Arc<Progress>> = self.all.lock().values().filter_map(Weak::upgrade).collect();
        let report = |progress: &Arc<Progress>| {
            let mut activity = progress.activity.lock().clone()?;
            if let Some(source) = &*progress.source.lock() {
                source.describe(&mut activity);
            }
            Some(Report {
                activity,
                session: progress.session,
                user: progress.user.clone(),
            })
        };
        all.iter().filter_map(report).collect()
    }
}

/// Work that keeps its own figures.
pub trait Source: Send + std::fmt::Debug {
    /// Enters them into the activity that it belongs to.
    fn describe(&self, activity: &mut Activity);
}

/// Where a session shows its activity.
#[derive(Debug, Default)]
pub struct Progress {
    session: u64,
    user: String,
    activity: Mutex<Option<Activity>>,
    source: Mutex<Option<Box<dyn Source>>>,
    sessions: Arc<Sessions>,
}

impl Progress {
    /// Shows an activity until the result is dropped. `None`: it is a part of one that is shown.
    #[must_use]
    pub fn begin(self: &Arc<Self>, activity: Activity) -> Option<Shown> {
        let mut current = self.activity.lock();
        current.is_none().then(|| {
            *current = Some(activity);
            Shown(self.clone())
        })
    }

    /// Changes the activity, if there is one.
    pub fn update(&self, change: impl FnOnce(&mut Activity)) {
        self.activity.lock().as_mut().map(change);
    }

    /// Counts rows of the present phase.
    pub fn advance(&self, rows: usize) {
        self.update(|activity| activity.done += rows as u64);
    }

    /// The other sessions, and this one.
    pub fn sessions(&self) -> &Sessions {
        &self.sessions
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.sessions.all.lock().remove(&self.session);
    }
}

/// Ends an activity when it is dropped, also if its statement is cancelled.
#[derive(Debug)]
pub struct Shown(Arc<Progress>);

impl Shown {
    /// Takes the figures from there whenever they are looked at.
    pub fn follow(&self, source: impl Source + 'static) {
        *self.0.source.lock() = Some(Box::new(source));
    }
}

impl Drop for Shown {
    fn drop(&mut self) {
        *self.0.activity.lock() = None;
        *self.0.source.lock() = None;
    }
}

/// What a process stores for the others: a row with its expiry time, and a record for each report.
/// Later releases may append fields to these.
pub fn encode(until: i64, reports: &[Report]) -> Vec<u8> {
    let number = |value: u64| Datum::Int8(value.cast_signed());
    let record = |Report {
                      session,
                      user,
                      activity,
                  }: &Report| {
        Datum::Record(
            [
                number(*session),
                Datum::text(user.as_str()),
                Datum::text(&*activity.command),
                Datum::Oid(activity.table),
                Datum::text(&*activity.phase),
                Datum::Int8(activity.began),
                number(activity.done),
                activity.total.map_or(Datum::Null, number),
                number(activity.bytes),
                number(activity.copied),
                number(activity.excluded),
            ]
            .into(),
        )
    };
    let (records, mut out) = (Datum::Record(reports.iter().map(record).collect()), Vec::new());
    row::encode(&[(1, &Datum::Int8(until)), (2, &records)], &mut out);
    out
}

/// The reverse. `None`: it has expired, or it cannot be read.
pub fn decode(bytes: &[u8], now: i64) -> Option<Vec<Report>> {
    let values = row::decode(bytes).ok()?;
    let [(1, Datum::Int8(until)), (2, Datum::Record(records)), ..] = values.as_slice() else {
        return None;
    };
    (*until >= now).then(|| records.iter().filter_map(decode_report).collect())
}

fn decode_report(record: &Datum) -> Option<Report> {
    let Datum::Record(fields) = record else {
        return None;
    };
    let [
        session,
        user,
        command,
        table,
        phase,
        began,
        done,
        total,
        bytes,
        copied,
        excluded,
    ] = fields.first_chunk()?;
    let number = |value: &Datum| value.as_int().map(i64::cast_unsigned);
    Some(Report {
        session: number(session)?,
        user: user.as_text()?.to_owned(),
        activity: Activity {
            command: command.as_text()?.to_owned().into(),
            table: Oid(table.as_int()?.try_into().ok()?),
            phase: phase.as_text()?.to_owned().into(),
            began: began.as_int()?,
            done: number(done)?,
            total: number(total),
            bytes: number(bytes)?,
            copied: number(copied)?,
            excluded: number(excluded)?,
        },
    })
}
