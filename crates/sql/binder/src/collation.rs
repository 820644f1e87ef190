//! Collations: their derivation, and the operations that honor them.
//!
//! The executor compares strings by their bytes. Where order matters, the binder substitutes sort
//! keys for the strings. Under a nondeterministic collation, it does so for equality too.

mod equality;
mod keys;
mod variants;

use meridian_sql_functions::hstore;
use meridian_sql_ir::catalog::{Collated, Column, FieldPath, IndexColumn, Table};
use meridian_sql_ir::collated::SORT_KEY;
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::Descriptor;
use meridian_sql_parser::ast::{self, Location};
use meridian_sql_types::collation::Collation;
use meridian_sql_types::error::state;
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::{Oid, SqlError, SqlResult, Type};

use crate::Binder;
use crate::expr::Properties;
pub(crate) use keys::RECORDS;
use keys::SortCollation;

static HSTORE_KEY: Descriptor = Descriptor::of_function(&hstore::SORT_KEY);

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

    /// The collation, if there is exactly one and it is not the default.
    pub(crate) fn determined(self) -> Option<Collation> {
        match self.implicit() {
            Self::Implicit(collation) => Some(collation),
            _ => None,
        }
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
        self.collation_named(name)
    }

    /// The collation that a statement means by a name.
    pub fn collation_named(&self, name: &ast::QualifiedName) -> SqlResult<Collation> {
        let found = match self.qualifying_schema(name)? {
            Some(schema) => self.catalog.collation_in(schema, &name.name),
            None => {
                let usable = self
                    .search_path
                    .iter()
                    .copied()
                    .filter(|schema| self.is_usable(*schema));
                self.catalog.find_collation(&Vec::from_iter(usable), &name.name)
            }
        };
        let collation = found.ok_or_else(|| self.catalog.unknown_collation(&name.dotted()))?;
        if !collation.is_built_in() {
            self.mention_object(name.location, collation.oid());
        }
        Ok(collation)
    }

    /// What messages call a collation.
    pub(crate) fn collation_label(&self, collation: Collation) -> &str {
        self.catalog.collation_name(collation).1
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

    /// Refuses COLLATE for a type that has no collation.
    pub fn require_collatable(&self, ty: Oid) -> SqlResult<()> {
        if !self.is_collatable(ty) {
            let message = format!("collations are not supported by type {}", self.type_name(ty));
            return Err(SqlError::type_mismatch(message));
        }
        Ok(())
    }

    pub(crate) fn is_collatable(&self, ty: Oid) -> bool {
        ty == Oid::UNKNOWN || self.base_of(ty).is_collatable()
    }

    /// The collation of a value, if it has one other than the default.
    pub fn collation_of(&self, expr: &Expr) -> SqlResult<Option<Collation>> {
        let derivation = self.properties(expr).collation;
        self.require_agreement(derivation)?;
        Ok(derivation.determined())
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
            self.mismatch("explicit", a, b),
            self.exprs.last_collate.unwrap_or_default(),
        )
    }

    /// The collation under which an operation treats its inputs.
    pub(crate) fn input_collation(&self, inputs: &[Expr], operation: &str) -> SqlResult<Collation> {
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

    /// How values of one type are ordered; `None` if their bytes tell.
    pub(crate) fn sort_collation(&self, values: &[Expr]) -> SqlResult<Option<SortCollation>> {
        let Some(ty) = values.first().map(|value| value.ty.oid) else {
            return Ok(None);
        };
        if ty.element().unwrap_or(ty).is_row() {
            let fields = self.field_collations(ty, &self.common_properties(values))?;
            return Ok((!fields.is_empty()).then_some(SortCollation::Fields(fields)));
        }
        if !ty.is_collatable() {
            return Ok(None);
        }
        let collation = self.input_collation(values, "string comparison")?;
        Ok(self.linguistic(ty, Some(collation)).map(SortCollation::Whole))
    }

    /// The collation that orders a value which has this one, or none. `None`: its bytes do.
    fn linguistic(&self, ty: Oid, own: Option<Collation>) -> Option<Collation> {
        let collation = match own.unwrap_or(Collation::DEFAULT) {
            Collation::DEFAULT if ty != Oid::NAME => self.catalog.database.collation(),
            collation => collation,
        };
        (ty.is_collatable() && !collation.is_bytewise()).then_some(collation)
    }

    /// The collation that orders a key of a table, unless its bytes do. `own`: that of its COLLATE.
    pub fn key_collation(&self, key: &Expr, own: Option<&str>) -> SqlResult<Option<Collation>> {
        let own = match own {
            Some(name) => Collation::named(name),
            None => self.collation_of(key)?,
        };
        Ok(self.linguistic(key.ty.oid, own))
    }

    /// The parts of a key of a table that are not ordered by their bytes.
    pub fn key_collations(&mut self, table: &Table, key: &IndexColumn, value: &Expr) -> SqlResult<Collated> {
        self.describe_table_row(table);
        let mut properties = self.properties(value);
        if let Some(own) = key.collation.as_deref().and_then(Collation::named) {
            properties.collation = Derivation::Explicit(own);
        }
        self.field_collations(value.ty.oid, &properties)
    }

    /// The collation of an expression over the row of a table, unless it is the default.
    pub fn row_collation(&mut self, table: &Table, value: &Expr) -> Option<Collation> {
        self.describe_table_row(table);
        self.properties(value).collation.determined()
    }

    /// What to sort by, so that a value is ordered under its collation.
    pub(crate) fn collated_key(&mut self, value: Expr) -> SqlResult<Expr> {
        if let Derivation::Indeterminate(a, b) = self.properties(&value).collation {
            return Err(self.implicit_mismatch(a, b));
        }
        Ok(match self.sort_collation(std::slice::from_ref(&value))? {
            Some(collation) => sort_key(value, &collation),
            None if value.ty.oid == Oid::HSTORE => Expr::call(&HSTORE_KEY, vec![value], Oid::BYTEA),
            None => value,
        })
    }

    /// The parts of a value, at any depth, that are not ordered by their bytes.
    fn field_collations(&self, ty: Oid, properties: &Properties) -> SqlResult<Collated> {
        if ty.element().unwrap_or(ty).is_composite() {
            let of = |field: &Column| {
                self.linguistic(
                    field.ty.oid,
                    field.collation.as_deref().and_then(Collation::named),
                )
            };
            let fields = self.catalog.nested_fields(ty, &|field| of(field).is_some())?;
            return Ok(fields
                .into_iter()
                .filter_map(|(path, field)| Some((path, of(field)?)))
                .collect());
        }
        let own = self.linguistic(ty, properties.collation.determined());
        let mut found = Vec::from_iter(own.map(|collation| (FieldPath::new(), collation)));
        for (position, field) in properties
            .fields
            .as_deref()
            .unwrap_or_default()
            .iter()
            .enumerate()
        {
            for (mut path, collation) in
                with_stack(|| self.field_collations(field.ty.oid, &field.properties))?
            {
                path.insert(0, position);
                found.push((path, collation));
            }
        }
        Ok(found)
    }

    fn mismatch(&self, kind: &str, a: Collation, b: Collation) -> SqlError {
        let [a, b] = [a, b].map(|collation| self.collation_label(collation));
        let message = format!("collation mismatch between {kind} collations \"{a}\" and \"{b}\"");
        SqlError::new(state::COLLATION_MISMATCH, message)
    }

    pub(crate) fn implicit_mismatch(&self, a: Collation, b: Collation) -> SqlError {
        self.mismatch("implicit", a, b)
            .hint("You can choose the collation by applying the COLLATE clause to one or both expressions.")
    }
}

