//! `json_populate_record` and related functions, whose first argument tells the type of the result.

use meridian_sql_functions::{Rows, json};
use meridian_sql_ir::expr::{Env, Expr, check_dimensions};
use meridian_sql_ir::function::Descriptor;
use meridian_sql_types::memory::size;
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::types::json::{parse, write_jsonb};
use meridian_sql_types::value::{Array, Json, Record};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult, Type};

use crate::Binder;
use crate::expr::{oid_constant, text_constant};

pub(crate) const NAMES: [&str; 4] = [
    "json_populate_record",
    "jsonb_populate_record",
    "json_populate_recordset",
    "jsonb_populate_recordset",
];

/// Takes the value whose fields remain, the JSON, the type of the result, and for errors the name
/// of the function. That is empty for a field of `json_to_record`, whose typmod follows. For an
/// anonymous record, the name, the type and the typmod of each field follow.
static POPULATE: Descriptor = Descriptor::catalog(
    "populate",
    &[Oid::ANY, Oid::ANY, Oid::OID, Oid::TEXT],
    Oid::ANY,
    populate,
)
.variadic()
.with_nulls();

impl Binder<'_> {
    /// The call of one of [`NAMES`]. It takes the arguments only if they fit.
    pub(crate) fn populate_call(
        &mut self,
        name: &str,
        base: &mut Expr,
        json: &mut Expr,
    ) -> SqlResult<Option<Expr>> {
        let (ty, declared) = (base.ty.oid, self.declared_type(base));
        let json_type = if name.starts_with("jsonb") {
            Oid::JSONB
        } else {
            Oid::JSON
        };
        if !self.is_implicit(json.ty.oid, json_type) {
            return Ok(None);
        }
        let mut anonymous = Vec::new();
        if ty == Oid::RECORD {
            *base = self.settled(base.take())?;
            let fields = self.fields_of(base).ok_or_else(|| {
                let what = format!("could not determine row type for result of {name}");
                SqlError::no_feature(what)
                    .hint("Cast the first argument to a composite type, or call the function in FROM with a column definition list.")
            })?;
            for field in fields.iter() {
                let modifier = Expr::constant(Datum::Int4(field.ty.modifier), Oid::INT4);
                anonymous.extend([text_constant(&field.name), oid_constant(field.ty.oid), modifier]);
            }
        }
        if !ty.is_row() {
            let what = format!("first argument of {name} must be a row type");
            return Err(SqlError::type_mismatch(what));
        }
        let json = self.implicitly(json.take(), json_type)?;
        if !name.ends_with("set") {
            return self
                .checked(populated(base.take(), json, ty, name, anonymous), declared)
                .map(Some);
        }
        let rows = populated(base.take(), json, self.array_type(ty)?, name, anonymous);
        let rows = self.checked(rows, self.array_type(declared)?)?;
        self.function("unnest", vec![rows]).map(Some)
    }

    /// JSON as a value of a type, as a field of `json_populate_record` gets it.
    pub(crate) fn value_from_json(&mut self, json: Expr, declared: Type) -> SqlResult<Expr> {
        let Type { oid, modifier } = self.catalog.base_type(declared);
        let modifier = vec![Expr::constant(Datum::Int4(modifier), Oid::INT4)];
        self.checked(populated(Expr::null(oid), json, oid, "", modifier), declared.oid)
    }
}

fn populated(base: Expr, json: Expr, ty: Oid, name: &str, anonymous: Vec<Expr>) -> Expr {
    let args = [base, json, oid_constant(ty), text_constant(name)];
    Expr::call(&POPULATE, args.into_iter().chain(anonymous).collect(), ty)
}

