//! Finds the direct form of an instruction.

use meridian_sql_functions::geometry;
use meridian_sql_ir::catalog::Catalog;
use meridian_sql_parser::plpgsql::{Iteration, Op, Slot, Sql, Step, Subscript, Target};
use meridian_sql_types::variables::Shape;
use meridian_sql_types::{Oid, SqlError, Type};

use super::{Action, Form, Operand};
use crate::locals::{Locals, Visible};
use crate::spi::{Expression, Spi};

/// Why an instruction takes the general way.
pub(super) enum Declined {
    /// It needs a plan first, which it gets there.
    Unplanned,
    Unsuited,
}

/// The general way raises the error again, and does so in its turn among those of the values.
impl From<SqlError> for Declined {
    fn from(_: SqlError) -> Self {
        Self::Unsuited
    }
}

struct Compiler<'c, 'a, S: Spi> {
    locals: &'c Locals<'a, S>,
    catalog: &'c Catalog,
    shapes: Vec<(Slot, Shape)>,
}

#[cold]
pub(super) fn compile(
    locals: &Locals<'_, impl Spi>,
    catalog: &Catalog,
    op: &Op,
) -> Result<Box<Form>, Declined> {
    let mut compiler = Compiler {
        locals,
        catalog,
        shapes: Vec::new(),
    };
    let action = compiler.action(op)?;
    Ok(Box::new(Form {
        action,
        shapes: compiler.shapes,
    }))
}

fn require(condition: bool) -> Result<(), Declined> {
    condition.then_some(()).ok_or(Declined::Unsuited)
}

impl<S: Spi> Compiler<'_, '_, S> {
    fn action(&mut self, op: &Op) -> Result<Action, Declined> {
        Ok(match op {
            Op::Initialize {
                slot,
                default: Some(value),
            } => self.variable(*slot, *value)?,
            Op::Initialize { slot, default: None } => {
                let ty = self.locals.declared(*slot)?.ty.ty;
                require(ty.oid != Oid::UNKNOWN && self.lacks_domain(ty))?;
                Action::Clear(*slot)
            }
            Op::Assign {
                target: Target { slot, field },
                path,
                value,
            } => match (field, path.as_slice()) {
                (None, []) => self.variable(*slot, *value)?,
                (Some(name), []) | (None, [Step::Field(name)]) => self.field(*slot, name, *value)?,
                (None, [Step::Subscripts(subscripts)]) => self.element(*slot, subscripts, *value)?,
                _ => return Err(Declined::Unsuited),
            },
            Op::Append { slot, element, .. } => {
                require(self.catalog.routines_named("array_append").next().is_none())?;
                Action::Append {
                    slot: *slot,
                    element: *element,
                }
            }
            Op::JumpUnless { condition, to } => {
                Action::JumpUnless(self.operand_as(*condition, Oid::BOOL.into())?, *to)
            }
            Op::Loop(iteration) => {
                let Iteration::Integers {
                    first,
                    last,
                    step,
                    is_reverse,
                } = &**iteration
                else {
                    return Err(Declined::Unsuited);
                };
                let mut bounds = Vec::new();
                for bound in [*first, *last].into_iter().chain(*step) {
                    bounds.push(self.operand_as(bound, Oid::INT4.into())?);
                }
                Action::Count {
                    bounds,
                    is_reverse: *is_reverse,
                }
            }
            Op::Return(Some(value)) | Op::ReturnNext(Some(value)) => Action::Result(self.operand(*value)?),
            _ => return Err(Declined::Unsuited),
        })
    }

    fn variable(&mut self, slot: Slot, value: Sql) -> Result<Action, Declined> {
        let declared = &self.locals.declared(slot)?.ty;
        if declared.ty.oid == Oid::UNKNOWN {
            return Ok(Action::AssignTyped(slot, self.operand(value)?));
        }
        require(declared.ty.oid != Oid::RECORD)?;
        Ok(Action::Assign(slot, self.operand_as(value, declared.ty)?))
    }

    fn field(&mut self, slot: Slot, name: &str, value: Sql) -> Result<Action, Declined> {
        self.assume_shape(slot)?;
        let shape = self.locals.shape(slot)?;
        let fields = shape.fields.clone().ok_or(Declined::Unsuited)?;
        let found = fields.iter().enumerate().find(|(_, (known, _))| known == name);
        let (position, &(_, ty)) = found.ok_or(Declined::Unsuited)?;
        require(self.lacks_domain(shape.ty) && ty.oid != Oid::RECORD)?;
        let value = self.operand_as(value, ty)?;
        Ok(Action::AssignField {
            slot,
            position,
            fields,
            value,
        })
    }

    fn element(&mut self, slot: Slot, subscripts: &[Subscript], value: Sql) -> Result<Action, Declined> {
        let ty = self.locals.declared(slot)?.ty.ty;
        let ([Subscript::Index(index)], Some(element)) = (subscripts, ty.oid.element()) else {
            return Err(Declined::Unsuited);
        };
        require(self.lacks_domain(ty) && element != Oid::RECORD && geometry::element_type(ty.oid).is_none())?;
        Ok(Action::AssignElement {
            slot,
            element,
            index: self.operand_as(*index, Oid::INT4.into())?,
            value: self.operand_as(value, Type { oid: element, ..ty })?,
        })
    }

    fn operand(&mut self, sql: Sql) -> Result<Operand, Declined> {
        let locals = self.locals;
        let statement = locals.body.statement(sql)?;
        let simple = match locals.spi.expression(statement, &Visible(locals, sql.scope))? {
            Expression::Simple(simple) if !simple.can_wait => simple,
            Expression::Simple(_) | Expression::Query => return Err(Declined::Unsuited),
            Expression::Unplanned => return Err(Declined::Unplanned),
        };
        for slot in &simple.variables {
            self.assume_shape(*slot)?;
        }
        Ok(Operand {
            sql,
            simple,
            cast: None,
        })
    }

    fn operand_as(&mut self, sql: Sql, to: Type) -> Result<Operand, Declined> {
        let mut operand = self.operand(sql)?;
        let from = operand.simple.shape.ty;
        if from != to {
            // Rows are converted field by field.
            require(!self.catalog.base_type(to).oid.is_row())?;
            operand.cast = self.locals.spi.conversion(from, to)?;
            require(operand.cast.as_ref().is_none_or(|cast| !cast.can_wait))?;
        }
        Ok(operand)
    }

    /// Notes that the form depends on the present type of a variable.
    fn assume_shape(&mut self, slot: Slot) -> Result<(), Declined> {
        if self.locals.declared(slot)?.ty.is_dynamic() {
            self.shapes.push((slot, self.locals.shape(slot)?.clone()));
        }
        Ok(())
    }

    fn lacks_domain(&self, ty: Type) -> bool {
        self.catalog.base_type(ty) == ty
    }
}
