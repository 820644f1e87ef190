//! The calls through which plans follow a collation.
//!
//! The binder puts `sort_key` around values that are only compared. Groups and DISTINCT aggregates
//! also return their values, so under a nondeterministic collation it marks them with
//! `compared_as`, and the executor compares their [normalized](KeyForm::normalize) forms.

pub use meridian_sql_functions::collation::key_of;
use meridian_sql_types::collation::Collation;
use meridian_sql_types::{Datum, Oid, Type};

use crate::catalog::{Collated, FieldPath, KeyForm};
use crate::expr::{Expr, Kind};
use crate::function::Descriptor;
use crate::plan::has_uneven_padding;

/// See [`meridian_sql_functions::collation::SORT_KEY`].
pub static SORT_KEY: Descriptor = Descriptor::of_function(&meridian_sql_functions::collation::SORT_KEY);

/// The name of the function that puts a value behind its sort key.
pub const WITH_SORT_KEY: &str = "with_sort_key";

/// Returns its first argument. The second has the [`fields`] under nondeterministic collations.
static COMPARED_AS: Descriptor =
    Descriptor::pure("compared_as", &[Oid::ANY, Oid::RECORD], Oid::ANY, |_, args| {
        Ok(args.first().cloned().unwrap_or_default())
    });

/// The columns of a row that are not compared as they are, by position.
pub type KeyForms = Vec<(usize, KeyForm)>;

/// A constant that has, for each part, a record of its path and the name of its collation.
pub fn fields(collated: &Collated) -> Expr {
    let field = |(path, collation): &(FieldPath, Collation)| {
        let path = path
            .iter()
            .map(|position| Datum::Int4(i32::try_from(*position).unwrap_or(i32::MAX)));
        Datum::Record(path.chain([Datum::text(&*collation.name())]).collect())
    };
    Expr::constant(Datum::Record(collated.iter().map(field).collect()), Oid::RECORD)
}

/// The sort key of a string.
pub fn sort_key(text: Expr, collation: Collation) -> Expr {
    let name = Expr::constant(Datum::text(&*collation.name()), Oid::TEXT);
    Expr::call(&SORT_KEY, vec![text, name], Oid::BYTEA)
}

/// The string of which an expression is the sort key, and its collation.
pub fn keyed_text(key: &Expr) -> Option<(&Expr, Collation)> {
    let (function, text, name) = key.as_binary()?;
    if *function != SORT_KEY || text.ty.oid.element().is_some() {
        return None;
    }
    let text = match &text.kind {
        // Such a cast removes the padding, as the keys of an index do.
        Kind::Cast { input, .. } if text.ty.oid == Oid::TEXT && input.ty.oid == Oid::BPCHAR => &**input,
        _ => text,
    };
    Some((text, Collation::named(name.as_constant()?.as_text()?)?))
}

/// The same for the argument of `min` or `max`, which has the string behind its sort key.
pub fn text_with_key(arg: &Expr) -> Option<(&Expr, Collation)> {
    let Kind::Call { function, args } = &arg.kind else {
        return None;
    };
    let [text, name, _] = args.as_slice() else {
        return None;
    };
    if function.name != WITH_SORT_KEY || text.ty.oid.element().is_some() {
        return None;
    }
    Some((text, Collation::named(name.as_constant()?.as_text()?)?))
}

/// Marks a value that has these parts under nondeterministic collations, if it has any.
pub fn marked(value: Expr, collated: &Collated) -> Expr {
    let ty = value.ty;
    match collated.is_empty() {
        true => value,
        false => Expr::call(&COMPARED_AS, vec![value, fields(collated)], ty),
    }
}

/// Whether a value is [marked].
pub fn is_marked(value: &Expr) -> bool {
    matches!(&value.kind, Kind::Call { function, .. } if **function == COMPARED_AS)
}

/// The value within its mark, if it has one.
pub fn unmarked_mut(value: &mut Expr) -> &mut Expr {
    match is_marked(value) {
        true => value.children_mut().swap_remove(0),
        false => value,
    }
}

/// How values are compared that may be [marked].
pub fn forms_of(values: &[Expr]) -> KeyForms {
    forms(
        values
            .iter()
            .map(|value| (value.ty, mark_of(value).unwrap_or_default())),
    )
}

/// How columns are compared that have these types, and these parts under nondeterministic
/// collations.
pub fn forms(columns: impl Iterator<Item = (Type, Collated)>) -> KeyForms {
    let form = |(position, (ty, collated)): (usize, (Type, Collated))| {
        let is_character = ty.oid.element().unwrap_or(ty.oid) == Oid::BPCHAR;
        let is_padded = has_uneven_padding(ty) || is_character && !collated.is_empty();
        let form = KeyForm {
            unpadded: Vec::from_iter(is_padded.then(FieldPath::new)),
            is_hashed: false,
            collated,
        };
        (!form.is_plain()).then_some((position, form))
    };
    columns.enumerate().filter_map(form).collect()
}

fn mark_of(value: &Expr) -> Option<Collated> {
    let (_, _, fields) = value.as_binary().filter(|_| is_marked(value))?;
    let Datum::Record(fields) = fields.as_constant()? else {
        return None;
    };
    let part = |field: &Datum| {
        let Datum::Record(field) = field else { return None };
        let (name, path) = field.split_last()?;
        let path = path
            .iter()
            .map(|position| usize::try_from(position.as_int()?).ok());
        Some((
            path.collect::<Option<FieldPath>>()?,
            Collation::named(name.as_text()?)?,
        ))
    };
    fields.iter().map(part).collect()
}
