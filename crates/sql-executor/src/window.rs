//! Window functions.

use std::cmp::Ordering;
use std::sync::Arc;

use super::sort::{HashKey, compare};
use super::{Rows, Run, eval_all, eval_keys, produce};
use meridian_sql_binder::check_offset;
use meridian_sql_binder::registry::REGISTRY;
use meridian_sql_types::error::state;
use meridian_sql_ir::expr::{CallPointer, Env, Expr, Row};
use meridian_sql_types::memory::{Held, size};
use meridian_sql_ir::plan::{Bound, Exclude, FrameUnit, Plan, SortKey, WindowCall, WindowFunction};
use meridian_sql_types::{Datum, SqlError, SqlResult};

impl Run {
    pub(crate) fn window<'a>(&'a self, input: &'a Plan, calls: &'a [WindowCall], env: Arc<Env>) -> Rows<'a> {
        produce(move |mut out| async move {
            let mut held = self.memory.hold();
            let rows = self.all_rows(input, env.clone(), &mut held).await?;
            let mut results: Vec<Vec<Datum>> = Vec::new();
            let mut order: Vec<usize> = (0..rows.len()).collect();
            for (number, call) in calls.iter().enumerate() {
                let mut sorting = self.memory.hold();
                let sorted = Sorted::new(&rows, call, &env, &mut sorting)?;
                held.add(rows.len() * size_of::<Datum>())?;
                let mut values = vec![Datum::Null; rows.len()];
                for partition in sorted.partitions() {
                    let window = Window {
                        call,
                        env: &env,
                        rows: &rows,
                        partition,
                    };
                    for (place, value) in partition.iter().zip(window.values(&mut held)?) {
                        if let Some(slot) = values.get_mut(place.row) {
                            *slot = value;
                        }
                    }
                }
                if number == 0 {
                    order = sorted.0.iter().map(|place| place.row).collect();
                }
                results.push(values);
            }
            let appended = order.into_iter().filter_map(|place| {
                let mut row = rows.get(place)?.clone();
                row.extend(results.iter().filter_map(|values| values.get(place).cloned()));
                Some(row)
            });
            out.send_all(appended).await;
            Ok(())
        })
    }
}

/// A row in the order of its window.
struct Place {
    row: usize,
    partition: HashKey,
    keys: Row,
}

/// The rows in the order of a window.
struct Sorted(Vec<Place>);

impl Sorted {
    fn new(rows: &[Row], call: &WindowCall, env: &Env, held: &mut Held) -> SqlResult<Self> {
        let by = |expr: &Expr| SortKey {
            expr: expr.clone(),
            is_descending: false,
            nulls_first: false,
        };
        let partition_keys: Vec<SortKey> = call.partition.iter().map(by).collect();
        let mut places = Vec::with_capacity(rows.len());
        for (place, row) in rows.iter().enumerate() {
            let (partition, keys) = (
                eval_all(&call.partition, row, env)?,
                eval_keys(&call.order, row, env)?,
            );
            // The place, room to sort it, and its peers and value while its partition is computed.
            held.add_row(&partition, size::slot::<Place>() + size_of::<Datum>())?;
            held.add_row(&keys, 0)?;
            places.push(Place {
                row: place,
                partition: HashKey(partition),
                keys,
            });
        }
        places.sort_by(|a, b| {
            compare(&a.partition.0, &b.partition.0, &partition_keys)
                .then_with(|| compare(&a.keys, &b.keys, &call.order))
        });
        Ok(Self(places))
    }

    fn partitions(&self) -> impl Iterator<Item = &[Place]> {
        self.0.chunk_by(|a, b| a.partition == b.partition)
    }
}

/// One partition.
struct Window<'a> {
    call: &'a WindowCall,
    env: &'a Env,
    rows: &'a [Row],
    partition: &'a [Place],
}

