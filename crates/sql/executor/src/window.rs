//! Window functions.

mod range;

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

use super::eval::passes;
use super::group::accumulator;
use super::sort::{Order, Sorter, compare};
use super::spill::Spill;
use super::stream::Cursor;
use super::tables::{eval_into, is_same_key};
use super::{ExecutionContext, Rows, produce};
use crate::pace;
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::function::Implementation;
use meridian_sql_ir::function::interruptibly;
use meridian_sql_ir::plan::{Bound, Exclude, FrameUnit, Plan, WindowCall, WindowFunction};
use meridian_sql_types::error::state;
use meridian_sql_types::interrupt::spend;
use meridian_sql_types::memory::{Held, size};
use meridian_sql_types::{Datum, SqlError, SqlResult};

impl ExecutionContext {
    pub(crate) fn window<'a>(&'a self, input: &'a Plan, calls: &'a [WindowCall], env: Arc<Env>) -> Rows<'a> {
        produce(move |mut out| async move {
            let mut held = self.memory.hold();
            for call in calls {
                check_offsets(call, &env)?;
            }
            let mut rows = self.all_rows(input, env.clone(), &mut held).await?;
            let mut results = Vec::<Vec<Datum>>::new();
            let mut order: Vec<usize> = (0..rows.len()).collect();
            for (number, call) in calls.iter().enumerate() {
                let mut sorting = self.memory.hold();
                let sorted = sorted(&rows, call, &env, self.spill(&env), &mut sorting).await?;
                held.add(rows.len() * size_of::<Datum>())?;
                let mut values = vec![Datum::Null; rows.len()];
                for partition in runs(&sorted, |a, b| is_same_key(a.partition(call), b.partition(call))) {
                    let partition = partition?;
                    let window = Window {
                        call,
                        env: &env,
                        rows: &rows,
                        partition,
                    };
                    for (member, value) in partition.iter().zip(window.values(&mut held).await?) {
                        if let Some(slot) = values.get_mut(member.row) {
                            *slot = value;
                        }
                        pace(1).await;
                    }
                }
                if number == 0 {
                    order = sorted.iter().map(|member| member.row).collect();
                }
                results.push(values);
                for member in sorted {
                    drop(member);
                    pace(1).await;
                }
            }
            let appended = order.into_iter().filter_map(|position| {
                let mut row = std::mem::take(rows.get_mut(position)?);
                let values = results.iter_mut().filter_map(|values| values.get_mut(position));
                row.reserve_exact(calls.len());
                row.extend(values.map(std::mem::take));
                Some(row)
            });
            out.send_all(appended).await;
            Ok(())
        })
    }
}

/// A row in the order of its window.
struct Member {
    row: usize,
    /// The values of ORDER BY, and then those of PARTITION BY.
    keys: Row,
}

impl Member {
    fn partition(&self, call: &WindowCall) -> &[Datum] {
        self.keys.get(call.order.len()..).unwrap_or_default()
    }
}

/// Like `chunk_by`, with interrupt points within a run.
fn runs(
    mut members: &[Member],
    is_same: impl Fn(&Member, &Member) -> bool,
) -> impl Iterator<Item = SqlResult<&[Member]>> {
    std::iter::from_fn(move || {
        let mut length = 1;
        while let Some([last, next]) = members.get(length - 1..=length) {
            if let Err(error) = spend(next.keys.iter().map(Datum::steps).fold(8, usize::saturating_add)) {
                return Some(Err(error));
            }
            if !is_same(last, next) {
                break;
            }
            length += 1;
        }
        members.split_off(..length).map(Ok)
    })
}

/// The rows in the order of a window.
async fn sorted(
    rows: &[Row],
    call: &WindowCall,
    env: &Env,
    spill: &Arc<Spill>,
    held: &mut Held,
) -> SqlResult<Vec<Member>> {
    let (ordering, width) = (call.order.len(), call.order.len() + call.partition.len());
    let order = Order::ascending(ordering..width).then(Order::of(&call.order, 0..ordering));
    let mut sorter = Box::new(Sorter::new(spill, order, None));
    for (row, position) in rows.iter().zip(0..) {
        let mut keys = Vec::with_capacity(width + 1);
        eval_into(
            &mut keys,
            call.order.iter().map(|key| &key.expr).chain(&call.partition),
            row,
            env,
        )?;
        keys.push(Datum::Int8(position));
        sorter.add(keys).await?;
    }
    let (mut sorted, mut members) = (
        Cursor::new(sorter.finish(width + 1)),
        Vec::with_capacity(rows.len()),
    );
    while let Some(mut keys) = sorted.next().await? {
        let position = keys.pop().as_ref().and_then(Datum::as_int);
        let row = position
            .and_then(|position| usize::try_from(position).ok())
            .unwrap_or(0);
        // The member, and its peers and value while its partition is computed.
        held.add_row(&keys, size_of::<(Member, Peers, Datum)>())?;
        members.push(Member { row, keys });
    }
    Ok(members)
}

