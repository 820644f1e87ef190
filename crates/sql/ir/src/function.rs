//! The one description of everything that can be called: functions, operators and aggregates.

mod operator_functions;
mod other_names;
mod registry;
mod window;

use std::any::Any;
use std::fmt;

use futures::future::BoxFuture;
pub use meridian_sql_functions::Volatility;
use meridian_sql_functions::{Aggregate, Call, Function, Operator, Rows, SetFunction};
use meridian_sql_types::interrupt::{self, tick};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};
pub use registry::Registry;
pub use window::WindowFunction;

use crate::expr::{Env, Row};

/// The number of a function in the [`Registry`], and its OID in `pg_proc` or `pg_operator`. It can
/// change between releases, so it is never stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FunctionId(pub u32);

impl FunctionId {
    /// The id of the functions that only the engine calls, and that no registry holds.
    pub const UNREGISTERED: Self = Self(0);
    /// The first id of the variants of functions for collations. They share their signatures with
    /// the registry's, so they need ids to be unequal.
    pub const FIRST_VARIANT: Self = Self(1 << 31);
    /// The same for the variants in a database in SQL_ASCII.
    pub const FIRST_SQL_ASCII: Self = Self(3 << 30);
}

/// Computes a value, and may read the catalog.
pub type CatalogCall = fn(&Env, &[Datum]) -> SqlResult<Datum>;
/// Produces rows, and may read the catalog.
pub type CatalogSetCall = fn(&Env, &[Datum]) -> SqlResult<Rows>;
/// Produces rows that take waiting. The first argument is the executor's `ExecutionContext`.
pub type WaitingSetCall =
    for<'a> fn(&'a (dyn Any + Send + Sync), &'a Env, &'a [Datum]) -> BoxFuture<'a, SqlResult<Vec<Row>>>;

/// How a function is computed.
#[derive(Clone, Copy)]
pub enum Implementation {
    /// From its arguments and the settings of the session.
    Pure(Call),
    /// Also from the catalog.
    Catalog(CatalogCall),
    /// By the executor, which may wait for the store: an index into its table of such functions.
    Waiting(usize),
    /// A set-returning function.
    Set(&'static SetFunction),
    /// A set-returning function that reads the catalog.
    CatalogSet(CatalogSetCall),
    /// A set-returning function that waits, for example for other nodes.
    WaitingSet(WaitingSetCall),
    /// An aggregate.
    Aggregate(&'static Aggregate),
    /// A window function.
    Window(WindowFunction),
}

/// An operator that compares two values of one type in the order of indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    /// `=`
    Equal,
    /// `<>`
    NotEqual,
    /// `<`
    Less,
    /// `<=`
    LessOrEqual,
    /// `>`
    Greater,
    /// `>=`
    GreaterOrEqual,
}

impl Comparison {
    /// The comparison that is written with this symbol.
    pub fn of_symbol(symbol: &str) -> Option<Self> {
        Some(match symbol {
            "=" => Self::Equal,
            "<>" => Self::NotEqual,
            "<" => Self::Less,
            "<=" => Self::LessOrEqual,
            ">" => Self::Greater,
            ">=" => Self::GreaterOrEqual,
            _ => return None,
        })
    }

    /// The commutator: the comparison that gives the same result with the operands swapped.
    #[must_use]
    pub fn commuted(self) -> Self {
        match self {
            Self::Equal | Self::NotEqual => self,
            Self::Less => Self::Greater,
            Self::LessOrEqual => Self::GreaterOrEqual,
            Self::Greater => Self::Less,
            Self::GreaterOrEqual => Self::LessOrEqual,
        }
    }