impl Window<'_> {
    /// The value for each row of the partition.
    fn values(&self, held: &mut Held) -> SqlResult<Vec<Datum>> {
        let count = self.partition.len();
        let peers = self.peers();
        let number = |value: usize| Datum::Int8(i64::try_from(value).unwrap_or(i64::MAX));
        #[allow(clippy::cast_precision_loss)] // as PostgreSQL
        let share = |part: usize, all: usize| Datum::Float8(part as f64 / all as f64);
        let each = peers.iter().enumerate();
        let mut counted = |value: Datum| held.add(size::owned(&value)).map(|()| value);
        Ok(match &self.call.function {
            WindowFunction::RowNumber => (1..=count).map(number).collect(),
            WindowFunction::Rank => peers.iter().map(|(start, _, _)| number(start + 1)).collect(),
            WindowFunction::DenseRank => peers.iter().map(|(_, _, group)| number(group + 1)).collect(),
            WindowFunction::PercentRank => peers
                .iter()
                .map(|(start, ..)| {
                    if count > 1 {
                        share(*start, count - 1)
                    } else {
                        Datum::Float8(0.0)
                    }
                })
                .collect(),
            WindowFunction::CumeDist => peers.iter().map(|(_, end, _)| share(*end, count)).collect(),
            WindowFunction::Ntile => self.ntile()?,
            WindowFunction::Lag | WindowFunction::Lead => {
                let is_lag = matches!(self.call.function, WindowFunction::Lag);
                each.map(|(at, _)| counted(self.neighbour(at, is_lag)?))
                    .collect::<SqlResult<_>>()?
            }
            WindowFunction::FirstValue | WindowFunction::LastValue | WindowFunction::NthValue => each
                .map(|(at, _)| counted(self.chosen(at, &peers)?))
                .collect::<SqlResult<_>>()?,
            WindowFunction::Aggregate(_) => self.aggregated(&peers, held)?,
        })
    }

    fn row(&self, at: usize) -> &[Datum] {
        let row = self.partition.get(at).and_then(|place| self.rows.get(place.row));
        row.map(Vec::as_slice).unwrap_or_default()
    }

    /// For each row where its equals begin and end, and the number of their group.
    fn peers(&self) -> Vec<(usize, usize, usize)> {
        let mut all = Vec::with_capacity(self.partition.len());
        let groups = self
            .partition
            .chunk_by(|a, b| compare(&a.keys, &b.keys, &self.call.order) == Ordering::Equal);
        for (number, group) in groups.enumerate() {
            let start = all.len();
            all.extend(std::iter::repeat_n(
                (start, start + group.len(), number),
                group.len(),
            ));
        }
        all
    }

    fn arg(&self, number: usize, at: usize) -> SqlResult<Option<Datum>> {
        self.call
            .args
            .get(number)
            .map(|arg| arg.eval(self.row(at), self.env))
            .transpose()
    }

    fn ntile(&self) -> SqlResult<Vec<Datum>> {
        let Some(buckets) = self.arg(0, 0)?.and_then(|value| value.as_int()) else {
            return Ok(vec![Datum::Null; self.partition.len()]);
        };
        let buckets = usize::try_from(buckets)
            .ok()
            .filter(|buckets| *buckets > 0)
            .ok_or_else(|| {
                SqlError::new(
                    state::INVALID_PARAMETER_VALUE,
                    "argument of ntile must be greater than zero",
                )
            })?;
        let count = self.partition.len();
        let (size, larger) = (count / buckets, count % buckets);
        let bucket = |at: usize| match at < larger * (size + 1) {
            true => at / (size + 1),
            false => larger + (at - larger * (size + 1)) / size.max(1),
        };
        Ok((0..count)
            .map(|at| Datum::Int4(i32::try_from(bucket(at) + 1).unwrap_or(i32::MAX)))
            .collect())
    }

    fn neighbour(&self, at: usize, is_lag: bool) -> SqlResult<Datum> {
        let offset = match self.arg(1, at)? {
            None => 1,
            Some(value) => match value.as_int() {
                Some(offset) => offset,
                None => return Ok(Datum::Null),
            },
        };
        let offset = if is_lag { -offset } else { offset };
        let other = i64::try_from(at)
            .ok()
            .and_then(|at| usize::try_from(at + offset).ok());
        match other.filter(|other| *other < self.partition.len()) {
            Some(other) => Ok(self.arg(0, other)?.unwrap_or_default()),
            None => Ok(self.arg(2, at)?.unwrap_or_default()),
        }
    }

    fn chosen(&self, at: usize, peers: &[(usize, usize, usize)]) -> SqlResult<Datum> {
        let (start, end) = self.frame(at, peers)?;
        let mut seen = (start..end).filter(|place| self.sees(*place, at, peers));
        let place = match self.call.function {
            WindowFunction::FirstValue => seen.next(),
            WindowFunction::LastValue => seen.next_back(),
            _ => {
                let Some(number) = self.arg(1, at)?.and_then(|value| value.as_int()) else {
                    return Ok(Datum::Null);
                };
                let offset = usize::try_from(number - 1).map_err(|_| {
                    SqlError::new(
                        state::INVALID_PARAMETER_VALUE,
                        "argument of nth_value must be greater than zero",
                    )
                })?;
                seen.nth(offset)
            }
        };
        match place {
            Some(place) => Ok(self.arg(0, place)?.unwrap_or_default()),
            None => Ok(Datum::Null),
        }
    }

    /// Whether a row within the frame of the row `at` is not left out by EXCLUDE.
    fn sees(&self, place: usize, at: usize, peers: &[(usize, usize, usize)]) -> bool {
        let (start, end, _) = peers.get(at).copied().unwrap_or_default();
        match self.call.frame.exclude {
            None => true,
            Some(Exclude::Current) => place != at,
            Some(Exclude::Group) => !(start..end).contains(&place),
            Some(Exclude::Ties) => place == at || !(start..end).contains(&place),
        }
    }

    fn aggregated(&self, peers: &[(usize, usize, usize)], held: &mut Held) -> SqlResult<Vec<Datum>> {
        let WindowFunction::Aggregate(function) = &self.call.function else {
            return Ok(Vec::new());
        };
        let types: Vec<_> = self.call.args.iter().map(|arg| arg.ty.oid).collect();
        let mut accumulator = (function.begin)(&types);
        let (mut from, mut to) = (0, 0);
        let mut state = self.env.context.memory.scratch();
        let mut values: Vec<Datum> = Vec::with_capacity(self.partition.len());
        for at in 0..self.partition.len() {
            let (start, end) = self.frame(at, peers)?;
            // With EXCLUDE each row sees others.
            let is_whole = self.call.frame.exclude.is_none();
            if is_whole && at > 0 && (start, end) == (from, to) {
                values.push(values.last().cloned().unwrap_or_default());
                continue;
            }
            // A frame that only grows goes on with the same accumulator.
            if !is_whole || start != from || end < to {
                accumulator = (function.begin)(&types);
                (from, to) = (start, start);
            }
            for place in (to..end).filter(|place| self.sees(*place, at, peers)) {
                let row = self.row(place);
                if let Some(filter) = &self.call.filter
                    && !filter.holds(row, self.env)?
                {
                    continue;
                }
                let args = eval_all(&self.call.args, row, self.env)?;
                if !(function.is_strict && args.iter().any(Datum::is_null)) {
                    accumulator.add(&args)?;
                    state.at_least(accumulator.bytes())?;
                }
            }
            to = end.max(to);
            let value = accumulator.result(&self.env.context)?;
            held.add(size::owned(&value))?;
            values.push(value);
        }
        Ok(values)
    }

    /// Where the frame of a row begins and ends.
    fn frame(&self, at: usize, peers: &[(usize, usize, usize)]) -> SqlResult<(usize, usize)> {
        let count = self.partition.len();
        let frame = &self.call.frame;
        let (peers_start, peers_end, group) = peers.get(at).copied().unwrap_or_default();
        let offset = |expr: &Expr, what: &str| {
            let value = check_offset(&expr.eval(self.row(at), self.env)?, what)?;
            Ok::<_, SqlError>(usize::try_from(value).unwrap_or(usize::MAX))
        };
        let group_start = |wanted: usize| {
            peers
                .iter()
                .position(|(.., group)| *group >= wanted)
                .unwrap_or(count)
        };
        let group_end = |wanted: usize| {
            peers
                .iter()
                .rposition(|(.., group)| *group <= wanted)
                .map_or(0, |last| last + 1)
        };
        let start = match (&frame.start, frame.unit) {
            (Bound::Start, _) => 0,
            (Bound::End, _) => count,
            (Bound::Current, FrameUnit::Rows) => at,
            (Bound::Current, _) => peers_start,
            (Bound::Preceding(by), FrameUnit::Rows) => at.saturating_sub(offset(by, "starting")?),
            (Bound::Following(by), FrameUnit::Rows) => at.saturating_add(offset(by, "starting")?),
            (Bound::Preceding(by), FrameUnit::Groups) => {
                group_start(group.saturating_sub(offset(by, "starting")?))
            }
            (Bound::Following(by), FrameUnit::Groups) => {
                group_start(group.saturating_add(offset(by, "starting")?))
            }
            (Bound::Preceding(by), FrameUnit::Range) => self.range(at, by, true, true)?,
            (Bound::Following(by), FrameUnit::Range) => self.range(at, by, false, true)?,
        };
        let end = match (&frame.end, frame.unit) {
            (Bound::Start, _) => 0,
            (Bound::End, _) => count,
            (Bound::Current, FrameUnit::Rows) => at + 1,
            (Bound::Current, _) => peers_end,
            (Bound::Preceding(by), FrameUnit::Rows) => (at + 1).saturating_sub(offset(by, "ending")?),
            (Bound::Following(by), FrameUnit::Rows) => (at + 1).saturating_add(offset(by, "ending")?),
            (Bound::Preceding(by), FrameUnit::Groups) => match group.checked_sub(offset(by, "ending")?) {
                Some(group) => group_end(group),
                None => 0,
            },
            (Bound::Following(by), FrameUnit::Groups) => {
                group_end(group.saturating_add(offset(by, "ending")?))
            }
            (Bound::Preceding(by), FrameUnit::Range) => self.range(at, by, true, false)?,
            (Bound::Following(by), FrameUnit::Range) => self.range(at, by, false, false)?,
        };
        let start = start.min(count);
        Ok((start, end.clamp(start, count)))
    }

    /// The first row within a distance of the current value, or the first one beyond it.
    fn range(&self, at: usize, by: &Expr, is_preceding: bool, is_start: bool) -> SqlResult<usize> {
        let [key] = self.call.order.as_slice() else {
            let what = "RANGE with offset PRECEDING/FOLLOWING requires exactly one ORDER BY column";
            return Err(SqlError::new(state::WINDOWING_ERROR, what));
        };
        let current = self
            .partition
            .get(at)
            .and_then(|place| place.keys.first())
            .cloned()
            .unwrap_or_default();
        if current.is_null() {
            // NULLs are equal to each other only.
            let is_null = |place: &Place| place.keys.first().is_some_and(Datum::is_null);
            let first = self.partition.iter().position(is_null).unwrap_or_default();
            let count = self.partition.iter().filter(|place| is_null(place)).count();
            return Ok(if is_start { first } else { first + count });
        }
        let symbol = if is_preceding == key.is_descending {
            "+"
        } else {
            "-"
        };
        let operators = REGISTRY
            .operators
            .get(symbol)
            .map(Vec::as_slice)
            .unwrap_or_default();
        let found = operators
            .iter()
            .find(|operator| operator.left == Some(key.expr.ty.oid) && operator.right == by.ty.oid);
        let operator = found.ok_or_else(|| {
            let what = "RANGE with offset PRECEDING/FOLLOWING is not supported for these types";
            SqlError::new(state::FEATURE_NOT_SUPPORTED, what)
                .hint("Cast the offset value to an appropriate type.")
        })?;
        let offset = by.eval(self.row(at), self.env)?;
        let bound = CallPointer(operator.call).0(&self.env.context, &[current.clone(), offset])?;
        let bound = [bound];
        let keys = std::slice::from_ref(key);
        let wrong_side = if is_preceding {
            Ordering::Greater
        } else {
            Ordering::Less
        };
        if compare(&bound, &[current], keys) == wrong_side {
            let what = "invalid preceding or following size in window function";
            return Err(SqlError::new(state::INVALID_PRECEDING_OR_FOLLOWING_SIZE, what));
        }
        Ok(self
            .partition
            .partition_point(|place| match compare(&place.keys, &bound, keys) {
                Ordering::Less => true,
                Ordering::Equal => !is_start,
                Ordering::Greater => false,
            }))
    }
}
