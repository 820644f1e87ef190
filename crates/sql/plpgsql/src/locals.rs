//! The variables of one call, and the expressions that read them.

use std::sync::Arc;

use meridian_sql_binder::Variables;
use meridian_sql_ir::expr::Env;
use meridian_sql_parser::plpgsql::{Scope, Slot, Sql, Variable};
use meridian_sql_types::collation::Collation;
use meridian_sql_types::memory::{Held, size};
use meridian_sql_types::types::record::check_depth;
use meridian_sql_types::variables::{Conflict, Shape};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use super::body::Body;
use super::spi::{Spi, Statement};

/// A value with its type.
pub(super) type Typed = (Datum, Shape);

pub(super) struct Locals<'a, S: Spi> {
    pub(super) spi: &'a S,
    pub(super) body: &'a Arc<Body<S>>,
    /// The catalog and the settings with which the call began.
    pub(super) env: Arc<Env>,
    /// That of the arguments.
    pub(super) collation: Option<Collation>,
    /// The row that simple expressions read.
    values: Vec<Datum>,
    slots: Vec<Local>,
    held: Held,
}

struct Local {
    /// The declared type; for a `record`, that of its value.
    shape: Shape,
    /// What is counted for the value.
    bytes: usize,
}

/// The variables as one statement sees them.
pub(super) struct Visible<'a, S: Spi>(pub(super) &'a Locals<'a, S>, pub(super) Scope);

impl<'a, S: Spi> Locals<'a, S> {
    pub(super) fn new(spi: &'a S, body: &'a Arc<Body<S>>, env: Arc<Env>) -> SqlResult<Self> {
        let local = |variable: &Variable| Local {
            shape: variable.ty.clone(),
            bytes: 0,
        };
        let mut locals = Self {
            spi,
            body,
            slots: body.program.variables.iter().map(local).collect(),
            held: spi.hold().transient(),
            values: vec![Datum::Null; body.program.variables.len()],
            collation: None,
            env,
        };
        locals.set_found(false)?;
        Ok(locals)
    }

    /// Gives the collation of the call's arguments to the variables that are declared without one.
    pub(super) fn inherit_collation(&mut self, collation: Option<Collation>) {
        self.collation = collation;
        for local in &mut self.slots {
            local.shape.collation = local.shape.collation.or(collation);
        }
    }

