//! Collations: their derivation, and the operations that honor them.
//!
//! The executor compares strings by their bytes. All collations are deterministic, so that is right
//! for equality. Where order matters, the binder substitutes sort keys for the strings.

mod keys;
mod variants;

use meridian_sql_functions::collation as functions;
use meridian_sql_ir::catalog::PG_CATALOG;
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::Descriptor;
use meridian_sql_parser::ast::{self, Location};
use meridian_sql_types::collation::Collation;
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult, Type};

use crate::Binder;
use crate::expr::{Properties, cast_node, text_constant};
use keys::RECORDS;

static SORT_KEY: Descriptor = Descriptor::of_function(&functions::SORT_KEY);

/// The collation of an expression, with its derivation. Later variants prevail.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Derivation {
    #[default]
    Default,
    /// Implicit: from a column.
    Implicit(Collation),
    /// From columns that disagree, which is an error only where a collation is needed.
    Indeterminate(Collation, Collation),
    /// Explicit: from COLLATE.
    Explicit(Collation),
    /// From COLLATE clauses that disagree.
    Mismatch(Collation, Collation),
}

impl Derivation {
    pub(crate) fn of_column(collation: Option<Collation>) -> Self {
        collation
            .filter(|found| *found != Collation::DEFAULT)
            .map_or(Self::Default, Self::Implicit)
    }

    /// What remains of it outside its query.
    pub(crate) fn implicit(self) -> Self {
        match self {
            Self::Explicit(collation) => Self::of_column(Some(collation)),
            other => other,
        }
    }

    pub(crate) fn merge(self, other: Self) -> Self {
        match (self, other) {
            (Self::Explicit(a), Self::Explicit(b)) if a != b => Self::Mismatch(a, b),
            (Self::Implicit(a), Self::Implicit(b)) if a != b => Self::Indeterminate(a, b),
            _ if other.strength() > self.strength() => other,
            _ => self,
        }
    }

    fn strength(self) -> u8 {
        match self {
            Self::Default => 0,
            Self::Implicit(_) => 1,
            Self::Indeterminate(..) => 2,
            Self::Explicit(_) => 3,
            Self::Mismatch(..) => 4,
        }
    }
}

impl Binder<'_> {
    /// The collation that a COLLATE clause names for a value or a column of this type.
    pub fn collation_for(&self, name: &ast::QualifiedName, ty: Oid) -> SqlResult<Collation> {
        self.require_collatable(ty)?;
        let is_built_in = self
            .qualifying_schema(name)?
            .is_none_or(|schema| schema == PG_CATALOG);
        Collation::named(&name.name)
            .filter(|_| is_built_in)
            .ok_or_else(|| {
                let message = format!(
                    "collation \"{}\" for encoding \"UTF8\" does not exist",
                    name.dotted()
                );
                SqlError::new(state::UNDEFINED_OBJECT, message)
            })
    }

    pub(crate) fn collate(
        &mut self,
        operand: &ast::Expr,
        name: &ast::QualifiedName,
        location: Location,
    ) -> SqlResult<Expr> {
        let value = self.expr(operand)?;
        // The rows and index entries of legacy definitions were computed without the clause.
        if self.is_lenient() {
            return Ok(value);
        }
        let (ty, collation) = (value.ty, self.collation_for(name, value.ty.oid)?);
        self.exprs.last_collate = Some(location);
        Ok(Expr::new(Kind::Collate(Box::new(value), collation), ty))
    }

    pub(crate) fn require_collatable(&self, ty: Oid) -> SqlResult<()> {
        if !self.is_collatable(ty) {
            let message = format!("collations are not supported by type {}", self.type_name(ty));
            return Err(SqlError::new(state::DATATYPE_MISMATCH, message));
        }
        Ok(())
    }

    pub(crate) fn is_collatable(&self, ty: Oid) -> bool {
        ty == Oid::UNKNOWN || self.base_of(ty).is_collatable()
    }

    /// The collation of a value, if it has one other than the default.
    pub fn collation_of(&self, expr: &Expr) -> SqlResult<Option<Collation>> {
        match self.properties(expr).collation {
            Derivation::Implicit(collation) | Derivation::Explicit(collation) => {
                Ok(Some(collation).filter(|found| *found != Collation::DEFAULT))
            }
            Derivation::Default | Derivation::Indeterminate(..) => Ok(None),
            Derivation::Mismatch(a, b) => Err(self.explicit_mismatch(a, b)),
        }
    }

    /// Refuses a node whose inputs have different explicit collations.
    pub(crate) fn check_collations(&self, expr: &Expr) -> SqlResult<()> {
        if self.exprs.last_collate.is_none()
            || matches!(
                expr.kind,
                Kind::Row(_) | Kind::NamedRow(..) | Kind::Let { .. } | Kind::Each { .. }
            )
        {
            return Ok(());
        }
        let inputs = expr
            .children()
            .into_iter()
            .map(|input| self.properties(input).collation);
        self.require_agreement(inputs.fold(Derivation::Default, Derivation::merge))
    }

    pub(crate) fn require_agreement(&self, derivation: Derivation) -> SqlResult<()> {
        match derivation {
            Derivation::Mismatch(a, b) => Err(self.explicit_mismatch(a, b)),
            _ => Ok(()),
        }
    }

    pub(crate) fn explicit_mismatch(&self, a: Collation, b: Collation) -> SqlError {
        self.at(
            mismatch("explicit", a, b),
            self.exprs.last_collate.unwrap_or_default(),
        )
    }

    /// The collation under which an operation treats its inputs.
    fn input_collation(&self, inputs: &[Expr], operation: &str) -> SqlResult<Collation> {
        match self.common_properties(inputs).collation {
            Derivation::Default => Ok(Collation::DEFAULT),
            Derivation::Implicit(collation) | Derivation::Explicit(collation) => Ok(collation),
            Derivation::Mismatch(a, b) => Err(self.explicit_mismatch(a, b)),
            Derivation::Indeterminate(..) => {
                let message = format!("could not determine which collation to use for {operation}");
                Err(SqlError::new(state::INDETERMINATE_COLLATION, message)
                    .hint("Use the COLLATE clause to set the collation explicitly."))
            }
        }
    }

    /// The collation that orders these values of one type; `None` if their bytes do.
    pub(crate) fn sort_collation(&self, values: &[Expr]) -> SqlResult<Option<Collation>> {
        let Some(ty) = values
            .first()
            .map(|value| value.ty.oid)
            .filter(|ty| ty.is_collatable())
        else {
            return Ok(None);
        };
        let collation = match self.input_collation(values, "string comparison")? {
            Collation::DEFAULT if ty != Oid::NAME => self.catalog.database.collation(),
            collation => collation,
        };
        Ok(Some(collation).filter(|collation| !collation.is_bytewise()))
    }

    /// What to sort by, so that a value is ordered under its collation.
    pub(crate) fn collated_key(&mut self, value: Expr) -> SqlResult<Expr> {
        let properties = self.properties(&value);
        if let Derivation::Indeterminate(a, b) = properties.collation {
            return Err(implicit_mismatch(a, b));
        }
        if value.ty.oid.is_row() {
            return Ok(record_key(value, &self.field_collations(&properties)));
        }
        Ok(match self.sort_collation(std::slice::from_ref(&value))? {
            Some(collation) => sort_key(value, collation),
            None => value,
        })
    }

    /// The fields of a record that are not ordered by their bytes, with their collations.
    pub(crate) fn field_collations(&self, record: &Properties) -> Vec<(usize, Collation)> {
        let fields = record.fields.as_deref().unwrap_or_default().iter().enumerate();
        let collations = fields
            .filter(|(_, field)| field.ty.oid.is_collatable())
            .map(|(index, field)| match field.properties.collation.implicit() {
                Derivation::Implicit(collation) => (index, collation),
                _ => (index, self.catalog.database.collation()),
            });
        collations
            .filter(|(_, collation)| !collation.is_bytewise())
            .collect()
    }
}

