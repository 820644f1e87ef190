//! The binder: from a syntax tree to a logical plan.
//!
//! It resolves names, infers types, chooses overloads and casts, expands views and checks
//! privileges. It is synchronous and reads only the catalog. Every column gets an id that is unique
//! in its statement, so an expression means the same wherever it ends up in the plan.
//!
//! | module | purpose |
//! |---|---|
//! | `level`, `clause` | the state of each query level; what may stand in which clause |
//! | `scope`, `resolve` | the names that FROM introduces, and their lookup |
//! | `names`, `type_names` | relations and types in the catalog |
//! | `routine_names`, `variables` | routines in the catalog; the variables of their bodies |
//! | `access`, `policies` | privileges; row-level security |
//! | `expr`, `operators`, `calls`, `subqueries`, `subscripts`, `windows` | expressions |
//! | `coerce`, `collation` | casts and collations |
//! | `records`, `composites`, `domains` | rows as values; the constraints of domains |
//! | `query`, `sets`, `values` | queries, set operations, VALUES |
//! | `with` | common table expressions |
//! | `select`, `select_list`, `grouping`, `order`, `set_functions` | SELECT |
//! | `from`, `joins`, `table_functions`, `sample` | FROM |
//! | `locks` | FOR UPDATE, LOCK TABLE |
//! | `modify` | INSERT, UPDATE, DELETE and MERGE, also through views |
//! | `inline` | replaces calls of functions in SQL by their bodies |
//! | `triggers` | WHEN conditions, transition tables |
//! | `xml` | XMLELEMENT and the other constructs of SQL/XML |
//! | `definitions`, `deparse`, `mentions`, `rules` | the SQL that the catalog stores |
//!
//! Nodes of the syntax tree are destructured without `..`, so that a clause which is parsed and
//! never read is a compiler warning. A test enforces this.
#![forbid(unsafe_code)]

mod access;
mod calls;
mod clause;
mod coerce;
mod collation;
mod columns;
mod composites;
mod ctid;
pub mod definitions;
pub mod deparse;
mod domains;
mod expr;
mod from;
mod grouping;
mod inline;
mod joins;
mod large_objects;
mod level;
mod locks;
mod mentions;
mod modify;
mod names;
mod operators;
mod order;
mod output;
mod overloads;
mod policies;
mod query;
mod records;
mod resolve;
mod routine_names;
mod rules;
mod sample;
mod scope;
mod select;
mod select_list;
mod set_functions;
mod sets;
mod subqueries;
mod subscripts;
mod table_functions;
mod triggers;
mod type_names;
mod values;
mod variables;
mod versions;
mod windows;
mod with;
mod xmin;
mod xml;

use std::borrow::Cow;
use std::sync::Arc;

use meridian_sql_ir::catalog::Catalog;
use meridian_sql_ir::logical::{CteId, Query, TransitionTables};
use meridian_sql_ir::system::Builtins;
use meridian_sql_parser::ast::{self, Location};
use meridian_sql_types::error::state;
use meridian_sql_types::interrupt::{self, tick};
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::{Context, Oid, SqlError, SqlResult, Type};

pub use access::Checks;
pub use clause::Clause;
pub use domains::Constraints as DomainConstraints;
pub use inline::Inliner;
pub use locks::TableLocks;
pub use meridian_sql_ir::catalog::names_objects;
pub use names::Found;
pub use output::output_name;
pub use query::has_modifying_cte;
pub use routine_names::is_polymorphic;
pub use variables::{Conflict, Inputs, Shape, Variables};

/// Nested expressions and queries beyond this depth are refused, because each level needs stack.
const MAX_DEPTH: usize = 150;
/// The work of binding one expression or query, without its parts.
const NODE_STEPS: usize = 256;

/// The type boolean.
pub(crate) const BOOL: Type = Type {
    oid: Oid::BOOL,
    modifier: -1,
};

