//! The direct forms of instructions, which run without a future, a lock or a look at a plan.
//!
//! An instruction has one if its expressions are simple and never wait. The form holds them with
//! their casts and the place of the result. All calls of a body share the forms for as long as the
//! [generation](Spi::generation) lasts, and only a volatile expression or an instruction that takes
//! the general way can end that.

mod compile;

use std::sync::{Arc, OnceLock};

use meridian_sql_ir::expr::Env;
use meridian_sql_parser::plpgsql::{Op, Slot, Sql};
use meridian_sql_types::collation::Collation;
use meridian_sql_types::variables::{Fields, Shape};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use self::compile::{Declined, compile};
use super::locals::{Locals, Typed};
use super::loops::{self, Loop};
use super::spi::{Simple, Spi, Statement};

/// The direct forms of a body.
pub(super) struct Forms {
    generation: u64,
    /// The collation that the variables have inherited.
    collation: Option<Collation>,
    /// By address. `None`: the instruction has none.
    all: Box<[OnceLock<Option<Box<Form>>>]>,
}

struct Form {
    action: Action,
    /// The types that it assumes for the variables whose types can change.
    shapes: Vec<(Slot, Shape)>,
}

enum Action {
    Clear(Slot),
    Assign(Slot, Operand),
    /// The variable takes the type of the value.
    AssignTyped(Slot, Operand),
    AssignField {
        slot: Slot,
        position: usize,
        fields: Fields,
        value: Operand,
    },
    AssignElement {
        slot: Slot,
        element: Oid,
        index: Operand,
        value: Operand,
    },
    Append {
        slot: Slot,
        element: Slot,
    },
    JumpUnless(Operand, usize),
    /// Begins a loop over integers: the first, the last and perhaps the step.
    Count {
        bounds: Vec<Operand>,
        is_reverse: bool,
    },
    /// Computes the value of RETURN or RETURN NEXT.
    Result(Operand),
}

/// An expression, and its cast to the type that the instruction needs.
struct Operand {
    sql: Sql,
    simple: Arc<Simple>,
    cast: Option<Arc<Simple>>,
}

/// What is left for the machine to do of an instruction.
pub(super) enum Rest {
    Nothing,
    Jump(usize),
    Begin(Loop),
    Result(Typed),
    /// The instruction has had no effect, and takes the general way.
    Everything,
}

/// Runs the direct forms in one call.
pub(super) struct Direct {
    forms: Arc<Forms>,
    present: Present,
    is_outdated: bool,
}

struct Present {
    generation: u64,
    env: Arc<Env>,
}

impl Forms {
    fn of(locals: &Locals<'_, impl Spi>, generation: u64) -> Arc<Self> {
        let (mut kept, collation) = (locals.body.forms.lock(), locals.collation);
        kept.take_if(|known| known.generation != generation || known.collation != collation);
        let new = || {
            let all = locals.body.program.code.iter().map(|_| OnceLock::new()).collect();
            Arc::new(Self {
                generation,
                collation,
                all,
            })
        };
        kept.get_or_insert_with(new).clone()
    }
}

impl Direct {
    /// `generation`: that of the environment with which the call began.
    pub(super) fn new(locals: &Locals<'_, impl Spi>, generation: u64) -> Self {
        let env = locals.env.clone();
        Self {
            forms: Forms::of(locals, generation),
            present: Present { generation, env },
            is_outdated: false,
        }
    }

    /// Notes that the catalog, the user, the settings or the transaction may change.
    pub(super) fn outdate(&mut self) {
        self.is_outdated = true;
    }

    /// Runs the instruction at an address, as far as it has a direct form.
    #[inline]
    pub(super) fn run(
        &mut self,
        locals: &mut Locals<'_, impl Spi>,
        address: usize,
        op: &Op,
    ) -> SqlResult<Rest> {
        if self.is_outdated {
            if matches!(self.forms.all.get(address).and_then(OnceLock::get), Some(None)) {
                return Ok(Rest::Everything);
            }
            self.present.refresh(locals.spi)?;
            self.is_outdated = false;
        }
        if self.forms.generation != self.present.generation {
            self.forms = Forms::of(locals, self.present.generation);
        }
        let Some(place) = self.forms.all.get(address) else {
            return Ok(Rest::Everything);
        };
        let form = match place.get() {
            Some(form) => form,
            None => match compile(locals, &self.present.env.catalog, op) {
                Ok(form) => place.get_or_init(|| Some(form)),
                Err(Declined::Unsuited) => place.get_or_init(|| None),
                Err(Declined::Unplanned) => return Ok(Rest::Everything),
            },
        };
        match form {
            Some(form) if locals.has_shapes(&form.shapes) => self.present.act(&form.action, locals),
            _ => Ok(Rest::Everything),
        }
    }
}

