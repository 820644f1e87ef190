//! What the binder knows about a value beyond its type: its collation, and the fields of a record.
//!
//! Few expressions need either, so they are derived on demand instead of being kept in each node.

use std::sync::Arc;

use meridian_sql_ir::catalog::{Catalog, Column, Table};
use meridian_sql_ir::expr::{ColumnId, Expr, Fields, Kind};
use meridian_sql_types::collation::Collation;
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::{Oid, Type};

use crate::Binder;
use crate::collation::Derivation;
use crate::ctid::CTID;
use crate::domains::marked_domain;

/// The properties of a value, or of the elements of an array.
#[derive(Clone, Default)]
pub(crate) struct Properties {
    pub(crate) collation: Derivation,
    /// `None` if it is no record, or if its fields are known only at run time.
    pub(crate) fields: Option<Arc<[Field]>>,
    /// Whether it is the `ctid` of a row, or is computed from one.
    pub(crate) is_ctid: bool,
}

/// A field of a record.
#[derive(Clone)]
pub(crate) struct Field {
    pub(crate) name: String,
    pub(crate) ty: Type,
    pub(crate) properties: Properties,
}

fn holds_records(ty: Oid) -> bool {
    ty == Oid::RECORD || Some(ty) == Oid::RECORD.array()
}

