//! Physical plans: trees of operators whose expressions name columns by position.
//!
//! Expressions that [can wait](Expr::can_wait) stand anywhere but in the filter of a scan, in keys
//! to sort, group or hash by, and in aggregate and window calls. A projection below computes those.

mod bounds;
mod modify;
mod partitions;
mod pushdown;
mod returned;
mod subplan;
mod system;
mod walk;

use std::sync::{Arc, OnceLock};

pub use bounds::{ItemSearch, KeyBound, KeyMatch, KeyRange};
use meridian_sql_types::{Oid, Type};
pub use modify::{Modify, Operation, WriteMode};
pub use partitions::{Conditions, PartitionScan, PartitionTest};
pub use pushdown::{PartialAggregate, Pushdown, TopRows};
pub use subplan::{CacheKey, HashLookup, SubPlan, SubPlanKind};
pub use system::{KeyTest, SystemLookup, SystemScan};

use crate::RowDecoder;
use crate::catalog::Table;
use crate::collated::KeyForms;
use crate::expr::Expr;
pub use crate::function::WindowFunction;
pub use crate::logical::{
    AggregateCall, Bound, CheckOption, ConflictUpdate, CteId, Exclude, Frame, FrameUnit, FunctionCall,
    JoinKind, Limit, LockWait, OnConflict, QueryColumn, RowLock, SetOperation, SortKey, TableRules,
    WindowCall,
};

/// Whether equal values of a type differ in trailing spaces: `character` without a length.
pub fn has_uneven_padding(ty: Type) -> bool {
    ty.oid == Oid::BPCHAR && ty.modifier < 0
}

/// The estimated cardinality and cost of one run of an operator, with its inputs.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Estimate {
    /// How many rows it returns.
    pub rows: f64,
    /// About how many microseconds it takes.
    pub cost: f64,
}

/// An operator with its inputs.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant)] // plans have few nodes, and nearly all have a scan
pub enum Plan {
    /// Rows of expressions. Without FROM, there is one row without columns.
    Values(Vec<Vec<Expr>>),
    /// Reads a table. The row has all of its columns, including the hidden ones.
    Scan(TableScan),
    /// Reads a system relation.
    System(SystemScan),
    /// The rows that the caller has handed to the executor.
    Input,
    /// Reads a WITH query or a working table, which has so many columns.
    Cte(CteId, usize),
    /// The rows of functions in FROM.
    Function(FunctionScan),
    /// Repeats each row for the rows of functions, and appends these.
    ProjectSet(Box<Plan>, FunctionScan),
    /// The rows for which the condition is true.
    Filter(Box<Plan>, Expr),
    /// Runs its input only if a condition is true, which uses none of the input's columns.
    OneTimeFilter(Box<Plan>, Expr),
    /// Computes all columns of the result.
    Project(Box<Plan>, Vec<Expr>),
    /// Finds the rows that belong to an enclosing row.
    HashLookup(Box<HashLookup>),
    /// Joins two inputs.
    Join(Box<Join>),
    /// Groups rows.
    Aggregate(Box<Grouping>),
    /// Reads a table, and lets storage nodes group the rows of each page.
    PartialAggregate(Box<PartialAggregate>),
    /// Appends the value of each window function to the row.
    Window(Box<Plan>, Vec<WindowCall>),
    /// Sorts. Rows with equal keys keep their order.
    Sort(Box<Plan>, Vec<SortKey>),
    /// Keeps the first of the rows that are equal in these expressions.
    Distinct(Box<Plan>, Vec<Expr>),
    /// LIMIT, OFFSET and FETCH.
    Limit(Box<Plan>, Box<Limit>),
    /// The first runs of rows that are equal in the keys of `with_ties`, as many as `count` says.
    FirstGroups(Box<Plan>, Box<Limit>),
    /// UNION, INTERSECT or EXCEPT.
    Set {
        /// The operation.
        operation: SetOperation,
        /// Whether duplicates stay.
        all: bool,
        /// The columns that are not compared as they are.
        forms: KeyForms,
        /// The inputs, with columns of the same types.
        inputs: Vec<Plan>,
    },
    /// Computes a WITH query once, as far as it is read. One that writes always runs.
    With {
        /// The id of the WITH query.
        id: CteId,
        /// Its plan.
        query: Box<Plan>,
        /// The plan that reads it.
        body: Box<Plan>,
    },
    /// WITH RECURSIVE: repeats `step` on the new rows until there are none.
    Recursive {
        /// The id of the working table.
        id: CteId,
        /// The first rows.
        first: Box<Plan>,
        /// The rows that follow. Each iteration is enclosed by a new, empty row, on which the
        /// [`CacheKey`] of whatever reads the working table depends.
        step: Box<Plan>,
        /// Whether duplicates stay.
        all: bool,
        /// The columns that are not compared as they are.
        forms: KeyForms,
    },
    /// FOR UPDATE or another locking clause.
    Lock(Box<Plan>, Vec<RowLock>),
    /// Writes a table.
    Modify(Box<Modify>),
    /// The root of a statement that may read after it has written. Hides its writes from its
    /// scans, and leaves foreign keys until its end.
    Snapshot(Box<Plan>),
}

