//! Binding: from syntax trees to typed plans.
//!
//! | module | purpose |
//! |---|---|
//! | `scope` | the columns that names can refer to |
//! | `names` | tables, views and types by their names |
//! | `registry` | functions and operators, and which of several with a name is meant |
//! | `expr`, `operators`, `subqueries`, `subscripts` | expressions |
//! | `columns`, `system_columns`, `whole_rows` | columns in them |
//! | `calls`, `store_calls` | calls of functions |
//! | `query`, `with`, `sets`, `order` | queries and what combines them |
//! | `select`, `grouping`, `windows` | SELECT, GROUP BY, window functions |
//! | `from`, `joins`, `table_functions` | FROM |
//! | `locks` | FOR UPDATE, LOCK TABLE |
//! | `output` | the names of result columns |
//! | `modify`, `assignments` | INSERT, UPDATE, DELETE |
//! | `rules` | defaults and constraints of tables |
//! | `mentions`, `rename` | what names mean; the same SQL with other names |
//! | `access` | privileges |
#![forbid(unsafe_code)]

mod access;
mod assignments;
mod calls;
mod coerce;
mod columns;
mod expr;
mod from;
mod grouping;
mod joins;
mod locks;
mod mentions;
mod modify;
mod names;
mod operators;
mod order;
mod output;
mod query;
pub mod registry;
mod rename;
mod rules;
mod scope;
mod select;
mod sets;
mod store_calls;
mod subqueries;
mod subscripts;
mod system_columns;
mod table_functions;
mod whole_rows;
mod windows;
mod with;

use std::sync::{Arc, Mutex, OnceLock};

use sqlparser::ast::{Ident, Spanned};
use sqlparser::tokenizer::Span;

use meridian_sql_ir::catalog::Catalog;
use meridian_sql_types::error::state;
use meridian_sql_ir::expr::{Expr, Kind, Slot};
use meridian_sql_ir::plan::{AggregateCall, FunctionCall, Plan, QueryColumn, Subquery, WindowCall};
use meridian_sql_types::stack::{span_of, with_stack};
use meridian_sql_types::{Context, Oid, SqlError, SqlResult, Type};

pub(crate) use access::Checks;
pub(crate) use from::{expression_scope, table_scope};
pub(crate) use mentions::{Bound, Mentions, address_of, place_of};
pub(crate) use names::{Found, object_name};
pub(crate) use output::output_name;
pub(crate) use rename::{Names, written};
pub use rules::{constant_default, rules};
pub(crate) use scope::{Scope, ScopeColumn};
pub(crate) use windows::check_offset;

/// Nested expressions and queries beyond this depth are refused, because each level needs stack.
const MAX_DEPTH: usize = 150;

/// Binds the parts of one statement.
pub struct Binder<'a> {
    /// The objects.
    pub catalog: &'a Catalog,
    /// The session.
    pub context: &'a Arc<Context>,
    /// The schemas in which names without one are looked up.
    pub search_path: std::borrow::Cow<'a, [Oid]>,
    /// The text of the statement, for positions.
    pub text: &'a str,
    /// How many characters come before each line of the text, and before its end.
    lines: OnceLock<Vec<u32>>,
    /// The types of the parameters; UNKNOWN until one is used.
    pub params: Vec<Oid>,
    /// The scopes of the enclosing queries, the nearest one last.
    outer: Vec<Scope>,
    /// The WITH queries in reach, the nearest one last.
    ctes: Vec<Cte>,
    next_cte: usize,
    depth: usize,
    /// The relations that the statement uses.
    pub uses: Vec<Oid>,
    /// Whether a function was bound that is not immutable.
    pub(crate) calls_mutable: bool,
    /// If the query of a view or a default is bound, the user whose privileges it needs.
    view_owner: Option<String>,
    checks: Checks,
    /// What the names mean, if that is remembered.
    mentions: Mutex<Option<Mentions>>,
    /// The literals without a type, with their places, for errors when they get one.
    literals: Vec<(Arc<str>, Span)>,
    /// Which items the SELECT locks whose FROM is bound.
    locking: locks::Locking,
    /// The next query is an item of FROM whose rows are locked.
    inherits_lock: bool,
    /// The windows that WINDOW names, of the innermost query.
    windows: Vec<(String, sqlparser::ast::WindowSpec)>,
}

/// A WITH query.
#[derive(Clone)]
struct Cte {
    name: String,
    id: usize,
    columns: Vec<QueryColumn>,
}

/// A part of a query with expressions, such as WHERE, and the steps that its expressions need
/// before them.
#[derive(Default)]
pub(crate) struct Clause {
    /// Its name in errors.
    name: &'static str,
    subqueries: Vec<Subquery>,
    /// Subqueries in the arguments of aggregates.
    inner: Vec<Subquery>,
    /// `None`: aggregates are not allowed here.
    aggregates: Option<Vec<AggregateCall>>,
    /// `None`: window functions are not allowed here.
    windows: Option<Vec<WindowCall>>,
    /// Set-returning functions in the select list.
    sets: Option<Vec<FunctionCall>>,
    /// Whether the expression is an argument of an aggregate.
    is_in_aggregate: bool,
    /// Where columns stand outside of aggregates, for errors of GROUP BY.
    mentions: Vec<(usize, Option<u32>)>,
}

impl Clause {
    /// A clause without aggregates and window functions.
    pub(crate) fn plain(name: &'static str) -> Self {
        Self {
            name,
            ..Self::default()
        }
    }

    /// Whether nothing must be computed before its expressions.
    pub(crate) fn is_empty(&self) -> bool {
        self.subqueries.is_empty()
    }

    /// What must be computed before its expressions.
    pub(crate) fn subqueries(&self) -> &[Subquery] {
        &self.subqueries
    }