impl Binder<'_> {
    pub(crate) fn properties(&self, expr: &Expr) -> Properties {
        self.derive(expr, &self.exprs.operand)
    }

    /// Records that a column holds the value of an expression.
    pub(crate) fn describe_column(&mut self, id: ColumnId, value: &Expr) {
        let mut properties = self.properties(value);
        properties.collation = properties.collation.implicit();
        if properties.is_ctid
            || properties.fields.is_some()
            || matches!(properties.collation, Derivation::Indeterminate(..))
        {
            self.exprs.columns.insert(id, properties);
        }
    }

    /// Records the properties of the column that stands for the result of a call.
    pub(crate) fn describe_result(&mut self, result: Expr, properties: Properties) -> Expr {
        if let Kind::Var(id) = result.kind {
            self.exprs.columns.insert(id, properties);
        }
        result
    }

    /// Records the table whose row the next expressions refer to by position.
    pub(crate) fn describe_table_row(&mut self, table: &Table) {
        let collations = table
            .columns
            .iter()
            .map(|column| Collation::named(column.collation.as_ref()?));
        self.exprs.row_collations = collations.collect();
    }

    /// The properties of a value that is computed from these.
    pub(crate) fn common_properties(&self, inputs: &[Expr]) -> Properties {
        self.combine(&mut inputs.iter(), &self.exprs.operand)
    }

    fn derive(&self, expr: &Expr, operand: &Properties) -> Properties {
        if let Some(attributes) = self
            .catalog
            .attributes(expr.ty.oid.element().unwrap_or(expr.ty.oid))
        {
            let field = |column: &Column| Field {
                name: column.name.clone(),
                ty: column.ty,
                properties: collated(Derivation::of_column(
                    column.collation.as_deref().and_then(Collation::named),
                )),
            };
            return Properties {
                fields: Some(attributes.map(field).collect()),
                ..Properties::default()
            };
        }
        let has_fields = holds_records(expr.ty.oid);
        if !has_fields && !self.is_collatable(expr.ty.oid) {
            return Properties::default();
        }
        let mut properties = with_stack(|| self.derive_kind(expr, operand));
        properties.fields.take_if(|_| !has_fields);
        properties
    }

    fn derive_kind(&self, expr: &Expr, operand: &Properties) -> Properties {
        let declared = match &expr.kind {
            Kind::Routine { callee, args: _ }
                if callee.collation.is_none() && !self.exprs.is_in_old_index =>
            {
                Some(callee.result)
            }
            _ => marked_domain(expr),
        };
        if let Some(collation) = declared.and_then(|domain| self.domain_collation(domain)) {
            return collated(Derivation::Implicit(collation));
        }
        match &expr.kind {
            Kind::Var(id) => self.column_properties(*id),
            Kind::Column(index) => collated(Derivation::of_column(
                self.exprs.row_collations.get(*index).copied().flatten(),
            )),
            Kind::Collate(_, collation) => collated(Derivation::Explicit(*collation)),
            Kind::Call { function, args: _ } if **function == CTID => Properties {
                is_ctid: true,
                ..Properties::default()
            },
            Kind::Operand => operand.clone(),
            Kind::Segment(input) => self.derive(input, operand),
            Kind::Let { value, body } | Kind::Each { array: value, body } => {
                self.derive(body, &self.derive(value, operand))
            }
            Kind::Subquery(subquery) => {
                let column = subquery.query.columns.first();
                let mut properties = column.map(|id| self.column_properties(*id)).unwrap_or_default();
                properties.collation = properties.collation.implicit();
                properties
            }
            Kind::Row(values) => self.record(values, &[], operand),
            Kind::NamedRow(values, names) => self.record(values, names, operand),
            Kind::Field(record, index) => {
                let fields = self.derive(record, operand).fields;
                fields
                    .and_then(|fields| Some(fields.get(*index)?.properties.clone()))
                    .unwrap_or_default()
            }
            Kind::Param(index) => {
                let variable = self
                    .used_variables
                    .get(*index)
                    .filter(|_| !holds_records(expr.ty.oid));
                let collation = variable
                    .and_then(|(_, shape)| shape.collation.or_else(|| self.domain_collation(shape.ty.oid)));
                Properties {
                    collation: Derivation::of_column(collation),
                    ..with_fields(self.catalog, self.variable_fields(*index))
                }
            }
            Kind::Routine { callee, args: _ } if callee.routine.result == Oid::RECORD => {
                with_fields(self.catalog, callee.columns.as_ref())
            }
            Kind::Call { function, args } if function.columns.len() > 1 => {
                let given: Vec<Oid> = args.iter().map(|arg| arg.ty.oid).collect();
                let instance = self.instance(function.args, &given).unwrap_or_default();
                let columns = function.columns.iter().map(|&(name, ty)| {
                    let ty = self.instantiate(ty, instance).ok()?;
                    Some((name.to_owned(), Type::from(ty)))
                });
                with_fields(self.catalog, columns.collect::<Option<Fields>>().as_ref())
            }
            _ => self.combine(&mut expr.children().into_iter(), operand),
        }
    }

    fn column_properties(&self, id: ColumnId) -> Properties {
        let known = self.exprs.columns.get(&id).cloned();
        known.unwrap_or_else(|| collated(Derivation::of_column(self.column_collation(id))))
    }

    fn record(&self, values: &[Expr], names: &[String], operand: &Properties) -> Properties {
        let field = |(index, value): (usize, &Expr)| Field {
            name: names
                .get(index)
                .cloned()
                .unwrap_or_else(|| format!("f{}", index + 1)),
            ty: value.ty,
            properties: self.derive(value, operand),
        };
        Properties {
            fields: Some(values.iter().enumerate().map(field).collect()),
            ..Properties::default()
        }
    }

    fn combine(&self, inputs: &mut dyn Iterator<Item = &Expr>, operand: &Properties) -> Properties {
        let (mut result, mut fields_agree) = (Properties::default(), true);
        for input in inputs {
            let Properties {
                collation,
                fields,
                is_ctid,
            } = self.derive(input, operand);
            result.is_ctid |= is_ctid;
            result.collation = result.collation.merge(collation);
            if let Some(fields) = fields {
                let known = result.fields.get_or_insert_with(|| fields.clone());
                fields_agree &= known
                    .iter()
                    .map(|field| field.ty.oid)
                    .eq(fields.iter().map(|field| field.ty.oid));
            }
        }
        result.fields.take_if(|_| !fields_agree);
        result
    }
}

fn with_fields(catalog: &Catalog, fields: Option<&Fields>) -> Properties {
    let field = |(position, (name, ty)): (usize, &(String, Type))| Field {
        name: name.clone(),
        ty: catalog.base_type(*ty),
        properties: collated(Derivation::of_column(
            fields.and_then(|all| all.collation(position)),
        )),
    };
    Properties {
        fields: fields.map(|fields| fields.iter().enumerate().map(field).collect()),
        ..Properties::default()
    }
}

fn collated(collation: Derivation) -> Properties {
    Properties {
        collation,
        ..Properties::default()
    }
}
