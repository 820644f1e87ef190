//! Writes `docs/sql-reference.md` from the tables of the engine.

use std::collections::BTreeMap;

use meridian_sql::Oid;
use meridian_sql::builtins;
use meridian_sql::catalog::{INFORMATION_SCHEMA, PG_CATALOG};
use meridian_sql::function::{Descriptor, Implementation};
use meridian_sql::settings::{Access, Effect, SETTINGS, Setting, ValueType};
use meridian_sql::system::{Needs, Relation};
use meridian_sql::types::{BUILT_IN, Category};

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/sql-reference.md");
const COMMAND: &str = "REGENERATE=1 cargo test --workspace --test sql reference";
const WIDTH: usize = 100;

#[test]
fn the_reference_is_up_to_date() {
    let page = page();
    if std::env::var_os("REGENERATE").is_some() {
        std::fs::write(PATH, &page).unwrap();
    }
    let is_current = std::fs::read_to_string(PATH).is_ok_and(|stored| stored == page);
    assert!(is_current, "docs/sql-reference.md is outdated. Run: {COMMAND}");
}

fn page() -> String {
    let kind = |function: &Descriptor| match function.implementation {
        _ if function.is_operator => "Operators",
        Implementation::Aggregate(_) => "Aggregates",
        Implementation::Window(_) => "Window functions",
        _ => "Functions",
    };
    let mut sections = vec![("Types", types())];
    for title in ["Functions", "Aggregates", "Window functions", "Operators"] {
        let registry = &builtins().functions;
        let all = registry
            .all()
            .iter()
            .filter(|it| registry.symbol_of(it).is_none());
        sections.push((
            title,
            callables(all.filter(|it| !it.is_internal && kind(it) == title)),
        ));
    }
    sections.extend([("Settings", settings()), ("System relations", relations())]);
    let mut page = format!(
        "# SQL reference\n\n<!-- Generated: {COMMAND} -->\n\n\
         What is built in. PostgreSQL's manual says what each does, and [SQL](sql.md) what differs. Forms\n\
         with a syntax of their own, such as `CASE` and `COALESCE`, are not listed. Nor are the functions\n\
         behind the operators, such as `int4pl`: `pg_operator.oprcode` names them.\n\n"
    );
    for (title, _) in &sections {
        page += &format!("- [{title}](#{})\n", title.to_lowercase().replace(' ', "-"));
    }
    for (title, text) in &sections {
        page += &format!("\n## {title}\n\n{text}");
    }
    page
}

fn table<const N: usize>(titles: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let line =
        |cells: [String; N]| format!("| {} |\n", cells.map(|cell| cell.replace('|', "\\|")).join(" | "));
    let head = line(titles.map(str::to_owned)) + &"|---".repeat(N) + "|\n";
    rows.map(line).fold(head, |table, line| table + &line)
}

/// A sentence that lists names, in lines that are not too wide.
fn list<'a>(beginning: &str, names: impl Iterator<Item = &'a str>) -> String {
    let mut lines = vec![beginning.to_owned()];
    for name in names {
        let (word, last) = (format!("`{name}`,"), lines.last_mut().unwrap());
        match last.len() + word.len() < WIDTH {
            true => *last += &format!(" {word}"),
            false => lines.push(word),
        }
    }
    format!("\n{}.\n", lines.join("\n").trim_end_matches(','))
}

fn type_name(ty: Oid) -> String {
    match (ty.built_in(), ty.element()) {
        (Some(found), _) => found.name.to_owned(),
        (None, Some(element)) => type_name(element) + "[]",
        (None, None) => ty.to_string(),
    }
}

fn types() -> String {
    let is_pseudo = |category| matches!(category, Category::Pseudo | Category::Unknown);
    let mut all = BUILT_IN.to_vec();
    all.sort_by_key(|ty| ty.name);
    let rows = all.iter().filter(|ty| !is_pseudo(ty.category)).map(|ty| {
        let other = (ty.sql_name != ty.name).then(|| format!("`{}`", ty.sql_name));
        [
            format!("`{}`", ty.name),
            other.unwrap_or_default(),
            ty.oid.to_string(),
        ]
    });
    let pseudo = all.iter().filter(|ty| is_pseudo(ty.category)).map(|ty| ty.name);
    table(["type", "name in SQL", "OID"], rows)
        + "\n`tid` exists only for the catalogs, and has no values.\n"
        + &list("Pseudo-types:", pseudo)
}

fn callables(all: impl Iterator<Item = &'static Descriptor>) -> String {
    let mut by_name = BTreeMap::<String, Vec<String>>::new();
    for function in all {
        let name = match function.schema {
            "pg_catalog" => function.name.to_owned(),
            schema => format!("{schema}.{}", function.name),
        };
        by_name.entry(name).or_default().push(signature(function));
    }
    let rows = by_name.into_iter().map(|(name, mut signatures)| {
        signatures.sort();
        [format!("`{name}`"), signatures.join("; ")]
    });
    table(["name", "(arguments, [optional ones]) → result"], rows)
}

fn signature(function: &Descriptor) -> String {
    let required = function.args.len() - function.defaults.len();
    let argument = |(position, ty): (usize, &Oid)| match position < required {
        true => type_name(*ty),
        false => format!("[{}]", type_name(*ty)),
    };
    let arguments = Vec::from_iter(function.args.iter().enumerate().map(argument)).join(", ");
    let more = if function.is_variadic { ", …" } else { "" };
    let set = if function.returns_set() { "setof " } else { "" };
    format!("({arguments}{more}) → {set}{}", type_name(function.result))
}

fn settings() -> String {
    let values = |setting: &Setting| match (setting.access, setting.ty, setting.bounds()) {
        (Access::Internal, ..) => "read-only".to_owned(),
        (_, ValueType::Bool, _) => "on, off".to_owned(),
        (_, ValueType::Enum(words), _) => words.join(", "),
        (.., Some((min, max))) => format!("{min} to {max} {}", setting.unit.map_or("", |unit| unit.name())),
        (.., None) => "a text".to_owned(),
    };
    let with = |effect| SETTINGS.iter().filter(move |setting| setting.effect == effect);
    let rows = with(Effect::Applied).map(|setting| {
        let default = (!setting.default.is_empty()).then(|| format!("`{}`", setting.show(setting.default)));
        let who = if setting.access == Access::Superuser {
            "; for superusers"
        } else {
            ""
        };
        let values = values(setting).trim_end().to_owned() + who;
        [format!("`{}`", setting.name), default.unwrap_or_default(), values]
    });
    let names = |effect| with(effect).map(|setting| setting.name);
    table(["setting", "default", "values"], rows)
        + &list("These are checked, and have no effect:", names(Effect::Hint))
        + &list("These accept only their defaults:", names(Effect::DefaultOnly))
}

fn relations() -> String {
    // The executor supplies the rows of locks and slots, so their declarations have none.
    let has_no_rows =
        |relation: &Relation| relation.is_empty && !matches!(relation.needs, Needs::Locks | Needs::Slots);
    let of = |schema, is_empty| {
        let all = builtins().relations();
        all.filter(move |relation| relation.schema == schema && has_no_rows(relation) == is_empty)
            .map(|relation| relation.name)
    };
    let mut text = String::new();
    for (name, schema) in [
        ("pg_catalog", PG_CATALOG),
        ("information_schema", INFORMATION_SCHEMA),
    ] {
        text += &list(&format!("In `{name}`:"), of(schema, false));
        text += &list("These exist there too, but are always empty:", of(schema, true));
    }
    text.trim_start().to_owned()
}