fn populate(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let [base, json, Datum::Oid(ty), Datum::Text(name), anonymous @ ..] = args else {
        return Err(SqlError::internal(
            "json_populate_record has unexpected arguments",
        ));
    };
    let invalid = |what: String| Err(SqlError::invalid_value(what));
    let work = |json: &Datum| size::work("json_populate_record", json, *ty);
    let mut scratch = env.context.memory.scratch();
    scratch.add(match ty.element().is_some() && !name.is_empty() {
        true => size::rows_of(for_type(json, ELEMENTS), json),
        false => work(json),
    })?;
    if let [Datum::Int4(modifier)] = *anonymous {
        return value_of(env, json, Type { oid: *ty, modifier }, base);
    }
    match (ty.element(), opening(json)) {
        (None, _) if json.is_null() => Ok(base.clone()),
        _ if json.is_null() => Ok(Datum::Null),
        (None, _) => record_of(env, json, *ty, anonymous, base),
        (Some(element), '[') => {
            let (shape, mut rows) = (shape_of(env, element, anonymous), Vec::new());
            for item in elements(env, json)? {
                let (item, mut of_item) = (item?, env.context.memory.scratch());
                of_item.add(work(&item))?;
                if opening(&item) != '{' {
                    return invalid(format!("argument of {name} must be an array of objects"));
                }
                let row = filled(env, &item, &shape, base)?;
                scratch.add(size::heap(&row) + size::slot::<Datum>())?;
                rows.push(row);
            }
            Ok(Datum::array(element, rows))
        }
        (Some(_), _) => invalid(format!("cannot call {name} on a non-array")),
    }
}

/// The first character of a value of `json` or `jsonb`: `{`, `[`, `"`, `n` for null, or another.
fn opening(json: &Datum) -> char {
    match json {
        Datum::Json(text) => text.trim_start().chars().next().unwrap_or('n'),
        Datum::Jsonb(value) => match **value {
            Json::Object(_) => '{',
            Json::Array(_) => '[',
            Json::String(_) => '"',
            Json::Null => 'n',
            Json::Bool(_) | Json::Number(_) => '0',
        },
        _ => 'n',
    }
}

const ELEMENTS: [&str; 2] = ["json_array_elements", "jsonb_array_elements"];

fn for_type(json: &Datum, [for_json, for_jsonb]: [&'static str; 2]) -> &'static str {
    match json {
        Datum::Json(_) => for_json,
        _ => for_jsonb,
    }
}

/// The rows of a function that takes JSON apart. Parts of `json` stay as they were written.
fn parts(env: &Env, json: &Datum, names: [&'static str; 2]) -> SqlResult<Rows> {
    let name = for_type(json, names);
    let found = json::SETS.iter().find(|function| function.name == name);
    let function = found.ok_or_else(|| SqlError::internal(format!("the function {name} is missing")))?;
    (function.call)(&env.context, std::slice::from_ref(json))
}

fn elements(env: &Env, json: &Datum) -> SqlResult<impl Iterator<Item = SqlResult<Datum>> + use<>> {
    Ok(parts(env, json, ELEMENTS)?.map(|row| row.map(|mut values| values.pop().unwrap_or_default())))
}

/// A record of a type without its values, and the names and types of its fields.
fn shape_of<'a>(env: &'a Env, ty: Oid, anonymous: &'a [Datum]) -> (Record, Vec<(&'a str, Type)>) {
    if let Some((empty, attributes)) = env.catalog.empty_record(ty).zip(env.catalog.attributes(ty)) {
        return (
            empty,
            attributes
                .map(|column| (column.name.as_str(), column.ty))
                .collect(),
        );
    }
    let field = |described: &'a [Datum]| match described {
        [Datum::Text(name), Datum::Oid(oid), Datum::Int4(modifier)] => Some((
            &**name,
            Type {
                oid: *oid,
                modifier: *modifier,
            },
        )),
        _ => None,
    };
    let fields: Vec<_> = anonymous.chunks(3).filter_map(field).collect();
    let names = fields.iter().map(|(name, _)| (*name).to_owned()).collect();
    (
        Record::named(Vec::new(), names).with_types(fields.iter().map(|(_, ty)| ty.oid)),
        fields,
    )
}