    /// Remembers a subquery, and returns the slot for its value.
    fn add(&mut self, subquery: Subquery) -> Kind {
        let (slot, all) = match self.is_in_aggregate {
            true => (Slot::Inner, &mut self.inner),
            false => (Slot::Subquery, &mut self.subqueries),
        };
        all.push(subquery);
        Kind::Slot(slot, all.len() - 1)
    }

    /// Puts the step that computes the subqueries of this clause before it, and makes the
    /// expressions refer to its columns. `width`: the number of columns of `input`.
    pub(crate) fn apply<'e>(
        &mut self,
        input: Plan,
        width: &mut usize,
        exprs: impl IntoIterator<Item = &'e mut Expr>,
    ) -> Plan {
        apply(
            Slot::Subquery,
            std::mem::take(&mut self.subqueries),
            input,
            width,
            exprs,
        )
    }
}

/// Appends the values of subqueries to the rows of `input`, and makes the expressions refer to
/// them.
fn apply<'e>(
    slot: Slot,
    mut subqueries: Vec<Subquery>,
    input: Plan,
    width: &mut usize,
    exprs: impl IntoIterator<Item = &'e mut Expr>,
) -> Plan {
    if subqueries.is_empty() {
        return input;
    }
    fill(slot, *width, exprs);
    // They are computed in their order, so later ones can use the values of earlier ones.
    for subquery in &mut subqueries {
        fill(slot, *width, subquery.kind.inputs());
    }
    *width += subqueries.len();
    Plan::Apply(Box::new(input), subqueries)
}

/// Replaces the slots of one kind by the columns from `first` on.
fn fill<'e>(slot: Slot, first: usize, exprs: impl IntoIterator<Item = &'e mut Expr>) {
    for expr in exprs {
        expr.transform(&mut |part| {
            if let Kind::Slot(found, number) = part.kind
                && found == slot
            {
                part.kind = Kind::Column(first + number);
            }
        });
    }
}

impl<'a> Binder<'a> {
    /// A binder for a statement with this text.
    pub fn new(
        catalog: &'a Catalog,
        context: &'a Arc<Context>,
        search_path: &'a [Oid],
        text: &'a str,
        params: Vec<Oid>,
    ) -> Self {
        Self {
            catalog,
            context,
            search_path: std::borrow::Cow::Borrowed(search_path),
            text,
            lines: OnceLock::new(),
            params,
            outer: Vec::new(),
            ctes: Vec::new(),
            next_cte: 0,
            depth: 0,
            uses: Vec::new(),
            calls_mutable: false,
            view_owner: None,
            checks: Checks::All,
            mentions: Mutex::default(),
            literals: Vec::new(),
            locking: locks::Locking::default(),
            inherits_lock: false,
            windows: Vec::new(),
        }
    }

    /// The character of the statement at which a part begins.
    fn position(&self, span: Span) -> Option<u32> {
        let lines = self.lines.get_or_init(|| {
            let mut before = 0;
            let mut lines = vec![before];
            for line in self.text.split_inclusive('\n') {
                before += u32::try_from(line.chars().count()).unwrap_or_default();
                lines.push(before);
            }
            lines
        });
        let line = usize::try_from(span.start.line).ok()?.checked_sub(1)?;
        let before = lines.get(line).or(lines.last())?;
        before.checked_add(u32::try_from(span.start.column).ok()?)
    }

    /// The character at which `symbol` stands after a part of the statement.
    fn after(&self, part: &impl Spanned, symbol: &str) -> Option<u32> {
        let span = span_of(part);
        let end = self.position(Span {
            start: span.end,
            end: span.end,
        })?;
        let skipped = usize::try_from(end.checked_sub(1)?).ok()?;
        let (start, _) = self.text.char_indices().nth(skipped)?;
        let rest = self.text.get(start..)?;
        let before = rest.get(..rest.find(symbol)?)?.chars().count();
        Some(end + u32::try_from(before).ok()?)
    }

    fn at(&self, error: SqlError, part: &impl Spanned) -> SqlError {
        // PostgreSQL finds these when the statement runs.
        if error.code == state::STRING_DATA_RIGHT_TRUNCATION {
            return error;
        }
        let position = self.position(span_of(part));
        error.at(position)
    }

    /// Runs `work` one level deeper.
    fn nested<T>(&mut self, work: impl FnOnce(&mut Self) -> SqlResult<T>) -> SqlResult<T> {
        if self.depth >= MAX_DEPTH {
            return Err(
                SqlError::new(state::STATEMENT_TOO_COMPLEX, "the statement is nested too deeply")
                    .hint(format!("At most {MAX_DEPTH} levels are possible.")),
            );
        }
        self.depth += 1;
        let result = with_stack(|| work(self));
        self.depth -= 1;
        result
    }

    /// Sets the type of a parameter if it is not known yet.
    fn set_param(&mut self, index: usize, ty: Oid) {
        if let Some(known) = self.params.get_mut(index)
            && (*known == Oid::UNKNOWN || known.0 == 0)
        {
            *known = ty;
        }
    }
}

/// The name of an identifier: in lower case unless it is quoted.
pub fn ident(ident: &Ident) -> String {
    match ident.quote_style {
        Some(_) => ident.value.clone(),
        None => ident.value.to_lowercase(),
    }
}

/// Whether two expressions are the same.
pub(crate) fn same(a: &Expr, b: &Expr) -> bool {
    a.ty.oid == b.ty.oid && format!("{:?}", a.kind) == format!("{:?}", b.kind)
}

/// The type boolean.
pub(crate) const BOOL: Type = Type {
    oid: Oid::BOOL,
    modifier: -1,
};