/// Reads a table through one of its indexes. Only `filter` uses the table's row.
#[derive(Clone, Debug)]
pub struct TableScan {
    /// The table.
    pub table: Arc<Table>,
    /// The position of the index in the table's list.
    pub index: usize,
    /// The values of the first keys of the index.
    pub prefix: Vec<KeyMatch>,
    /// The range of the next key.
    pub range: Option<KeyRange>,
    /// Instead of bounds: scans that each find some of the rows. These are read once each, in the
    /// order of the primary key.
    pub union: Vec<TableScan>,
    /// For one of these scans, instead of bounds: what it searches an inverted index for. The union
    /// then finds further rows, which a filter must reject.
    pub searches: Vec<ItemSearch>,
    /// If its union is one search of a vector index: the indexed value, over the table's row. It
    /// then returns all rows of that index, about in the order of their distances.
    pub nearest: Option<Box<Expr>>,
    /// Whether to read backwards.
    pub is_reverse: bool,
    /// Whether the NULLs of the key after the prefix come at the other end than in the index.
    pub moves_nulls: bool,
    /// A condition for each row.
    pub filter: Option<Expr>,
    /// LIMIT and OFFSET, if probably no more rows than their sum are needed.
    pub limit: Vec<Expr>,
    /// OFFSET, if it is applied to the entries, so that their rows are not read.
    pub offset: Option<Expr>,
    /// For each column whether it is decoded; the others are NULL. `None`: all are.
    pub projection: Option<Box<[bool]>>,
    /// The positions of decoded columns of which only matters whether they are NULL. Their large
    /// values are not read.
    pub unread: Vec<usize>,
    /// The positions of columns that only go to the client, so that long values stay undecoded.
    pub undecoded: Vec<usize>,
    /// Index-only scan: a secondary index covers all decoded columns, so that no row is read.
    pub is_index_only: bool,
    /// What is pushed down to storage nodes.
    pub pushdown: Option<Box<Pushdown>>,
    /// For a partitioned table, which partitions it reads, and in which order.
    pub partitions: Option<Box<PartitionScan>>,
    /// How many entries the optimizer expects it to read, before the filter and without a limit.
    pub entries: f64,
    /// The estimate after the filter.
    pub estimate: Estimate,
    /// Set by [`RowDecoder::cached`]. The table, the index and the projection are final by then.
    pub decoder: OnceLock<Option<Box<RowDecoder>>>,
}

impl TableScan {
    /// All rows of a table.
    pub fn all(table: Arc<Table>) -> Self {
        Self {
            table,
            index: 0,
            prefix: Vec::new(),
            range: None,
            union: Vec::new(),
            searches: Vec::new(),
            nearest: None,
            is_reverse: false,
            moves_nulls: false,
            filter: None,
            limit: Vec::new(),
            offset: None,
            projection: None,
            unread: Vec::new(),
            undecoded: Vec::new(),
            is_index_only: false,
            pushdown: None,
            partitions: None,
            entries: 0.0,
            estimate: Estimate::default(),
            decoder: OnceLock::new(),
        }
    }

    /// The same for a reader that uses the values of the columns at these positions only.
    pub fn using(table: Arc<Table>, used: &[usize]) -> Self {
        let unread = (0..table.columns.len()).filter(|position| !used.contains(position));
        Self {
            unread: unread.collect(),
            ..Self::all(table)
        }
    }

    /// Whether it reads the large values of the column at this position.
    pub fn reads_large(&self, position: usize) -> bool {
        let projection = self.projection.as_deref();
        projection.is_none_or(|decoded| decoded.get(position) == Some(&true))
            && !self.unread.contains(&position)
    }

    /// Whether it reads only a part of the index.
    pub fn is_bounded(&self) -> bool {
        !self.prefix.is_empty() || self.range.is_some() || !self.union.is_empty()
    }

    /// Whether it is a union with an inverted index.
    pub fn is_inverted(&self) -> bool {
        self.union.iter().any(|part| !part.searches.is_empty())
    }

    /// Whether it reads the entries of a secondary index, and then their rows.
    pub fn fetches_rows(&self) -> bool {
        self.index > 0 && !self.is_index_only
    }

