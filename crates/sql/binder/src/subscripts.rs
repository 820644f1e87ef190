//! Subscripts of arrays and of `jsonb`, in expressions and as targets of assignments.

use meridian_sql_functions::{geometry, hstore, json, set_element, set_slice};
use meridian_sql_ir::expr::{Expr, Kind, Subscript, check_dimensions};
use meridian_sql_ir::function::Descriptor;
use meridian_sql_parser::ast::{self, Indirection};
use meridian_sql_types::error::state;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult, Type};

use crate::Binder;
use crate::expr::oid_constant;

const MAX_ASSIGNED_NODES: usize = 200_000;

static JSONB_SUBSCRIPT: Descriptor = Descriptor::of_function(&json::SUBSCRIPT);
static JSONB_ASSIGN: Descriptor = Descriptor::of_function(&json::ASSIGN);
static HSTORE_SUBSCRIPT: Descriptor = Descriptor::of_function(&hstore::SUBSCRIPT);
static HSTORE_ASSIGN: Descriptor = Descriptor::of_function(&hstore::ASSIGN);
static SHAPE_SUBSCRIPT: Descriptor = Descriptor::of_function(&geometry::SUBSCRIPT);
static SHAPE_ASSIGN: Descriptor = Descriptor::of_function(&geometry::ASSIGN);
static SET_ELEMENT: Descriptor =
    Descriptor::pure("array_set_element", &[Oid::ANY], Oid::ANYARRAY, set_element)
        .variadic()
        .with_nulls();
static SET_SLICE: Descriptor = Descriptor::pure("array_set_slice", &[Oid::ANY], Oid::ANYARRAY, set_slice)
    .variadic()
    .with_nulls();