fn record_of(env: &Env, json: &Datum, ty: Oid, anonymous: &[Datum], base: &Datum) -> SqlResult<Datum> {
    if opening(json) != '{' {
        let given = if opening(json) == '[' {
            "an array"
        } else {
            "a scalar"
        };
        let what = format!("cannot make a composite value from {given} of JSON");
        return Err(SqlError::invalid_value(what));
    }
    filled(env, json, &shape_of(env, ty, anonymous), base)
}

/// A record of this shape, with the members of an object.
fn filled(env: &Env, json: &Datum, shape: &(Record, Vec<(&str, Type)>), base: &Datum) -> SqlResult<Datum> {
    let (empty, fields) = shape;
    let members = parts(env, json, ["json_each", "jsonb_each"])?.collect::<SqlResult<Vec<_>>>()?;
    let mut values = Vec::with_capacity(fields.len());
    for (position, &(name, ty)) in fields.iter().enumerate() {
        let old = match base {
            Datum::Record(fields) => fields.get(position).cloned().unwrap_or_default(),
            _ => Datum::Null,
        };
        let mut named = members
            .iter()
            .filter(|pair| pair.first().and_then(Datum::as_text) == Some(name));
        values.push(match named.next_back().and_then(|pair| pair.last()) {
            Some(member) => with_stack(|| value_of(env, member, ty, &old))?,
            None => old,
        });
    }
    Ok(Datum::Record(empty.with_values(values)))
}

pub(crate) fn value_of(env: &Env, json: &Datum, ty: Type, base: &Datum) -> SqlResult<Datum> {
    let (first, element) = (opening(json), env.catalog.element_type(ty.oid));
    match (first, element) {
        ('n', _) => return Ok(Datum::Null),
        _ if ty.oid == Oid::JSONB && matches!(json, Datum::Jsonb(_)) => return Ok(json.clone()),
        ('"', _) => {}
        (_, Some(oid)) => return array_of(env, json, Type { oid, ..ty }),
        _ if ty.oid.is_composite() => return record_of(env, json, ty.oid, &[], base),
        _ => {}
    }
    let mut text = String::new();
    match json {
        Datum::Jsonb(value) => write_jsonb(value, &mut text),
        Datum::Json(written) => text.push_str(written.trim()),
        _ => {}
    }
    if first == '"'
        && !matches!(ty.oid, Oid::JSON | Oid::JSONB)
        && let Json::String(unquoted) = &parse(&text)?
    {
        text = unquoted.to_string();
    }
    env.catalog.read_text(&text, ty, &env.context)
}

/// The first element tells how many dimensions there are.
fn array_of(env: &Env, json: &Datum, element: Type) -> SqlResult<Datum> {
    let (mut level, mut dimensions) = (vec![json.clone()], Vec::new());
    while dimensions.is_empty() || level.first().is_some_and(|first| opening(first) == '[') {
        let (mut next, mut length) = (Vec::new(), None);
        for array in &level {
            if opening(array) != '[' {
                return Err(SqlError::invalid_text("expected JSON array"));
            }
            let items = elements(env, array)?.collect::<SqlResult<Vec<_>>>()?;
            if *length.get_or_insert(items.len()) != items.len() {
                return Err(SqlError::invalid_text("malformed JSON array")
                    .detail("Its inner arrays differ in length."));
            }
            next.extend(items);
        }
        dimensions.push((1, length.unwrap_or(0)));
        check_dimensions(dimensions.len())?;
        level = next;
    }
    let values = level
        .iter()
        .map(|item| with_stack(|| value_of(env, item, element, &Datum::Null)));
    let mut array = Array::new(element.oid, values.collect::<SqlResult<_>>()?);
    if !array.values.is_empty() {
        array.dimensions = dimensions;
    }
    Ok(Datum::Array(array.into()))
}