/// Binds the parts of one statement.
pub struct Binder<'a> {
    /// The functions and the system relations.
    pub builtins: &'static Builtins,
    /// The objects.
    pub catalog: &'a Catalog,
    /// The session.
    pub context: &'a Arc<Context>,
    /// The schemas in which unqualified names are looked up.
    pub search_path: Cow<'a, [Oid]>,
    /// The text of the statement, for the positions of errors. Without one they have none.
    pub text: &'a str,
    /// The types of the parameters; UNKNOWN until one is used.
    pub params: Vec<Oid>,
    /// In the body of a routine, what takes the place of parameters.
    pub variables: Option<&'a dyn Variables>,
    /// The slot and the type of the variable that each parameter of the plan stands for.
    pub used_variables: Vec<(usize, Shape)>,
    /// The relations that the statement uses, and the functions that were inlined into it.
    pub uses: Vec<Oid>,
    /// Whether it calls a user-defined routine.
    pub calls_routines: bool,
    /// Those of the trigger whose function runs the statement.
    pub transition_tables: Option<&'a TransitionTables>,
    /// The innermost query level.
    level: level::Level,
    /// The enclosing ones, the outermost first.
    outer: Vec<level::Level>,
    /// What is known about each column, by its id.
    columns: Vec<level::ColumnInfo>,
    next_cte: CteId,
    depth: usize,
    /// About the height of the highest plan among the subqueries of this level.
    height: usize,
    /// The views whose queries are being bound.
    open_views: Vec<Oid>,
    /// The policies whose conditions are.
    open_policies: Vec<Oid>,
    /// A relation of which the statement names a column that the user may not read.
    unreadable: Option<Oid>,
    /// If the query of a view or a default is bound, the user whose privileges it needs.
    view_owner: Option<String>,
    checks: Checks,
    exprs: expr::State,
    definitions: definitions::State,
}

impl<'a> Binder<'a> {
    /// A binder for a statement with this text.
    pub fn new(
        builtins: &'static Builtins,
        catalog: &'a Catalog,
        context: &'a Arc<Context>,
        search_path: &'a [Oid],
        text: &'a str,
        params: Vec<Oid>,
    ) -> Self {
        Self {
            builtins,
            catalog,
            context,
            search_path: Cow::Borrowed(search_path),
            text,
            params,
            variables: None,
            used_variables: Vec::new(),
            uses: Vec::new(),
            calls_routines: false,
            transition_tables: None,
            level: level::Level::default(),
            outer: Vec::new(),
            columns: Vec::new(),
            next_cte: 0,
            depth: 0,
            height: 0,
            open_views: Vec::new(),
            open_policies: Vec::new(),
            unreadable: None,
            view_owner: None,
            checks: Checks::All,
            exprs: expr::State::default(),
            definitions: definitions::State::default(),
        }
    }

    /// Binds a query, INSERT, UPDATE or DELETE. Without RETURNING, the latter have no columns.
    pub fn statement(&mut self, statement: &ast::Dml) -> SqlResult<Query> {
        interrupt::catch(|| match statement {
            ast::Dml::Query(query) => self.query(query),
            ast::Dml::Insert(insert) => self.insert(insert),
            ast::Dml::Update(update) => self.update(update),
            ast::Dml::Delete(delete) => self.delete(delete),
            ast::Dml::Merge(merge) => self.merge(merge),
        })
    }

    /// Gives an error a position in the statement, unless it has one.
    pub fn at(&self, error: SqlError, location: Location) -> SqlError {
        // PostgreSQL finds these when the statement runs.
        let is_late =
            [state::STRING_DATA_RIGHT_TRUNCATION, state::INSUFFICIENT_PRIVILEGE].contains(&error.code);
        if is_late || error.position.is_some() || self.text.is_empty() {
            return error;
        }
        error.at(location.position(self.text))
    }

    /// An error with a position in the statement.
    pub fn error_at(&self, code: &'static str, message: impl Into<String>, location: Location) -> SqlError {
        self.at(SqlError::new(code, message), location)
    }

    /// Runs one step of a recursion over the statement.
    fn nested<T>(&mut self, work: impl FnOnce(&mut Self) -> SqlResult<T>) -> SqlResult<T> {
        if self.depth >= MAX_DEPTH {
            return Err(too_deep());
        }
        self.depth += 1;
        let result = self.guarded(work);
        self.depth -= 1;
        result
    }

    /// Runs such a step without counting it.
    #[inline]
    fn guarded<T>(&mut self, work: impl FnOnce(&mut Self) -> SqlResult<T>) -> SqlResult<T> {
        interrupt::catch(|| {
            tick(NODE_STEPS);
            with_stack(|| work(self))
        })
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

#[cold]
fn too_deep() -> SqlError {
    SqlError::new(state::STATEMENT_TOO_COMPLEX, "the statement is nested too deeply").hint(format!(
        "Split it, or write lists with IN or VALUES. Subqueries, views and conditions can have \
         {MAX_DEPTH} levels. Calls and CASE can have about 1,000, and arithmetic 4,000 operators in a \
         row, except in definitions before cluster version 15."
    ))
}
