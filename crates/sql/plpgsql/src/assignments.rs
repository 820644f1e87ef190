//! Assigns to variables, and to their fields and elements.

use std::sync::Arc;

use meridian_sql_functions::{Call, geometry, hstore, json, set_element, set_slice};
use meridian_sql_ir::expr::{Env, Row, check_dimensions};
use meridian_sql_parser::plpgsql::{Slot, Sql, Step, Subscript, Target};
use meridian_sql_types::error::state;
use meridian_sql_types::memory::size;
use meridian_sql_types::variables::{Fields, Shape};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult, Type};

use super::locals::{Locals, Typed, has_parts};
use super::spi::{Frame, Spi};

/// How a part of a value is replaced.
enum Part {
    Field(usize, Fields),
    Element(Oid, Vec<Datum>),
    Slice(Oid, Vec<Datum>),
    /// By the function of a type with subscripts of its own.
    Other(Call, Vec<Datum>),
}

impl<S: Spi> Locals<'_, S> {
    pub(super) async fn initialize(&mut self, slot: Slot, default: Option<Sql>) -> SqlResult<()> {
        let value = match default {
            Some(default) => self.evaluate(default).await?,
            // A domain may refuse it.
            None => (Datum::Null, Oid::TEXT.into()),
        };
        self.assign(slot, value).await
    }

    pub(super) async fn assign(&mut self, slot: Slot, (value, shape): Typed) -> SqlResult<()> {
        let declared = &self.declared(slot)?.ty;
        if declared.ty.oid == Oid::UNKNOWN {
            return self.set_typed(slot, (value, shape));
        }
        if declared.is_dynamic() && (matches!(value, Datum::Record(_) | Datum::Null)) {
            let shape = Some(self.with_fields(&value, &shape)?).filter(Shape::is_row);
            return self.set_typed(slot, (value, shape.unwrap_or_else(|| declared.clone())));
        }
        let value = match shape.ty == declared.ty && !declared.is_row() {
            true => value,
            false => Box::pin(self.converted((value, shape), declared)).await?,
        };
        self.set(slot, value)
    }

    pub(super) async fn assign_target(
        &mut self,
        target: &Target,
        path: &[Step],
        value: Typed,
    ) -> SqlResult<()> {
        match target.field.is_none() && path.is_empty() {
            true => self.assign(target.slot, value).await,
            false => Box::pin(self.assign_part(target, path, value)).await,
        }
    }

    /// Assigns a row to a record, or its values to a list of targets. Without a row they are NULL.
    pub(super) async fn assign_row(
        &mut self,
        targets: &[Target],
        row: Option<Row>,
        fields: &Fields,
    ) -> SqlResult<()> {
        let wanted = match *targets {
            [Target { slot, field: None }] if self.declared(slot)?.ty.is_row() => {
                self.declared(slot)?.ty.fields.as_ref().map(|fields| fields.len())
            }
            [] => None,
            _ => Some(targets.len()),
        };
        if row.is_some() && wanted.is_some_and(|wanted| wanted != fields.len()) {
            let what = "number of source and target fields in assignment does not match";
            let finding = SqlError::type_mismatch(what)
                .hint("Make sure that the query returns exactly the columns of its targets.");
            self.report("strict_multi_assignment", finding)?;
        }
        let mut row = row.unwrap_or_default();
        if let [Target { slot, field: None }] = *targets
            && let declared = &self.declared(slot)?.ty
            && declared.is_row()
        {
            row.resize(fields.len(), Datum::Null);
            let value = self.converted_row(row, fields, declared).await?;
            return match declared.is_dynamic() {
                true => self.set_typed(slot, (value, Shape::record(fields.clone()))),
                false => self.set(slot, value),
            };
        }
        let mut given = row.into_iter().zip(fields.iter().map(|(_, ty)| *ty));
        for target in targets {
            let (value, ty) = given.next().unwrap_or((Datum::Null, Oid::TEXT.into()));
            self.assign_target(target, &[], (value, ty.into())).await?;
        }
        Ok(())
    }

    /// The type of what a target names.
    pub(super) fn target_type(&self, target: &Target) -> SqlResult<Type> {
        let shape = self.shape(target.slot)?;
        match &target.field {
            Some(field) => Ok(self.field(&self.declared(target.slot)?.name, shape, field)?.1),
            None => Ok(shape.ty),
        }
    }

    /// Goes down to the part, and then rebuilds the values around it from the inside.
    async fn assign_part(&mut self, target: &Target, path: &[Step], value: Typed) -> SqlResult<()> {
        let (slot, env) = (target.slot, self.spi.env()?);
        let mut name = self.declared(slot)?.name.as_str();
        let (mut old, mut shape, mut around) =
            (self.value(slot)?.clone(), self.shape(slot)?.clone(), Vec::new());
        let first = target.field.clone().map(Step::Field);
        let steps: Vec<&Step> = first.iter().chain(path).collect();
        for step in steps {
            let (part, ty) = match step {
                Step::Field(field) => {
                    let found = self.field(name, &shape, field)?;
                    name = field;
                    found
                }
                Step::Subscripts(subscripts) => {
                    self.element(env.catalog.base_type(shape.ty), subscripts).await?
                }
            };
            let inner = part.of(&old).unwrap_or_default();
            let inner_shape = self.with_fields(&inner, &ty.into())?;
            around.push((std::mem::replace(&mut old, inner), shape.ty, part));
            shape = inner_shape;
        }
        let mut new = self.converted(value, &shape).await?;
        if let [(old, ty, Part::Element(element, subscripts))] = around.as_mut_slice()
            && let [index] = subscripts.as_slice()
            && env.catalog.base_type(*ty) == *ty
        {
            // With one owner left, the array is not copied.
            *old = Datum::Null;
            return self.set_element(slot, *element, index.clone(), new, &env);
        }
        for (old, ty, part) in around.into_iter().rev() {
            let replaced = match part {
                Part::Field(index, fields) => self.with_field(&old, index, &fields, new),
                Part::Element(element, subscripts) => set_element(
                    &env.context,
                    &[vec![old, new, Datum::Oid(element)], subscripts].concat(),
                )?,
                Part::Slice(element, bounds) => set_slice(
                    &env.context,
                    &[vec![old, new, Datum::Oid(element)], bounds].concat(),
                )?,
                Part::Other(assign, keys) => assign(&env.context, &[vec![old, new], keys].concat())?,
            };
            new = self.spi.cast(replaced, env.catalog.base_type(ty), ty).await?;
        }
        self.set(slot, new)
    }

    /// A copy of a record, or of a row of NULLs, in which one field is replaced.
    fn with_field(&self, old: &Datum, position: usize, fields: &Fields, new: Datum) -> Datum {
        let mut values = match old {
            Datum::Record(record) => record.to_vec(),
            _ => Vec::new(),
        };
        values.resize(fields.len(), Datum::Null);
        values.splice(position..=position, [new]);
        self.record(values, fields)
    }

    /// Assigns to a field of a variable whose type is no domain.
    pub(super) fn set_field(
        &mut self,
        slot: Slot,
        position: usize,
        fields: &Fields,
        new: Datum,
    ) -> SqlResult<()> {
        let freed = match self.value(slot)? {
            // Any other record must get the names of its fields, or have its depth checked.
            Datum::Record(record)
                if record.len() == fields.len()
                    && record.field_type(position).is_some()
                    && !has_parts(&new) =>
            {
                record.get(position).map_or(0, size::heap)
            }
            old => {
                let replaced = self.with_field(old, position, fields, new);
                return self.set(slot, replaced);
            }
        };
        let added = size::heap(&new);
        if let Datum::Record(record) = self.count(slot, |bytes| (bytes + added).saturating_sub(freed))?
            && let Some(field) = record.values_mut().get_mut(position)
        {
            *field = new;
        }
        Ok(())
    }

    /// Assigns to an element of a variable whose type is no domain.
    pub(super) fn set_element(
        &mut self,
        slot: Slot,
        element: Oid,
        index: Datum,
        new: Datum,
        env: &Env,
    ) -> SqlResult<()> {
        let old = self.value(slot)?;
        if let (Datum::Int4(index), Datum::Array(array)) = (&index, old)
            && let [(lower, length)] = *array.dimensions
            && let Ok(offset) = usize::try_from(i64::from(*index) - i64::from(lower))
            && offset <= length
            && *index < i32::MAX
        {
            let replaced = array.values.get(offset);
            let freed = replaced.map_or(0, |value| size_of::<Datum>() + size::heap(value));
            return self.set_in_place(slot, offset, new, freed);
        }
        let replaced = set_element(&env.context, &[old.clone(), new, Datum::Oid(element), index])?;
        self.set(slot, replaced)
    }

    /// Appends the value of one variable to the array in another. Returns whether it could.
    pub(super) fn append(&mut self, slot: Slot, element: Slot) -> SqlResult<bool> {
        let ty = self.shape(slot)?.ty;
        if let Datum::Array(array) = self.value(slot)?
            && let [(1, length)] = *array.dimensions
            && ty.oid.element() == Some(self.shape(element)?.ty.oid)
            && ty.modifier < 0
        {
            let new = self.value(element)?.clone();
            return self.set_in_place(slot, length, new, 0).map(|()| true);
        }
        Ok(false)
    }

    /// Replaces an element of an array with one dimension, or appends one.
    fn set_in_place(&mut self, slot: Slot, offset: usize, new: Datum, freed: usize) -> SqlResult<()> {
        let added = size_of::<Datum>() + size::heap(&new);
        let value = self.count(slot, |bytes| (bytes + added).saturating_sub(freed))?;
        if let Datum::Array(array) = value {
            let array = Arc::make_mut(array);
            match array.values.get_mut(offset) {
                Some(element) => *element = new,
                None => array.values.push(new),
            }
            array
                .dimensions
                .iter_mut()
                .for_each(|(_, length)| *length = array.values.len());
        }
        Ok(())
    }

    fn field(&self, record: &str, shape: &Shape, name: &str) -> SqlResult<(Part, Type)> {
        let Some(fields) = &shape.fields else {
            if shape.is_row() {
                let what = format!("record \"{record}\" is not assigned yet");
                return Err(SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what)
                    .detail("The tuple structure of a not-yet-assigned record is indeterminate."));
            }
            let ty = self.type_name(shape.ty.oid)?;
            let what = format!(
                "cannot assign to field \"{name}\" of column \"{record}\" because its type {ty} is not a composite type"
            );
            return Err(SqlError::type_mismatch(what));
        };
        let found = fields.iter().enumerate().find(|(_, (known, _))| known == name);
        let (index, (_, ty)) = found.ok_or_else(|| {
            let what = format!("record \"{record}\" has no field \"{name}\"");
            SqlError::new(state::UNDEFINED_COLUMN, what)
        })?;
        Ok((Part::Field(index, fields.clone()), *ty))
    }

    async fn element(&self, container: Type, subscripts: &[Subscript]) -> SqlResult<(Part, Type)> {
        let is_slice = subscripts
            .iter()
            .any(|subscript| matches!(subscript, Subscript::Slice(..)));
        let mut values = Vec::new();
        if container.oid == Oid::JSONB {
            for subscript in subscripts {
                let Subscript::Index(key) = subscript else {
                    let what = "jsonb subscript does not support slices";
                    return Err(SqlError::type_mismatch(what));
                };
                let (key, shape) = self.evaluate(*key).await?;
                let ty = if key.as_int().is_some() {
                    Oid::INT4
                } else {
                    Oid::TEXT
                };
                values.push(self.spi.cast(key, shape.ty, ty.into()).await?);
            }
            return Ok((Part::Other(json::ASSIGN.call, values), container));
        }
        let own = match container.oid {
            Oid::HSTORE => Some((hstore::ASSIGN.call, Oid::TEXT, Oid::TEXT)),
            ty => geometry::element_type(ty).map(|element| (geometry::ASSIGN.call, Oid::INT4, element)),
        };
        if let Some((assign, key_type, element)) = own {
            let [Subscript::Index(key)] = subscripts else {
                let ty = self.type_name(container.oid)?;
                return Err(SqlError::unsupported(format!(
                    "a slice or several subscripts of the type {ty}"
                )));
            };
            let key = self.evaluate_as(*key, key_type).await?;
            return Ok((Part::Other(assign, vec![key]), element.into()));
        }
        let Some(element) = self.element_type(container.oid)? else {
            let ty = self.type_name(container.oid)?;
            let what = format!("cannot subscript type {ty} because it does not support subscripting");
            return Err(SqlError::type_mismatch(what));
        };
        check_dimensions(subscripts.len())?;
        for subscript in subscripts {
            let bounds = match *subscript {
                Subscript::Index(index) => {
                    values.extend(is_slice.then_some(Datum::Int4(1)));
                    vec![Some(index)]
                }
                Subscript::Slice(lower, upper) => vec![lower, upper],
            };
            for bound in bounds {
                values.push(match bound {
                    Some(bound) => self.evaluate_as(bound, Oid::INT4).await?,
                    None => Datum::Bool(false),
                });
            }
        }
        let stored = self.env.catalog.base_type(element.into()).oid;
        Ok(match is_slice {
            true => (Part::Slice(stored, values), container),
            false => (
                Part::Element(stored, values),
                Type {
                    oid: element,
                    ..container
                },
            ),
        })
    }

    pub(super) fn element_type(&self, array: Oid) -> SqlResult<Option<Oid>> {
        match array.element() {
            Some(element) => Ok(Some(element)),
            None => Ok(self.spi.frame()?.binder("").element_of(array)),
        }
    }
}

impl Part {
    /// The present value of a field or an element.
    fn of(&self, whole: &Datum) -> Option<Datum> {
        match (self, whole) {
            (Self::Field(index, _), Datum::Record(fields)) => fields.get(*index).cloned(),
            (Self::Element(_, subscripts), Datum::Array(array)) => array.get(subscripts).cloned(),
            _ => None,
        }
    }
}
