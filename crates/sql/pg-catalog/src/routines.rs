//! The functions and procedures of users, as the system catalogs show them.

use meridian_sql_binder::Inputs;
use meridian_sql_ir::catalog::routine::{Mode, Parallel};
use meridian_sql_ir::catalog::{Routine, definition_text};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::Volatility;
use meridian_sql_parser::ast::QualifiedName;
use meridian_sql_types::settings::{self, List, ValueType};

use super::dependencies::Used;
use super::names::{self, quoted};
use super::views::inspector;
use super::{builtins, search_path};

/// Whether the search path finds a routine by its name and its inputs.
pub(super) fn is_visible(env: &Env, routine: &Routine) -> bool {
    let (path, inputs) = (search_path(env), routine.input_types());
    let binder = names::binder(&names::lookup(env, &path));
    let found = binder.find_routine(&QualifiedName::new(None, &routine.name), &inputs);
    let is_hidden = builtins()
        .functions
        .exact(&routine.name, &inputs)
        .is_some_and(|found| found.is_listed_in(&env.catalog));
    !is_hidden && found.is_ok_and(|found| found.oid == routine.oid)
}

/// Its name and the types of its inputs, as a value of `regprocedure` has them.
pub fn signature_text(env: &Env, routine: &Routine) -> String {
    let name = match is_visible(env, routine) {
        true => quoted(env, &routine.name),
        false => names::qualified(env, routine.schema, &routine.name),
    };
    let types: Vec<String> = routine
        .inputs()
        .map(|input| names::type_name(env, input.ty))
        .collect();
    format!("{name}({})", types.join(","))
}

/// What its signature and its stored definitions need.
pub(super) fn dependencies(env: &Env, routine: &Routine) -> Used {
    let types = routine.types().filter_map(|ty| env.catalog.type_holder(ty));
    let mut used = Used::default();
    used.parts
        .extend(types.chain(routine.supports()).map(|holder| (holder, 0)));
    for parameter in &routine.parameters {
        let Some(text) = &parameter.default else { continue };
        let ty = env.catalog.base_type(parameter.ty.into());
        let ty = (!meridian_sql_binder::is_polymorphic(ty.oid)).then_some(ty);
        let bound = inspector(&env.catalog, &env.context, &[]).expression_definition(text, None, ty);
        used.add(bound.ok().map(|(definition, _)| definition));
    }
    let inputs = Inputs::declared(routine);
    for statement in routine.standard_body.iter().flat_map(|body| &body.statements) {
        let bound = names::inspector(env).body_definition(routine, &inputs, statement);
        used.add(bound.ok().map(|(definition, _)| definition));
    }
    used.parts.retain(|(oid, _)| *oid != routine.oid);
    used
}

/// RETURN or BEGIN ATOMIC.
pub(super) fn standard_body(env: &Env, routine: &Routine) -> Option<String> {
    let (body, path, inputs) = (
        routine.standard_body.as_ref()?,
        search_path(env),
        Inputs::declared(routine),
    );
    let statements = body.statements.iter().map(|statement| {
        match inspector(&env.catalog, &env.context, &path).body_definition(routine, &inputs, statement) {
            Ok((definition, _)) => definition.shown(&path, false, &[]),
            Err(_) => definition_text(&statement.0).to_owned(),
        }
    });
    if !body.is_atomic {
        return Some(statements.collect());
    }
    let lines: Vec<String> = statements
        .map(|text| format!(" {};\n", text.trim_start()))
        .collect();
    Some(format!("BEGIN ATOMIC\n{}END", lines.concat()))
}

/// What follows RETURNS.
pub(super) fn result(env: &Env, routine: &Routine) -> Option<String> {
    let columns = routine.outputs().filter(|output| output.mode == Mode::Table);
    let columns = columns.map(|column| {
        format!(
            "{} {}",
            quoted(env, &column.name),
            names::type_name(env, column.ty)
        )
    });
    let (columns, ty) = (
        columns.collect::<Vec<_>>().join(", "),
        names::type_name(env, routine.result),
    );
    match () {
        () if routine.is_procedure => None,
        () if !columns.is_empty() => Some(format!("TABLE({columns})")),
        () if routine.returns_set => Some(format!("SETOF {ty}")),
        () => Some(ty),
    }
}

/// The statement that creates it. `parameters`: their text.
pub(super) fn definition(env: &Env, routine: &Routine, parameters: &str) -> String {
    let (kind, name) = (
        routine.kind(),
        names::qualified(env, routine.schema, &routine.name),
    );
    let mut text = format!("CREATE OR REPLACE {} {name}({parameters})\n", kind.to_uppercase());
    text.extend(result(env, routine).map(|result| format!(" RETURNS {result}\n")));
    text += &format!(" LANGUAGE {}\n", routine.language.name());
    let (cost, rows) = (
        format!(" COST {}", routine.cost),
        format!(" ROWS {}", routine.rows),
    );
    let options = [
        (routine.volatility == Volatility::Immutable, " IMMUTABLE"),
        (routine.volatility == Volatility::Stable, " STABLE"),
        (routine.parallel == Parallel::Safe, " PARALLEL SAFE"),
        (routine.parallel == Parallel::Restricted, " PARALLEL RESTRICTED"),
        (routine.is_strict, " STRICT"),
        (routine.is_security_definer, " SECURITY DEFINER"),
        (routine.is_leakproof, " LEAKPROOF"),
        (routine.cost != 100.0, cost.as_str()),
        (routine.returns_set && routine.rows != 1_000.0, rows.as_str()),
    ];
    let options: String = options
        .into_iter()
        .filter_map(|(is_set, text)| is_set.then_some(text))
        .collect();
    text.extend((!options.is_empty()).then(|| options + "\n"));
    for (name, value) in &routine.settings {
        text += &format!(
            " SET {} TO {}\n",
            quoted(env, setting_name(name)),
            setting_value(name, value)
        );
    }
    let body = standard_body(env, routine).unwrap_or_else(|| {
        let mut tag = format!("${kind}");
        while routine.body.contains(&tag) {
            tag.push('x');
        }
        format!("AS {tag}${}{tag}$", routine.body)
    });
    text + &body + "\n"
}

/// The name of a setting as PostgreSQL spells it.
pub(super) fn setting_name(name: &str) -> &str {
    settings::find(name).map_or(name, |setting| setting.name)
}

/// The value of a setting as the arguments of SET.
fn setting_value(name: &str, value: &str) -> String {
    let literal = |text: &str| format!("'{}'", text.replace('\'', "''"));
    let ty = settings::find(name).map(|setting| setting.ty);
    if !matches!(ty, Some(ValueType::Text(Some(List::Identifiers)))) {
        return literal(value);
    }
    let mut is_quoted = false;
    let items = value.split(|next| {
        is_quoted ^= next == '"';
        next == ',' && !is_quoted
    });
    let items = items.map(str::trim).map(|item| {
        let bare = item.strip_prefix('"').and_then(|item| item.strip_suffix('"'));
        literal(&bare.unwrap_or(item).replace("\"\"", "\""))
    });
    items.collect::<Vec<_>>().join(", ")
}
