//! Equality under nondeterministic collations, and the operations that cannot follow it.

use meridian_sql_functions::sql_ascii;
use meridian_sql_ir::catalog::{Collated, FieldPath};
use meridian_sql_ir::collated::marked;
use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use super::keys::SortCollation;
use super::{element_keys, sort_key};
use crate::Binder;

/// Fails with the name of an operation. As in PostgreSQL, that needs a row, so a view or a
/// constraint can have the operation.
static REFUSED: Descriptor =
    Descriptor::pure("nondeterministic", &[Oid::ANY, Oid::TEXT], Oid::ANY, |_, args| {
        Err(refusal(args.get(1).and_then(Datum::as_text).unwrap_or_default()))
    });

static SQL_ASCII_PATTERN: Descriptor = Descriptor::of_function(&sql_ascii::PATTERN);

const REGULAR_EXPRESSIONS: &str = "regular expressions";

fn refusal(operation: &str) -> SqlError {
    SqlError::no_feature(format!(
        "nondeterministic collations are not supported for {operation}"
    ))
    .hint("Give the value a deterministic collation, as in name COLLATE \"C\".")
}

/// What messages call a function that searches within a string.
fn search_within(function: &Descriptor) -> Option<&'static str> {
    Some(match function.name {
        "~~" | "!~~" | "like" | "notlike" => "LIKE",
        "~~*" | "!~~*" => "ILIKE",
        "~" | "!~" | "~*" | "!~*" => REGULAR_EXPRESSIONS,
        "substring" if function.args.get(1) == Some(&Oid::TEXT) => REGULAR_EXPRESSIONS,
        name if name.starts_with("regexp_") => REGULAR_EXPRESSIONS,
        "^@" | "position" | "replace" | "split_part" | "starts_with" | "string_to_array"
        | "string_to_table" | "strpos" => "substring searches",
        _ => return None,
    })
}

impl Binder<'_> {
    /// The parts of values of one type that are under nondeterministic collations.
    pub(crate) fn nondeterministic(&self, values: &[Expr]) -> SqlResult<Collated> {
        let ty = values.first().map_or(Oid::UNKNOWN, |value| value.ty.oid);
        let mut found = if ty.is_collatable() {
            let own = self.common_properties(values).collation.determined();
            Vec::from_iter(own.map(|collation| (FieldPath::new(), collation)))
        } else if ty.element().unwrap_or(ty).is_row() && self.catalog.user_collations().next().is_some() {
            self.field_collations(ty, &self.common_properties(values))?
        } else {
            Vec::new()
        };
        found.retain(|(_, collation)| !collation.is_deterministic());
        Ok(found)
    }

    /// The collation whose sort keys tell whether values are equal; `None` if their bytes do.
    pub(crate) fn equality_collation(&self, values: &[Expr]) -> SqlResult<Option<SortCollation>> {
        let found = self.nondeterministic(values)?;
        Ok(match found.as_slice() {
            [] => None,
            [(path, collation)] if path.is_empty() => Some(SortCollation::Whole(*collation)),
            _ => Some(SortCollation::Fields(found)),
        })
    }

    /// What to compare in place of a value, to find those that equal it.
    pub(crate) fn equality_key(&self, value: Expr) -> SqlResult<Expr> {
        Ok(match self.equality_collation(std::slice::from_ref(&value))? {
            Some(collation) => sort_key(value, &collation),
            None => value,
        })
    }

    /// The same for an operator that also returns the value.
    pub(crate) fn marked_key(&self, value: Expr) -> SqlResult<Expr> {
        let collated = self.nondeterministic(std::slice::from_ref(&value))?;
        Ok(marked(value, &collated))
    }

    /// Adapts the inputs of a function that searches strings or arrays, if their collation is
    /// nondeterministic or their database is in SQL_ASCII.
    pub(crate) fn adapt_search(&self, function: &Descriptor, inputs: &mut [Expr]) -> SqlResult<()> {
        let declared = function.args.first().copied().unwrap_or_default();
        let within = search_within(function).filter(|_| declared.is_collatable());
        if within == Some(REGULAR_EXPRESSIONS)
            && self.catalog.database.properties.is_sql_ascii
            && let Some(pattern) = inputs.get_mut(1).filter(|pattern| pattern.ty.oid == Oid::TEXT)
        {
            *pattern = Expr::call(&SQL_ASCII_PATTERN, vec![pattern.take()], Oid::TEXT);
        }
        let searches_array = matches!(declared, Oid::ANYARRAY | Oid::ANYCOMPATIBLEARRAY)
            && matches!(
                function.name,
                "@>" | "<@" | "&&" | "array_position" | "array_positions" | "array_remove" | "array_replace"
            );
        if within.is_none() && !searches_array {
            return Ok(());
        }
        let (Some(collation), [first, rest @ ..]) = (self.equality_collation(inputs)?, inputs) else {
            return Ok(());
        };
        if within.is_some() || matches!(function.name, "array_remove" | "array_replace") {
            let (ty, operation) = (first.ty, Datum::text(within.unwrap_or(function.name)));
            *first = Expr::call(
                &REFUSED,
                vec![first.take(), Expr::constant(operation, Oid::TEXT)],
                ty,
            );
        } else if let Some(second) = rest.first_mut() {
            *first = element_keys(first.take(), &collation);
            *second = match function.is_operator {
                true => element_keys(second.take(), &collation),
                false => sort_key(second.take(), &collation),
            };
        }
        Ok(())
    }

    /// Refuses an operation that compares these values by their bytes.
    pub(crate) fn require_deterministic(&self, values: &[Expr], operation: &str) -> SqlResult<()> {
        self.nondeterministic(values)?
            .is_empty()
            .ok_or_else(|| refusal(operation))
    }
}