fn mismatch(kind: &str, a: Collation, b: Collation) -> SqlError {
    let message = format!(
        "collation mismatch between {kind} collations \"{}\" and \"{}\"",
        a.name(),
        b.name()
    );
    SqlError::new(state::COLLATION_MISMATCH, message)
}

pub(crate) fn implicit_mismatch(a: Collation, b: Collation) -> SqlError {
    mismatch("implicit", a, b)
        .hint("You can choose the collation by applying the COLLATE clause to one or both expressions.")
}

/// Bytes that sort as a string, or an array of strings, does under a collation.
pub(crate) fn sort_key(value: Expr, collation: Collation) -> Expr {
    Expr::call(
        &SORT_KEY,
        vec![unpadded(value), text_constant(collation.name())],
        Oid::BYTEA,
    )
}

/// A record with sort keys for these of its fields.
pub(crate) fn record_key(record: Expr, fields: &[(usize, Collation)]) -> Expr {
    if fields.is_empty() {
        return record;
    }
    let mut args = vec![record];
    for (index, collation) in fields {
        args.resize(index + 1, text_constant(""));
        args.push(text_constant(collation.name()));
    }
    Expr::call(&keys::RECORD_KEY, args, Oid::RECORD)
}

/// Trailing spaces of `character(n)` do not count in comparisons.
pub(crate) fn unpadded(value: Expr) -> Expr {
    let text = match value.ty.oid {
        Oid::BPCHAR => Some(Oid::TEXT),
        ty => Oid::TEXT.array().filter(|_| ty.element() == Some(Oid::BPCHAR)),
    };
    match text {
        Some(text) => cast_node(value, text.into(), false),
        None => value,
    }
}

/// A value behind its sort key, for operations that return the least or the greatest input.
pub(crate) fn with_sort_key(value: Expr, collation: Collation) -> Expr {
    Expr::call(
        &keys::WITH_SORT_KEY,
        vec![value, text_constant(collation.name())],
        RECORDS,
    )
}

/// The inverse of [`with_sort_key`].
pub(crate) fn without_sort_key(keyed: Expr, ty: Type) -> Expr {
    Expr::call(&keys::WITHOUT_SORT_KEY, vec![keyed], ty)
}

/// The sort key of each element of an array.
pub(crate) fn element_keys(array: Expr, collation: Collation) -> Expr {
    Expr::call(
        &keys::ELEMENT_KEYS,
        vec![array, text_constant(collation.name())],
        keys::ELEMENT_KEYS.result,
    )
}