    /// Whether it depends on the order of values, not only on their equality.
    pub fn is_ordering(self) -> bool {
        !matches!(self, Self::Equal | Self::NotEqual)
    }
}

/// A function, an operator or an aggregate.
#[derive(Clone, Copy)]
pub struct Descriptor {
    /// Assigned by the registry.
    pub id: FunctionId,
    /// The name of its schema.
    pub schema: &'static str,
    /// Its name, or the symbol of an operator.
    pub name: &'static str,
    /// The types of its arguments.
    pub args: &'static [Oid],
    /// The names of its arguments; empty if they have none.
    pub arg_names: &'static [&'static str],
    /// The defaults of its last arguments, in their text form.
    pub defaults: &'static [&'static str],
    /// Whether the last argument is variadic.
    pub is_variadic: bool,
    /// The type of its result.
    pub result: Oid,
    /// The columns of a set-returning function, or the fields of a record that is returned.
    pub columns: &'static [(&'static str, Oid)],
    /// Whether it is strict: not called if an argument is NULL.
    pub is_strict: bool,
    /// Its volatility.
    pub volatility: Volatility,
    /// Whether it is an operator.
    pub is_operator: bool,
    /// Which comparison it is, if any.
    pub comparison: Option<Comparison>,
    /// Whether it is an aggregate whose last argument comes from WITHIN GROUP.
    pub is_ordered_set: bool,
    /// Whether only the engine can call it.
    pub is_internal: bool,
    /// Whether PostgreSQL 15 lacks it. Databases of that version do not list it, and prefer a
    /// user's routine of its name.
    pub is_newer: bool,
    /// How it is computed.
    pub implementation: Implementation,
}

impl PartialEq for Descriptor {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id
            && (self.id != FunctionId::UNREGISTERED || (self.name, self.args) == (other.name, other.args))
    }
}

impl fmt::Debug for Descriptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

impl Descriptor {
    /// A strict, immutable function in `pg_catalog`.
    pub const fn new(
        name: &'static str,
        args: &'static [Oid],
        result: Oid,
        implementation: Implementation,
    ) -> Self {
        Self {
            id: FunctionId::UNREGISTERED,
            schema: "pg_catalog",
            name,
            args,
            arg_names: &[],
            defaults: &[],
            is_variadic: false,
            result,
            columns: &[],
            is_strict: true,
            volatility: Volatility::Immutable,
            is_operator: false,
            comparison: None,
            is_ordered_set: false,
            is_internal: false,
            is_newer: false,
            implementation,
        }
    }

    /// A strict, immutable function that needs only its arguments.
    pub const fn pure(name: &'static str, args: &'static [Oid], result: Oid, call: Call) -> Self {
        Self::new(name, args, result, Implementation::Pure(call))
    }

    /// A strict, stable function that reads the catalog.
    pub const fn catalog(name: &'static str, args: &'static [Oid], result: Oid, call: CatalogCall) -> Self {
        Self::new(name, args, result, Implementation::Catalog(call)).stable()
    }