impl Present {
    fn refresh(&mut self, spi: &impl Spi) -> SqlResult<()> {
        (self.generation, self.env) = spi.generation()?;
        Ok(())
    }

    fn act(&mut self, action: &Action, locals: &mut Locals<'_, impl Spi>) -> SqlResult<Rest> {
        match action {
            Action::Clear(slot) => locals.clear(*slot)?,
            Action::Assign(slot, value) => {
                if value.cast.is_none()
                    && let Some(number) = value.simple.expr.eval_integer(locals.values(), &self.env)
                    && locals.replace_integer(*slot, number)
                {
                    return Ok(Rest::Nothing);
                }
                let value = self.value(value, locals)?;
                locals.set(*slot, value)?;
            }
            Action::AssignTyped(slot, value) => {
                let typed = (self.value(value, locals)?, value.simple.shape.clone());
                locals.set_typed(*slot, typed)?;
            }
            Action::AssignField {
                slot,
                position,
                fields,
                value,
            } => {
                let value = self.value(value, locals)?;
                locals.set_field(*slot, *position, fields, value)?;
            }
            Action::AssignElement {
                slot,
                element,
                index,
                value,
            } => {
                let (new, index) = (self.computed(value, locals)?, self.value(index, locals)?);
                let new = self.converted(value, new, locals.spi)?;
                locals.set_element(*slot, *element, index, new, &self.env)?;
            }
            Action::Append { slot, element } => {
                if !locals.append(*slot, *element)? {
                    return Ok(Rest::Everything);
                }
            }
            Action::JumpUnless(condition, to) => {
                if !self.holds(condition, locals)? {
                    return Ok(Rest::Jump(*to));
                }
            }
            Action::Count { bounds, is_reverse } => {
                let mut numbers = [1; 3];
                for ((number, bound), refusal) in numbers.iter_mut().zip(bounds).zip(loops::NULL_BOUNDS) {
                    let value = self.value(bound, locals)?;
                    *number = value.as_int().ok_or_else(|| SqlError::null_value(refusal))?;
                }
                return Loop::counting(numbers, *is_reverse).map(Rest::Begin);
            }
            Action::Result(value) => {
                return Ok(Rest::Result((
                    self.value(value, locals)?,
                    value.simple.shape.clone(),
                )));
            }
        }
        Ok(Rest::Nothing)
    }

    fn holds(&mut self, condition: &Operand, locals: &Locals<'_, impl Spi>) -> SqlResult<bool> {
        if condition.cast.is_some() || condition.simple.is_volatile {
            return Ok(self.value(condition, locals)?.as_bool() == Some(true));
        }
        let holds = condition.simple.expr.is_true(locals.values(), &self.env);
        holds.map_err(|error| condition.located(error, locals))
    }

    #[inline]
    fn value(&mut self, operand: &Operand, locals: &Locals<'_, impl Spi>) -> SqlResult<Datum> {
        let value = self.computed(operand, locals)?;
        self.converted(operand, value, locals.spi)
    }

    /// The value before its cast.
    #[inline]
    fn computed(&mut self, operand: &Operand, locals: &Locals<'_, impl Spi>) -> SqlResult<Datum> {
        let value = self.eval(&operand.simple, locals.values(), locals.spi);
        value.map_err(|error| operand.located(error, locals))
    }

    #[inline]
    fn converted(&mut self, operand: &Operand, value: Datum, spi: &impl Spi) -> SqlResult<Datum> {
        match &operand.cast {
            // Only a domain may refuse NULL.
            Some(cast) if !value.is_null() || cast.shape.ty.oid.built_in().is_none() => {
                self.eval(cast, &[value], spi)
            }
            _ => Ok(value),
        }
    }

    #[inline]
    fn eval(&mut self, simple: &Simple, row: &[Datum], spi: &impl Spi) -> SqlResult<Datum> {
        let value = simple.expr.eval(row, &self.env)?;
        // It may have called `set_config()`.
        if simple.is_volatile {
            self.refresh(spi)?;
        }
        Ok(value)
    }
}

impl Operand {
    #[cold]
    fn located(&self, error: SqlError, locals: &Locals<'_, impl Spi>) -> SqlError {
        match locals.body.statement(self.sql) {
            Ok(statement) => error.in_query(statement.text()),
            Err(missing) => missing,
        }
    }
}
