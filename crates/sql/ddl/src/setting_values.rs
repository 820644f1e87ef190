//! The values of SET as texts, in which sessions, databases, roles and routines keep them.

use std::sync::Arc;

use meridian_sql_binder::Clause;
use meridian_sql_ir::catalog::Catalog;
use meridian_sql_ir::expr::Env;
use meridian_sql_parser::ast;
use meridian_sql_types::keywords::quote_identifier;
use meridian_sql_types::settings::{self, List, ValueType};
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

/// The value of TimeZone for an offset east of UTC. It is a constant, so any catalog will do.
pub fn zone_of_interval(offset: &ast::Expr, text: &str) -> SqlResult<String> {
    let env = Env::new(Arc::default(), Arc::new(Catalog::new(0, [])));
    let mut binder = meridian_sql_pg_catalog::binder(&env.catalog, &env.context, &[], text, Vec::new());
    let clause = Clause::Standalone("EXECUTE parameters");
    let interval = binder.with_table_row(None, clause, |binder| binder.expr(offset))?;
    let printed = binder.coerce(interval, Oid::TEXT.into(), CastContext::Assignment)?;
    match printed.eval(&[], &env)? {
        Datum::Text(interval) => Ok(format!("interval '{interval}'")),
        _ => Err(SqlError::internal("a cast to text gave another type")),
    }
}

/// The arguments of SET as one text. `None`: DEFAULT.
pub fn setting_text(name: &str, values: &[ast::Value]) -> SqlResult<Option<String>> {
    let list = match settings::find(&name.to_ascii_lowercase()).map(|setting| setting.ty) {
        Some(ValueType::Text(list)) => list,
        _ => None,
    };
    if values.len() > 1 && list.is_none() {
        return Err(SqlError::invalid_value(format!(
            "SET {name} takes only one argument"
        )));
    }
    let texts = values.iter().map(|value| match value {
        ast::Value::String(name) if list == Some(List::Identifiers) => quote_identifier(name),
        value => value.text(),
    });
    Ok((!values.is_empty()).then(|| texts.collect::<Vec<_>>().join(", ")))
}