/// The peers of a row: where they begin and end, and the number of their group.
type Peers = (usize, usize, usize);

/// One partition.
struct Window<'a> {
    call: &'a WindowCall,
    env: &'a Env,
    rows: &'a [Row],
    partition: &'a [Member],
}

impl Window<'_> {
    /// The value for each row of the partition.
    async fn values(&self, held: &mut Held) -> SqlResult<Vec<Datum>> {
        let count = self.partition.len();
        let peers = self.peers().await?;
        let Implementation::Window(function) = self.call.function.implementation else {
            return self.aggregated(&peers, held).await;
        };
        let number = |value: usize| Datum::Int8(i64::try_from(value).unwrap_or(i64::MAX));
        #[allow(clippy::cast_precision_loss)] // as PostgreSQL
        let share = |part: usize, all: usize| Datum::Float8(part as f64 / all as f64);
        Ok(match function {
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
                let is_lag = matches!(function, WindowFunction::Lag);
                self.each(|at| self.neighbour(at, is_lag), held).await?
            }
            WindowFunction::FirstValue | WindowFunction::LastValue | WindowFunction::NthValue => {
                self.each(|at| self.chosen(function, at, &peers), held).await?
            }
        })
    }

    /// Computes a value for each row of the partition.
    async fn each(
        &self,
        compute: impl Fn(usize) -> SqlResult<Datum>,
        held: &mut Held,
    ) -> SqlResult<Vec<Datum>> {
        let mut values = Vec::with_capacity(self.partition.len());
        for at in 0..self.partition.len() {
            let value = compute(at)?;
            held.add(size::owned(&value))?;
            values.push(value);
            pace(1).await;
        }
        Ok(values)
    }

    fn row(&self, at: usize) -> &[Datum] {
        let row = self
            .partition
            .get(at)
            .and_then(|member| self.rows.get(member.row));
        row.map(Vec::as_slice).unwrap_or_default()
    }

    /// The peers of each row.
    async fn peers(&self) -> SqlResult<Vec<Peers>> {
        let mut all = Vec::with_capacity(self.partition.len());
        let groups = runs(self.partition, |a, b| {
            compare(&a.keys, &b.keys, &self.call.order) == Ordering::Equal
        });
        for (number, group) in groups.enumerate() {
            let group = group?;
            pace(group.len()).await;
            let start = all.len();
            all.extend(std::iter::repeat_n(
                (start, start + group.len(), number),
                group.len(),
            ));
        }
        Ok(all)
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
                    state::INVALID_ARGUMENT_FOR_NTILE_FUNCTION,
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

    fn chosen(&self, function: WindowFunction, at: usize, peers: &[Peers]) -> SqlResult<Datum> {
        let (start, end) = self.frame(at, peers)?;
        let mut seen = self.seen(start..end, at, peers);
        let position = match function {
            WindowFunction::FirstValue => seen.next(),
            WindowFunction::LastValue => seen.next_back(),
            _ => {
                let Some(number) = self.arg(1, at)?.and_then(|value| value.as_int()) else {
                    return Ok(Datum::Null);
                };
                let offset = usize::try_from(number - 1).map_err(|_| {
                    SqlError::new(
                        state::INVALID_ARGUMENT_FOR_NTH_VALUE_FUNCTION,
                        "argument of nth_value must be greater than zero",
                    )
                })?;
                seen.nth(offset)
            }
        };
        match position {
            Some(position) => Ok(self.arg(0, position)?.unwrap_or_default()),
            None => Ok(Datum::Null),
        }
    }

    /// The rows within the frame of the row `at` that EXCLUDE does not leave out. Skipping any
    /// number of them takes constant time.
    fn seen(
        &self,
        frame: Range<usize>,
        at: usize,
        peers: &[Peers],
    ) -> impl DoubleEndedIterator<Item = usize> + use<> {
        let (start, end, _) = peers.get(at).copied().unwrap_or_default();
        let (excluded, kept) = match self.call.frame.exclude {
            None => (0..0, 0..0),
            Some(Exclude::Current) => (at..at + 1, 0..0),
            Some(Exclude::Group) => (start..end, 0..0),
            Some(Exclude::Ties) => (start..end, at..at + 1),
        };
        let framed = |rows: Range<usize>| rows.start.max(frame.start)..rows.end.min(frame.end);
        framed(0..excluded.start)
            .chain(framed(kept))
            .chain(framed(excluded.end..frame.end))
    }

    async fn aggregated(&self, peers: &[Peers], held: &mut Held) -> SqlResult<Vec<Datum>> {
        let function = self.call.function;
        let begin = || accumulator(function, &self.call.args);
        let mut accumulator = begin()?;
        let (mut from, mut to) = (0, 0);
        let mut state = self.env.context.memory.scratch();
        let mut values: Vec<Datum> = Vec::with_capacity(self.partition.len());
        let mut args = Row::new();
        for at in 0..self.partition.len() {
            pace(1).await;
            let (start, end) = self.frame(at, peers)?;
            // With EXCLUDE each row sees others.
            let is_whole = self.call.frame.exclude.is_none();
            if is_whole && at > 0 && (start, end) == (from, to) {
                values.push(values.last().cloned().unwrap_or_default());
                continue;
            }
            // A frame that only grows goes on with the same accumulator.
            if !is_whole || start != from || end < to {
                accumulator = begin()?;
                (from, to) = (start, start);
            }
            for position in self.seen(to..end, at, peers) {
                pace(1).await;
                let row = self.row(position);
                if !passes(self.call.filter.as_ref(), row, self.env)? {
                    continue;
                }
                eval_into(&mut args, &self.call.args, row, self.env)?;
                if !(function.is_strict && args.iter().any(Datum::is_null)) {
                    interruptibly(&args, || accumulator.add(&args))?;
                    state.at_least(accumulator.bytes())?;
                }
            }
            to = end.max(to);
            let value = interruptibly(&[], || accumulator.result(&self.env.context))?;
            held.add(size::owned(&value))?;
            values.push(value);
        }
        Ok(values)
    }

    /// Where the frame of a row begins and ends.
    fn frame(&self, at: usize, peers: &[Peers]) -> SqlResult<(usize, usize)> {
        let (frame, count) = (&self.call.frame, self.partition.len());
        let start = self.edge(&frame.start, true, at, peers)?.min(count);
        Ok((
            start,
            self.edge(&frame.end, false, at, peers)?.clamp(start, count),
        ))
    }

    /// The first row of a frame, or the first one after it.
    fn edge(&self, bound: &Bound, is_start: bool, at: usize, peers: &[Peers]) -> SqlResult<usize> {
        let unit = self.call.frame.unit;
        let (first_peer, after_peers, group) = peers.get(at).copied().unwrap_or_default();
        let (of_peers, after) = if is_start {
            (first_peer, 0)
        } else {
            (after_peers, 1)
        };
        let (offset, is_preceding) = match bound {
            Bound::Start => return Ok(0),
            Bound::End => return Ok(self.partition.len()),
            Bound::Current if unit == FrameUnit::Rows => return Ok(at + after),
            Bound::Current => return Ok(of_peers),
            Bound::Preceding(offset) => (offset, true),
            Bound::Following(offset) => (offset, false),
        };
        let offset = offset.eval(self.row(at), self.env)?;
        check_offset(&offset, unit, is_start)?;
        let distance = offset
            .as_int()
            .and_then(|offset| usize::try_from(offset).ok())
            .unwrap_or(usize::MAX);
        let moved = |from: usize| {
            if is_preceding {
                from.saturating_sub(distance)
            } else {
                from.saturating_add(distance)
            }
        };
        Ok(match unit {
            FrameUnit::Rows => moved(at + after),
            FrameUnit::Groups => peers.partition_point(|(.., other)| *other < moved(group + after)),
            FrameUnit::Range => self
                .range_edge(at, &offset, is_preceding, is_start)?
                .unwrap_or(of_peers),
        })
    }

    /// The same for a distance from the current value. `None`: that is NULL, which is near only to
    /// its peers.
    fn range_edge(
        &self,
        at: usize,
        offset: &Datum,
        is_preceding: bool,
        is_start: bool,
    ) -> SqlResult<Option<usize>> {
        let current = self.partition.get(at).and_then(|member| member.keys.first());
        let Some(current) = current.filter(|current| !current.is_null()) else {
            return Ok(None);
        };
        let is_descending = self.call.order.iter().any(|key| key.is_descending);
        let bound = [range::shifted(
            current,
            offset,
            is_preceding != is_descending,
            is_start == is_descending,
            &self.env.context,
        )?];
        Ok(Some(self.partition.partition_point(|member| {
            let value = member.keys.first().map(range::widened);
            match compare(value.as_slice(), &bound, &self.call.order) {
                Ordering::Less => true,
                Ordering::Equal => !is_start,
                Ordering::Greater => false,
            }
        })))
    }
}

/// Invalid offsets are refused even if there are no rows.
fn check_offsets(call: &WindowCall, env: &Env) -> SqlResult<()> {
    for (bound, is_start) in [(&call.frame.start, true), (&call.frame.end, false)] {
        if let Bound::Preceding(offset) | Bound::Following(offset) = bound
            && let Some(offset) = offset.at_hand(&[], env)
        {
            check_offset(offset, call.frame.unit, is_start)?;
        }
    }
    Ok(())
}

fn check_offset(offset: &Datum, unit: FrameUnit, is_start: bool) -> SqlResult<()> {
    let (code, fault) = match offset.as_int() {
        _ if offset.is_null() => (state::NULL_VALUE_NOT_ALLOWED, "null"),
        Some(..0) if unit != FrameUnit::Range => (state::INVALID_PRECEDING_OR_FOLLOWING_SIZE, "negative"),
        _ => return Ok(()),
    };
    let side = if is_start { "starting" } else { "ending" };
    Err(SqlError::new(
        code,
        format!("frame {side} offset must not be {fault}"),
    ))
}