    /// Whether each of its bounds is a whole key of a unique index.
    pub fn reads_single_keys(&self) -> bool {
        let index = self.table.indexes.get(self.index);
        index.is_some_and(|index| index.is_unique && index.columns.len() == self.prefix.len())
            && self.prefix.iter().all(|key| key.value().is_some())
    }

    /// The expressions that say which partitions, and which part of the index, are read.
    pub fn bounds(&self) -> impl Iterator<Item = &Expr> {
        let pruning = self
            .partitions
            .iter()
            .flat_map(|planned| planned.conditions.values());
        self.index_bounds().chain(pruning)
    }

    fn index_bounds(&self) -> impl Iterator<Item = &Expr> {
        std::iter::once(self).chain(&self.union).flat_map(|scan| {
            let range = scan.range.iter().flat_map(KeyRange::values);
            let searched = scan.searches.iter().map(|search| &search.value);
            scan.prefix
                .iter()
                .filter_map(KeyMatch::value)
                .chain(range)
                .chain(searched)
        })
    }

    /// The same expressions, to change them.
    pub fn bounds_mut(&mut self) -> Vec<&mut Expr> {
        let prefix = self.prefix.iter_mut().filter_map(KeyMatch::value_mut);
        let range = self.range.iter_mut().flat_map(KeyRange::values_mut);
        let union = self.union.iter_mut().flat_map(Self::bounds_mut);
        let searched = self.searches.iter_mut().map(|search| &mut search.value);
        let pruning = self
            .partitions
            .iter_mut()
            .flat_map(|planned| planned.conditions.values_mut());
        prefix
            .chain(range)
            .chain(searched)
            .chain(union)
            .chain(pruning)
            .collect()
    }
}

/// Functions that run in lockstep. Those that end first return NULL.
#[derive(Clone, Debug)]
pub struct FunctionScan {
    /// The functions.
    pub calls: Vec<FunctionCall>,
    /// For each call in FROM, where its results stay for the next run of the scan, or the arguments
    /// that determine them. A call without a key runs again.
    pub caches: Vec<Option<CacheKey>>,
    /// Whether a last column numbers the rows.
    pub with_ordinality: bool,
}

impl FunctionScan {
    /// How many columns it has.
    pub fn width(&self) -> usize {
        let calls: usize = self.calls.iter().map(|call| call.columns.len()).sum();
        calls + usize::from(self.with_ordinality)
    }
}

/// A join. Its row has the columns of the inputs that its kind returns. The right input is the
/// build side, the left one the probe side.
#[derive(Clone, Debug)]
pub struct Join {
    /// The left input.
    pub left: Plan,
    /// The right input.
    pub right: Plan,
    /// The number of columns of the left input.
    pub left_width: usize,
    /// The number of columns of the right input.
    pub right_width: usize,
    /// The kind.
    pub kind: JoinKind,
    /// The equi-join keys: pairs of expressions over the left and the right row that must be equal.
    pub keys: Vec<(Expr, Expr)>,
    /// The residual predicate, over the columns of both inputs.
    pub condition: Option<Expr>,
    /// Whether the right input runs for each left row, which is its nearest enclosing one.
    pub is_lateral: bool,
    /// Replaces the right input as long as there are few left rows.
    pub lookup: Option<Lookup>,
    /// Whether the operators above rely on the order of the left input.
    pub keeps_order: bool,
    /// What the optimizer expects.
    pub estimate: Estimate,
}

/// Finds the right rows of a join through an index. It is adaptive: the number of left rows decides
/// at run time whether it is used, so that a wrong estimate does little harm.
#[derive(Clone, Debug)]
pub struct Lookup {
    /// At least the right rows for one left row, which is its nearest enclosing one.
    pub plan: Plan,
    /// Whether one request can serve many left rows: the plan is a scan, perhaps with a projection,
    /// and only its bounds use the left row.
    pub is_batched: bool,
    /// For further left rows the right input is read.
    pub max_rows: usize,
    /// Whether lookups begin immediately. Otherwise only if the left input ends within `max_rows`.
    pub is_expected: bool,
}

/// GROUP BY. Its row has the keys, the aggregates, and the values of GROUPING.
#[derive(Clone, Debug)]
pub struct Grouping {
    /// The input.
    pub input: Plan,
    /// The expressions of GROUP BY.
    pub keys: Vec<Expr>,
    /// The positions of the keys of each grouping set.
    pub sets: Vec<Vec<usize>>,
    /// The aggregates.
    pub aggregates: Vec<AggregateCall>,
    /// The positions of the keys that each call of GROUPING names.
    pub groupings: Vec<Vec<usize>>,
    /// What the optimizer expects.
    pub estimate: Estimate,
}
