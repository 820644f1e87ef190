//! The views of the standard. A user sees only what it owns or has privileges for.

pub(super) mod columns;
pub(super) mod constraints;
pub(super) mod helpers;
pub(super) mod privileges;
pub(super) mod relations;
pub(super) mod routines;
pub(super) mod usage;
pub(super) mod user_types;

use meridian_sql_ir::catalog::Column;
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::privileges::Privilege;
use meridian_sql_ir::privileges::built_in::BuiltIn;
use meridian_sql_ir::privileges::columns::{for_columns, granted_on};
use meridian_sql_ir::privileges::{held, owns};
use meridian_sql_ir::system::Scope;
use meridian_sql_types::Oid;

use crate::builtins;
use crate::classes::{self, Entry};

/// Which privileges let a user see an object that it does not own.
pub(super) type Needed = fn(Privilege) -> bool;

const ANY: Needed = |_| true;
pub(super) const NONE: Needed = |_| false;
pub(super) const BEYOND_SELECT: Needed = |privilege| privilege != Privilege::Select;
const FOR_COLUMNS: Needed = |privilege| for_columns().has(privilege);

pub(super) fn is_shown(env: &Env, oid: Oid, needed: Needed) -> bool {
    is_shown_for(env, oid, needed, |_| true)
}

/// The same if only the privileges for the columns that pass a test count.
fn is_shown_for(env: &Env, oid: Oid, needed: Needed, counts: impl Fn(&Column) -> bool) -> bool {
    let (roles, user) = (&env.context.roles, &env.context.user);
    match env.catalog.object(oid) {
        Some(object) => {
            let is_granted =
                |column: &Column| counts(column) && granted_on(roles, user, column).0.iter().any(needed);
            (owns(roles, user, object)
                || held(roles, user, object).0.iter().any(needed)
                || object.columns().any(is_granted))
                && !env.catalog.is_of_other_session(object.schema(), &env.context)
        }
        None => builtins().relation_by_oid(oid).is_some_and(|found| {
            roles.is_superuser(user)
                || needed(Privilege::Select) && BuiltIn::Relation(found).permits(&env.catalog, roles, user)
        }),
    }
}

/// The tables and views that the user sees.
fn shown_relations<'a>(env: &'a Env, scope: &Scope, needed: Needed) -> impl Iterator<Item = Entry<'a>> {
    classes::all(env, scope)
        .filter(move |class| matches!(class.kind(), "r" | "p" | "v") && is_shown(env, class.oid, needed))
}