impl Binder<'_> {
    /// Applies subscripts and field selections. Adjacent subscripts address one array.
    pub(crate) fn indirection(&mut self, base: &ast::Expr, path: &[Indirection]) -> SqlResult<Expr> {
        let value = self.indirection_base(base)?;
        self.follow(value, path, base.start())
            .map_err(|error| self.at(error, base.start()))
    }

    fn follow(&mut self, value: Expr, path: &[Indirection], location: ast::Location) -> SqlResult<Expr> {
        let (value, rest) = match path.split_first() {
            None => return Ok(value),
            Some((Indirection::Star, _)) => return Err(misplaced_star()),
            Some((Indirection::Field(name), rest)) => {
                self.mention_field(name, value.ty.oid);
                (self.select_field(value, &name.value, location)?, rest)
            }
            Some(_) => {
                let (subscripts, rest) = leading_subscripts(path);
                (self.subscripted(value, subscripts)?, rest)
            }
        };
        self.nested(|binder| binder.follow(value, rest, location))
    }

    fn subscripted(&mut self, value: Expr, path: &[Indirection]) -> SqlResult<Expr> {
        if let Some(element) = geometry::element_type(value.ty.oid) {
            return Ok(match self.shape_subscript(path)? {
                Some(index) => Expr::call(&SHAPE_SUBSCRIPT, vec![value, index], element),
                None => Expr::null(element),
            });
        }
        match (value.ty.oid, path) {
            // The index entries of legacy definitions were computed with this operator.
            (Oid::JSONB, _) if self.is_lenient() => self
                .jsonb_subscripts(path)?
                .into_iter()
                .try_fold(value, |value, key| self.operator("->", Some(value), key)),
            (Oid::JSONB, _) => {
                let mut args = vec![value];
                for key in self.jsonb_subscripts(path)? {
                    args.push(self.coerce(key, Oid::TEXT.into(), CastContext::Explicit)?);
                }
                Ok(Expr::call(&JSONB_SUBSCRIPT, args, Oid::JSONB))
            }
            (Oid::HSTORE, _) => {
                let args = vec![value, self.hstore_subscript(path)?];
                Ok(Expr::call(&HSTORE_SUBSCRIPT, args, Oid::TEXT))
            }
            // A name is an array of "char" that begins at 0.
            (Oid::NAME, [Indirection::Index(index)]) => {
                let index = self.array_subscript(index)?;
                let start = self.operator("+", Some(index), one())?;
                let character = self.function("substr", vec![value, start, one()])?;
                self.coerce(character, Oid::CHAR.into(), CastContext::Explicit)
            }
            _ => {
                let (indexes, ty) = self.array_subscripts(value.ty, path)?;
                Ok(Expr::new(
                    Kind::Subscript {
                        array: Box::new(value),
                        indexes,
                    },
                    ty,
                ))
            }
        }
    }

    /// The subscripts, and the type of the element or the slice.
    fn array_subscripts(&mut self, array: Type, path: &[Indirection]) -> SqlResult<(Vec<Subscript>, Type)> {
        let element = self.element_of(array.oid).ok_or_else(|| {
            let message = format!(
                "cannot subscript type {} because it does not support subscripting",
                self.type_name(array.oid)
            );
            SqlError::type_mismatch(message)
        })?;
        let mut ty = Type {
            oid: element,
            modifier: array.modifier,
        };
        let mut subscripts = Vec::new();
        for step in path {
            subscripts.push(match step {
                Indirection::Index(index) => Subscript::Index(self.array_subscript(index)?),
                Indirection::Slice { lower, upper } => {
                    ty.oid = self.array_type(element)?;
                    let mut bound = |bound: Option<&ast::Expr>| {
                        bound.map(|bound| self.array_subscript(bound)).transpose()
                    };
                    Subscript::Slice(bound(lower.as_ref())?, bound(upper.as_ref())?)
                }
                Indirection::Field(_) | Indirection::Star => {
                    return Err(SqlError::internal("a field among subscripts"));
                }
            });
        }
        check_dimensions(subscripts.len())?;
        Ok((subscripts, ty))
    }

    fn array_subscript(&mut self, written: &ast::Expr) -> SqlResult<Expr> {
        let index = self.expr(written)?;
        if !self.is_assignable(index.ty.oid, Oid::INT4) {
            return Err(self.error_at(
                state::DATATYPE_MISMATCH,
                "array subscript must have type integer",
                written.start(),
            ));
        }
        self.coerce(index, Oid::INT4.into(), CastContext::Assignment)
    }

    /// `None` if there are several, which address nothing.
    fn shape_subscript(&mut self, path: &[Indirection]) -> SqlResult<Option<Expr>> {
        let mut indexes = Vec::new();
        for step in path {
            let Indirection::Index(index) = step else {
                return Err(SqlError::unsupported("a slice of a geometric value"));
            };
            indexes.push(self.array_subscript(index)?);
        }
        Ok(indexes.pop().filter(|_| indexes.is_empty()))
    }

    fn hstore_subscript(&mut self, path: &[Indirection]) -> SqlResult<Expr> {
        let [Indirection::Index(written)] = path else {
            return Err(SqlError::no_feature("hstore allows only one subscript"));
        };
        let key = self.expr(written)?;
        self.coerce(key, Oid::TEXT.into(), CastContext::Assignment)
    }

    /// Each is a text or an integer.
    fn jsonb_subscripts(&mut self, path: &[Indirection]) -> SqlResult<Vec<Expr>> {
        let keys = path.iter().map(|step| {
            let Indirection::Index(written) = step else {
                return Err(SqlError::type_mismatch("jsonb subscript does not support slices"));
            };
            let key = self.expr(written)?;
            let Some(ty) = [Oid::TEXT, Oid::INT4]
                .into_iter()
                .filter(|ty| self.is_implicit(key.ty.oid, *ty))
                // A new cast must not change what stored definitions mean.
                .min_by_key(|ty| self.needs_user_cast(key.ty.oid, *ty))
            else {
                let message = format!("subscript type {} is not supported", self.type_name(key.ty.oid));
                return Err(self
                    .error_at(state::DATATYPE_MISMATCH, message, written.start())
                    .hint("Cast it to integer or text."));
            };
            self.implicitly(key, ty)
        });
        keys.collect()
    }

    /// The new value of a column after `SET column[…] = value` or `SET column.field = value`.
    pub fn assign_subscripts(
        &mut self,
        column: &str,
        old: Expr,
        path: &[Indirection],
        value: Expr,
    ) -> SqlResult<Expr> {
        let ty = old.ty;
        // A part of a part needs the old value twice, so repeated assignments double in size.
        let mut nodes = 0;
        if old.any(&mut |_| {
            nodes += 1;
            nodes > MAX_ASSIGNED_NODES
        }) {
            let what = format!("there are too many assignments to parts of \"{column}\"");
            return Err(SqlError::new(state::STATEMENT_TOO_COMPLEX, what).hint("Assign a whole value."));
        }
        let (path, rest) = match leading_subscripts(path) {
            ([], [Indirection::Field(name), rest @ ..]) => {
                return self.assign_field(column, old, (&name.value, rest), value);
            }
            ([], _) => return Err(misplaced_star()),
            split => split,
        };
        let value = match rest {
            [] => value,
            _ => {
                let part = self.subscripted(old.clone(), path)?;
                self.nested(|binder| binder.assign_subscripts(column, part, rest, value))?
            }
        };
        let (function, subscripts, part) = match ty.oid {
            Oid::HSTORE => (
                &HSTORE_ASSIGN,
                vec![self.hstore_subscript(path)?],
                Oid::TEXT.into(),
            ),
            Oid::JSONB => (&JSONB_ASSIGN, self.jsonb_subscripts(path)?, ty),
            shape if geometry::element_type(shape).is_some() => {
                let index = self
                    .shape_subscript(path)?
                    .ok_or_else(|| SqlError::array_subscript("wrong number of array subscripts"))?;
                (
                    &SHAPE_ASSIGN,
                    vec![index],
                    geometry::element_type(shape).unwrap_or_default().into(),
                )
            }
            _ => {
                let (subscripts, part) = self.array_subscripts(ty, path)?;
                let element = self.element_of(ty.oid).unwrap_or_default();
                let is_slice = part.oid != element;
                (
                    if is_slice { &SET_SLICE } else { &SET_ELEMENT },
                    assignment_bounds(element, subscripts, is_slice),
                    part,
                )
            }
        };
        if !self.is_assignable(value.ty.oid, part.oid) {
            let (to, from) = (self.type_name(part.oid), self.type_name(value.ty.oid));
            let message = format!(
                "subscripted assignment to \"{column}\" requires type {to} but expression is of type {from}"
            );
            return Err(
                SqlError::type_mismatch(message).hint("You will need to rewrite or cast the expression.")
            );
        }
        let mut args = vec![old, self.coerce(value, part, CastContext::Assignment)?];
        args.extend(subscripts);
        Ok(Expr::call(function, args, ty))
    }
}

/// The last arguments of [`set_element`] or [`set_slice`].
fn assignment_bounds(element: Oid, subscripts: Vec<Subscript>, is_slice: bool) -> Vec<Expr> {
    let mut args = vec![oid_constant(element)];
    for subscript in subscripts {
        match subscript {
            Subscript::Index(index) if is_slice => args.extend([one(), index]),
            Subscript::Index(index) => args.push(index),
            Subscript::Slice(from, to) => {
                args.extend([from, to].map(|bound| bound.unwrap_or(Expr::boolean(false))))
            }
        }
    }
    args
}

fn leading_subscripts(path: &[Indirection]) -> (&[Indirection], &[Indirection]) {
    let end = path
        .iter()
        .position(|step| matches!(step, Indirection::Field(_) | Indirection::Star));
    path.split_at(end.unwrap_or(path.len()))
}

fn one() -> Expr {
    Expr::constant(Datum::Int4(1), Oid::INT4)
}

fn misplaced_star() -> SqlError {
    SqlError::no_feature("row expansion via \"*\" is not supported here")
}