    pub(super) fn declared(&self, slot: Slot) -> SqlResult<&'a Variable> {
        self.body.program.variables.get(slot).ok_or_else(missing)
    }

    pub(super) fn values(&self) -> &[Datum] {
        &self.values
    }

    pub(super) fn value(&self, slot: Slot) -> SqlResult<&Datum> {
        self.values.get(slot).ok_or_else(missing)
    }

    pub(super) fn shape(&self, slot: Slot) -> SqlResult<&Shape> {
        Ok(&self.slots.get(slot).ok_or_else(missing)?.shape)
    }

    pub(super) fn has_shapes(&self, shapes: &[(Slot, Shape)]) -> bool {
        shapes
            .iter()
            .all(|(slot, shape)| self.slots.get(*slot).is_some_and(|local| local.shape == *shape))
    }

    /// Makes a variable NULL. A `record` loses its fields.
    pub(super) fn clear(&mut self, slot: Slot) -> SqlResult<()> {
        let declared = &self.declared(slot)?.ty;
        match declared.is_dynamic() {
            true => self.set_typed(slot, (Datum::Null, declared.clone())),
            false => self.set(slot, Datum::Null),
        }
    }

    /// Replaces one integer with another, which leaves nothing to check, to count or to free.
    /// Returns whether the variable has had one, and the new one fits.
    #[inline]
    pub(super) fn replace_integer(&mut self, slot: Slot, new: i64) -> bool {
        match (self.values.get_mut(slot), i32::try_from(new)) {
            (Some(Datum::Int4(old)), Ok(narrow)) => *old = narrow,
            (Some(Datum::Int8(old)), _) => *old = new,
            _ => return false,
        }
        true
    }

    /// Stores a value that has the type of its variable.
    pub(super) fn set(&mut self, slot: Slot, value: Datum) -> SqlResult<()> {
        let variable = self.declared(slot)?;
        if variable.is_not_null && value.is_null() {
            let what = format!(
                "null value cannot be assigned to variable \"{}\" declared NOT NULL",
                variable.name
            );
            return Err(SqlError::null_value(what));
        }
        if has_parts(&value) {
            check_depth(&value)?;
        }
        let bytes = size::heap(&value);
        *self.count(slot, |_| bytes)? = value;
        Ok(())
    }

    /// Accounts for another size of a variable, which the caller then changes.
    pub(super) fn count(&mut self, slot: Slot, resize: impl FnOnce(usize) -> usize) -> SqlResult<&mut Datum> {
        let local = self.slots.get_mut(slot).ok_or_else(missing)?;
        let bytes = resize(local.bytes);
        if bytes != local.bytes {
            self.held
                .set((self.held.bytes() + bytes).saturating_sub(local.bytes))?;
            local.bytes = bytes;
        }
        self.values.get_mut(slot).ok_or_else(missing)
    }

    /// Gives a `record` a value, and with it another type.
    pub(super) fn set_typed(&mut self, slot: Slot, (value, shape): Typed) -> SqlResult<()> {
        self.set(slot, value)?;
        self.slots.get_mut(slot).ok_or_else(missing)?.shape = shape;
        Ok(())
    }

    /// Stores an argument.
    pub(super) fn receive(&mut self, slot: Slot, value: Datum) -> SqlResult<()> {
        let declared = &self.declared(slot)?.ty;
        match declared.is_dynamic() {
            true => {
                let shape = self.with_fields(&value, declared)?;
                self.set_typed(slot, (value, shape))
            }
            false => self.set(slot, value),
        }
    }

    /// Fills the first variables of a new call, with one request for their memory.
    pub(super) fn receive_first(&mut self, values: impl IntoIterator<Item = Datum>) -> SqlResult<()> {
        let mut bytes = 0_usize;
        for ((place, local), value) in self.values.iter_mut().zip(&mut self.slots).zip(values) {
            if has_parts(&value) {
                check_depth(&value)?;
            }
            local.bytes = size::heap(&value);
            bytes = bytes.saturating_add(local.bytes);
            *place = value;
        }
        self.held.add(bytes)
    }

    pub(super) fn set_found(&mut self, is_found: bool) -> SqlResult<()> {
        self.set(self.body.program.found, Datum::Bool(is_found))
    }

    pub(super) async fn evaluate(&self, sql: Sql) -> SqlResult<Typed> {
        let statement = self.body.statement(sql)?;
        let value = self
            .spi
            .value(statement, &Visible(self, sql.scope), &self.values)
            .await;
        value.map_err(|error| error.in_query(statement.text()))
    }

    pub(super) async fn evaluate_as(&self, sql: Sql, ty: Oid) -> SqlResult<Datum> {
        let (value, shape) = self.evaluate(sql).await?;
        match shape.ty.oid == ty {
            true => Ok(value),
            false => Box::pin(self.spi.cast(value, shape.ty, ty.into())).await,
        }
    }

    /// Whether a condition is true. NULL is not.
    pub(super) async fn holds(&self, condition: Sql) -> SqlResult<bool> {
        Ok(self.evaluate_as(condition, Oid::BOOL).await?.as_bool() == Some(true))
    }

    /// The value of an expression that must not be NULL. `refusal`: the message if it is.
    pub(super) async fn integer(&self, sql: Sql, refusal: &str) -> SqlResult<i64> {
        let value = self.evaluate_as(sql, Oid::INT4).await?;
        value.as_int().ok_or_else(|| SqlError::null_value(refusal))
    }

    /// The value of an expression as its type prints it.
    pub(super) async fn text(&self, sql: Sql) -> SqlResult<Option<String>> {
        let (value, shape) = self.evaluate(sql).await?;
        self.printed(value, &shape).await
    }
}

impl<S: Spi> Variables for Visible<'_, S> {
    fn find(&self, parts: &[String]) -> Option<(usize, usize)> {
        let (slot, fields) = self.0.body.program.lookup(self.1, parts)?;
        Some((slot, parts.len() - fields.len()))
    }

    fn numbered(&self, number: usize) -> Option<usize> {
        Some(self.find(&[format!("${number}")])?.0)
    }

    fn shape(&self, slot: usize) -> Shape {
        let local = self.0.slots.get(slot);
        local.map_or_else(|| Oid::TEXT.into(), |local| local.shape.clone())
    }

    fn value(&self, slot: usize) -> Datum {
        self.0.values.get(slot).cloned().unwrap_or_default()
    }

    fn conflict(&self) -> Conflict {
        let setting = self.0.env.context.settings.text("plpgsql.variable_conflict");
        let default = Conflict::NAMES.iter().find(|(name, _)| *name == setting);
        let own = self.0.body.program.conflict;
        own.or(default.map(|(_, conflict)| *conflict))
            .unwrap_or(Conflict::Error)
    }
}

#[inline]
pub(super) fn has_parts(value: &Datum) -> bool {
    matches!(value, Datum::Record(_) | Datum::Array(_))
}

fn missing() -> SqlError {
    SqlError::internal("a slot without a variable")
}
