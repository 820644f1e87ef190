//! The parameters and variables of a routine, which its statements name as they do columns.
//!
//! Each one that a statement uses becomes a parameter of its plan.

use meridian_sql_ir::catalog::Routine;
use meridian_sql_ir::expr::{Callee, Expr, Fields, Kind};
use meridian_sql_ir::logical::QueryColumn;
use meridian_sql_parser::ast::Location;
use meridian_sql_types::collation::Collation;
use meridian_sql_types::error::state;
pub use meridian_sql_types::variables::{Conflict, Shape};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult, Type};

use crate::Binder;

/// The variables that a statement sees. Each has a number, its slot.
pub trait Variables: Sync {
    /// The variable with which a dotted name begins, and how many of the parts name it.
    fn find(&self, parts: &[String]) -> Option<(usize, usize)>;
    /// The variable that `$number` means.
    fn numbered(&self, number: usize) -> Option<usize>;
    /// The type that a variable has at present.
    fn shape(&self, slot: usize) -> Shape;
    /// Its value.
    fn value(&self, slot: usize) -> Datum;
    /// What a name means that a column has as well.
    fn conflict(&self) -> Conflict;
}

/// The inputs of a routine in SQL.
pub struct Inputs<'r> {
    routine: &'r Routine,
    types: Vec<Oid>,
    collation: Option<Collation>,
    values: Vec<Datum>,
}

impl<'r> Inputs<'r> {
    /// Those of one call.
    pub fn new(callee: &'r Callee, values: Vec<Datum>) -> Self {
        let routine = &*callee.routine;
        let all = routine.parameters.iter().zip(&callee.parameters);
        let inputs = all.filter(|(parameter, _)| parameter.mode.is_input());
        Self {
            routine,
            types: inputs.map(|(_, ty)| *ty).collect(),
            collation: callee.collation,
            values,
        }
    }

    /// Without values, for a body that is only bound.
    pub fn declared(routine: &'r Routine) -> Self {
        Self {
            routine,
            types: routine.input_types(),
            collation: None,
            values: Vec::new(),
        }
    }
}

impl Variables for Inputs<'_> {
    fn find(&self, parts: &[String]) -> Option<(usize, usize)> {
        let slot = |index: usize| {
            let name = parts.get(index)?;
            Some((
                self.routine.inputs().position(|input| input.name == *name)?,
                index + 1,
            ))
        };
        let is_qualified = parts.first() == Some(&self.routine.name);
        slot(1).filter(|_| is_qualified).or_else(|| slot(0))
    }

    fn numbered(&self, number: usize) -> Option<usize> {
        number.checked_sub(1).filter(|slot| *slot < self.types.len())
    }

    fn shape(&self, slot: usize) -> Shape {
        Shape {
            collation: self.collation,
            ..Type::from(self.types.get(slot).copied().unwrap_or(Oid::TEXT)).into()
        }
    }

    fn value(&self, slot: usize) -> Datum {
        self.values.get(slot).cloned().unwrap_or_default()
    }

    fn conflict(&self) -> Conflict {
        Conflict::UseColumn
    }
}

impl Binder<'_> {
    fn variable(&mut self, variables: &dyn Variables, slot: usize) -> Expr {
        let (shape, used) = (variables.shape(slot), &mut self.used_variables);
        // A parameter without a type would take that of its first use.
        let ty = match shape.ty.oid {
            Oid::UNKNOWN => Oid::TEXT.into(),
            _ => self.catalog.base_type(shape.ty),
        };
        let index = used
            .iter()
            .position(|(known, _)| *known == slot)
            .unwrap_or_else(|| {
                used.push((slot, shape));
                used.len() - 1
            });
        Expr::new(Kind::Param(index), ty)
    }

    /// `$number` in the body of a routine.
    pub(crate) fn numbered_variable(&mut self, variables: &dyn Variables, number: u32) -> SqlResult<Expr> {
        let slot = variables
            .numbered(number as usize)
            .ok_or_else(|| SqlError::undefined_parameter(number))?;
        Ok(self.variable(variables, slot))
    }

    /// The variable, or its field, that a name means. `is_star`: it stands before `.*`.
    pub(crate) fn named_variable(
        &mut self,
        parts: &[String],
        is_star: bool,
        location: Location,
    ) -> SqlResult<Option<Expr>> {
        let Some((variables, (slot, used))) = self.variables.and_then(|all| Some((all, all.find(parts)?)))
        else {
            return Ok(None);
        };
        let (name, fields) = parts.split_at(used.min(parts.len()));
        let ty = self.catalog.base_type(variables.shape(slot).ty).oid;
        if (is_star || !fields.is_empty()) && !ty.is_row() {
            return Ok(None);
        }
        let error = match is_star {
            true => self.resolve_range(parts).err(),
            false => self.resolve_column(parts).err(),
        };
        let missing = [
            state::UNDEFINED_COLUMN,
            state::UNDEFINED_TABLE,
            state::FEATURE_NOT_SUPPORTED,
        ];
        match (
            variables.conflict(),
            error.is_none_or(|error| !missing.contains(&error.code)),
        ) {
            (Conflict::UseColumn, true) => return Ok(None),
            (Conflict::Error, true) => {
                let what = format!("column reference \"{}\" is ambiguous", parts.join("."));
                return Err(SqlError::new(state::AMBIGUOUS_COLUMN, what)
                    .detail("It could refer to either a PL/pgSQL variable or a table column."));
            }
            (Conflict::UseVariable, _) | (_, false) => {}
        }
        self.mention_variable(location, slot, used);
        let (mut value, mut name) = (
            self.variable(variables, slot),
            name.last().map_or("", String::as_str),
        );
        for field in fields {
            value = self
                .named_field(&value, field)
                .ok_or_else(|| match self.fields_of(&value) {
                    Some(_) => SqlError::new(
                        state::UNDEFINED_COLUMN,
                        format!("record \"{name}\" has no field \"{field}\""),
                    ),
                    None => SqlError::new(
                        state::OBJECT_NOT_IN_PREREQUISITE_STATE,
                        format!("record \"{name}\" is not assigned yet"),
                    )
                    .detail("The tuple structure of a not-yet-assigned record is indeterminate."),
                })?;
            name = field;
        }
        Ok(Some(value))
    }

    /// The type of a column of a query that has just been bound.
    pub fn shape_of(&self, column: &QueryColumn) -> Shape {
        let fields = self.fields_of(&Expr::var(column.id, column.ty));
        let fields = fields.filter(|_| column.ty.oid == Oid::RECORD);
        Shape {
            ty: column.ty,
            collation: None,
            fields: fields.map(|all| {
                Fields::from_iter(all.iter().map(|field| (field.name.clone(), field.ty)))
                    .with_collations(all.iter().map(|field| field.properties.collation.determined()))
            }),
        }
    }

    /// The fields of the record variable that is this parameter.
    pub(crate) fn variable_fields(&self, parameter: usize) -> Option<&Fields> {
        self.used_variables.get(parameter)?.1.fields.as_ref()
    }
}