    /// A strict, stable set-returning function that reads the catalog.
    pub const fn catalog_set(
        name: &'static str,
        args: &'static [Oid],
        columns: &'static [(&'static str, Oid)],
        call: CatalogSetCall,
    ) -> Self {
        Self::new(name, args, Oid::RECORD, Implementation::CatalogSet(call))
            .returning(columns)
            .stable()
    }

    /// Describes a built-in function.
    pub const fn of_function(function: &Function) -> Self {
        Self {
            arg_names: function.arg_names,
            defaults: function.defaults,
            is_variadic: function.is_variadic,
            is_strict: function.is_strict,
            volatility: function.volatility,
            ..Self::pure(function.name, function.args, function.result, function.call)
        }
    }

    /// Describes a built-in set-returning function.
    pub const fn of_set(function: &'static SetFunction) -> Self {
        let plain = Self::new(
            function.name,
            function.args,
            Oid::RECORD,
            Implementation::Set(function),
        );
        Self {
            arg_names: function.arg_names,
            defaults: function.defaults,
            is_strict: function.is_strict,
            ..plain.returning(function.columns)
        }
    }

    /// Describes a built-in aggregate.
    pub const fn of_aggregate(aggregate: &'static Aggregate) -> Self {
        let implementation = Implementation::Aggregate(aggregate);
        Self {
            is_strict: aggregate.is_strict,
            is_ordered_set: matches!(
                aggregate.name.as_bytes(),
                b"mode" | b"percentile_cont" | b"percentile_disc"
            ),
            ..Self::new(aggregate.name, aggregate.args, aggregate.result, implementation)
        }
    }

    /// Describes a built-in operator with these types of operands.
    pub fn of_operator(operator: &Operator, args: &'static [Oid]) -> Self {
        Self {
            is_operator: true,
            // `||` takes a NULL array for an empty one.
            is_strict: !args.contains(&Oid::ANYCOMPATIBLEARRAY),
            volatility: operator.volatility,
            comparison: Comparison::of_symbol(operator.symbol)
                .filter(|_| operator.left == Some(operator.right) && !operator.right.is_geometric()),
            ..Self::pure(operator.symbol, args, operator.result, operator.call)
        }
    }

    /// The same, but not strict.
    #[must_use]
    pub const fn with_nulls(mut self) -> Self {
        self.is_strict = false;
        self
    }

    /// The same, but stable.
    #[must_use]
    pub const fn stable(mut self) -> Self {
        self.volatility = Volatility::Stable;
        self
    }

    /// The same, but volatile.
    #[must_use]
    pub const fn volatile(mut self) -> Self {
        self.volatility = Volatility::Volatile;
        self
    }

    /// The same, but variadic.
    #[must_use]
    pub const fn variadic(mut self) -> Self {
        self.is_variadic = true;
        self
    }

    /// The same, but hidden from users.
    #[must_use]
    pub const fn internal(mut self) -> Self {
        self.is_internal = true;
        self
    }

    /// The same, as a function of PostgreSQL 16 or later.
    #[must_use]
    pub const fn newer(mut self) -> Self {
        self.is_newer = true;
        self
    }

    /// Whether the database of a catalog lists it.
    pub fn is_listed_in(&self, catalog: &crate::catalog::Catalog) -> bool {
        !self.is_newer || catalog.postgres_version().is_18()
    }

    /// The same in another schema.
    #[must_use]
    pub const fn in_schema(mut self, schema: &'static str) -> Self {
        self.schema = schema;
        self
    }

    /// The same with names for its arguments.
    #[must_use]
    pub const fn named(mut self, names: &'static [&'static str]) -> Self {
        self.arg_names = names;
        self
    }

    /// The same with defaults for its last arguments.
    #[must_use]
    pub const fn defaults(mut self, defaults: &'static [&'static str]) -> Self {
        self.defaults = defaults;
        self
    }

    /// The same with these result columns.
    #[must_use]
    pub const fn returning(mut self, columns: &'static [(&'static str, Oid)]) -> Self {
        self.columns = columns;
        self.result = match columns {
            [(_, ty)] => *ty,
            _ => Oid::RECORD,
        };
        self
    }

    /// Whether it is a set-returning function.
    pub fn returns_set(&self) -> bool {
        matches!(
            self.implementation,
            Implementation::Set(_) | Implementation::CatalogSet(_) | Implementation::WaitingSet(_)
        )
    }

    /// Calls a scalar function that does not wait.
    #[inline]
    pub fn invoke(&self, args: &[Datum], env: &Env) -> SqlResult<Datum> {
        match self.implementation {
            _ if self.is_strict && args.iter().any(Datum::is_null) => Ok(Datum::Null),
            Implementation::Pure(call) => interruptibly(args, || call(&env.context, args)),
            Implementation::Catalog(call) => interruptibly(args, || call(&*env.for_call()?, args)),
            _ => Err(SqlError::unsupported(format!(
                "calling {} in this context",
                self.name
            ))),
        }
    }

    /// Calls a set-returning function.
    pub fn invoke_set(&self, args: &[Datum], env: &Env) -> SqlResult<Rows> {
        match self.implementation {
            _ if self.is_strict && args.iter().any(Datum::is_null) => Ok(Box::new(std::iter::empty())),
            Implementation::Set(function) => {
                let mut rows = interruptibly(args, || (function.call)(&env.context, args))?;
                let next = move || interruptibly(&[], || rows.next().transpose()).transpose();
                Ok(Box::new(std::iter::from_fn(next)))
            }
            Implementation::CatalogSet(call) => interruptibly(args, || call(&*env.for_call()?, args)),
            _ => Err(SqlError::internal(format!("{} does not return a set", self.name))),
        }
    }
}

/// Runs a function or a step of an aggregate. Its arguments count first, so a function that only
/// copies or compares them needs no interrupt points of its own.
#[inline]
pub fn interruptibly<T>(args: &[Datum], call: impl FnOnce() -> SqlResult<T>) -> SqlResult<T> {
    const CALL_STEPS: usize = 32;
    interrupt::catch(|| {
        tick(
            args.iter()
                .map(Datum::steps)
                .fold(CALL_STEPS, usize::saturating_add),
        );
        call()
    })
}