/// A value that sorts by its bytes as this one does under a collation: a `bytea` for a string or an
/// array of strings, and for a record one with such keys as its fields.
pub(crate) fn sort_key(value: Expr, collation: &SortCollation) -> Expr {
    let (function, ty) = match collation {
        SortCollation::Whole(_) => (&SORT_KEY, Oid::BYTEA),
        SortCollation::Fields(_) if value.ty.oid.is_row() => (&keys::RECORD_KEY, Oid::RECORD),
        SortCollation::Fields(_) => (&keys::RECORD_KEY, RECORDS),
    };
    Expr::call(function, vec![unpadded(value), collation.argument()], ty)
}

/// Trailing spaces of `character(n)` do not count in comparisons.
pub(crate) fn unpadded(value: Expr) -> Expr {
    let text = match value.ty.oid {
        Oid::BPCHAR => Some(Oid::TEXT),
        ty => Oid::TEXT.array().filter(|_| ty.element() == Some(Oid::BPCHAR)),
    };
    match text {
        Some(text) => Expr::cast(value, text, false),
        None => value,
    }
}

/// A value behind its sort key, for operations that return the least or the greatest input.
pub(crate) fn with_sort_key(value: Expr, collation: &SortCollation) -> Expr {
    let is_padded = Expr::boolean(value.ty.oid == Oid::BPCHAR);
    Expr::call(
        &keys::WITH_SORT_KEY,
        vec![value, collation.argument(), is_padded],
        RECORDS,
    )
}

/// An array behind one that has the sort key of each element.
pub(crate) fn with_element_keys(array: Expr, collation: &SortCollation) -> Expr {
    if matches!(collation, SortCollation::Fields(_)) {
        return with_sort_key(array, collation);
    }
    let is_padded = Expr::boolean(array.ty.oid.element() == Some(Oid::BPCHAR));
    let args = vec![array, collation.argument(), is_padded];
    Expr::call(&keys::WITH_ELEMENT_KEYS, args, RECORDS)
}

/// The inverse of [`with_sort_key`].
pub(crate) fn without_sort_key(keyed: Expr, ty: Type) -> Expr {
    Expr::call(&keys::WITHOUT_SORT_KEY, vec![keyed], ty)
}

/// The sort key of each element of an array.
pub(crate) fn element_keys(array: Expr, collation: &SortCollation) -> Expr {
    let function = &keys::ELEMENT_KEYS;
    match collation {
        SortCollation::Whole(_) => Expr::call(
            function,
            vec![unpadded(array), collation.argument()],
            function.result,
        ),
        SortCollation::Fields(_) => sort_key(array, collation),
    }
}
