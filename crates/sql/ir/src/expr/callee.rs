//! The target of a call of a user-defined function or procedure.

use std::sync::Arc;

use meridian_sql_types::collation::Collation;
pub use meridian_sql_types::variables::Fields;
use meridian_sql_types::{Datum, Oid, SqlResult};

use super::{Env, Expr};
use crate::catalog::Routine;

/// Calls a routine where nothing can wait, as for the key of an index. It can read no table there.
pub type DetachedCall = fn(&Env, &Arc<Callee>, Vec<Datum>) -> SqlResult<Datum>;

/// A routine, with the types that it has in one call.
#[derive(Clone, Debug)]
pub struct Callee {
    /// Its descriptor.
    pub routine: Arc<Routine>,
    /// The types of all its parameters, none of which is polymorphic.
    pub parameters: Vec<Oid>,
    /// The same for its result.
    pub result: Oid,
    /// The fields of its result: its outputs, those of a row type, or a column definition list.
    pub columns: Option<Fields>,
    /// The collation of its arguments, which its variables take. `None`: none can have one.
    pub collation: Option<Collation>,
    /// For an aggregate. Its only argument is then an array with the arguments of each row.
    pub fold: Option<Fold>,
    /// How [`Expr::eval`] calls it.
    pub detached: DetachedCall,
}

/// How an aggregate reduces rows. The expressions see the state, and then the arguments.
#[derive(Clone, Debug)]
pub struct Fold {
    /// The initial state.
    pub initial: Datum,
    /// The transition: the next state.
    pub transition: Expr,
    /// Whether that leaves out rows with NULLs, and begins with the first value if need be.
    pub is_strict: bool,
    /// The result.
    pub finish: Expr,
    /// Whether the elements of the array are records of arguments, rather than the only one.
    pub has_records: bool,
}

impl PartialEq for Callee {
    fn eq(&self, other: &Self) -> bool {
        self.routine.oid == other.routine.oid
            && self.parameters == other.parameters
            && self.columns == other.columns
            && self.collation == other.collation
    }
}

impl Callee {
    /// Whether these arguments keep it from being called.
    pub fn is_skipped(&self, args: &[Datum]) -> bool {
        self.routine.is_strict && args.iter().any(Datum::is_null)
    }
}
