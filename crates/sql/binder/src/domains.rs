//! Domains. No bound expression has one as its type: a conversion to a domain checks the value,
//! and gives it the base type. So the optimizer, the executor and indexes know no domains.
//!
//! The few constructs that show a domain ask for the [declared type](Binder::declared_type).

use meridian_sql_ir::catalog::{Table, UserType};
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::logical::SubqueryKind;
use meridian_sql_types::collation::Collation;
use meridian_sql_types::error::{ErrorNames, state};
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::value::Span;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult, Type};

use crate::collation::Derivation;
use crate::expr::{Properties, each, is_missing, is_null, let_in, not, oid_constant, text_constant};
use crate::records::field;
use crate::scope::Range;
use crate::{BOOL, Binder, Clause, names_objects};

/// The checks of nested composite types can grow exponentially with their depth.
const MAX_CHECKS: usize = 20_000;

/// Its first argument. The second names the domain, and the third has checked it.
static DOMAIN_VALUE: Descriptor =
    Descriptor::pure("domain value", &[Oid::ANY, Oid::OID], Oid::ANY, |_, args| {
        Ok(args.first().cloned().unwrap_or_default())
    })
    .variadic()
    .with_nulls();

/// Takes a condition, the schema and the name of a domain, and the name of its constraint, if it is
/// not NOT NULL. It is true, or it fails.
static REQUIRE: Descriptor = Descriptor::pure("domain check", &[Oid::BOOL, Oid::TEXT], Oid::BOOL, require)
    .variadic()
    .with_nulls();

/// The values of the bounds of a range or multirange, as an array of the second argument.
static BOUNDS: Descriptor = Descriptor::pure("bounds", &[Oid::ANY, Oid::OID], Oid::ANY, |_, args| {
    let [Datum::Range(range), Datum::Oid(subtype)] = args else {
        return Err(SqlError::internal("a range without its subtype"));
    };
    let bounds = range.spans.iter().flat_map(|span| [&span.lower, &span.upper]);
    Ok(Datum::array(
        *subtype,
        bounds.filter_map(Span::value).cloned().collect(),
    ))
});

/// Which constraints are checked.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Constraints {
    /// All.
    All,
    /// NOT NULL of the domain with this OID.
    NotNull(Oid),
    /// The CHECK constraint with this OID.
    Check(Oid),
}

impl Binder<'_> {
    /// Coerces an expression to a user-defined type that may be a domain, or contain some.
    pub(crate) fn coerce_checked(&mut self, expr: Expr, to: Type, context: CastContext) -> SqlResult<Expr> {
        let (from, base) = (expr.ty.oid, self.catalog.base_type(to));
        if from == to.oid && base == to {
            return Ok(expr);
        }
        if self
            .cast_context(from, base.oid)
            .is_none_or(|needed| needed > context)
        {
            return Err(self.no_cast(from, to.oid, context));
        }
        let value = self.convert_to_base(expr, base, context)?;
        self.checked(value, to.oid)
    }

    /// Gives a parameter without a type the domain, or the array of one, that it is cast to.
    /// Without a written cast it gets the base type, unlike in PostgreSQL: programs rely on that,
    /// because drivers such as tokio-postgres refuse to send a plain value as a domain.
    pub(crate) fn infer_domain(&mut self, value: &Expr, declared: Oid) {
        if let Kind::Param(index) = value.kind
            && value.ty.oid == Oid::UNKNOWN
            && self.base_of(declared) != declared
            // The names of objects arrive as texts.
            && !names_objects(self.base_of(declared))
        {
            self.set_param(index, declared);
        }
    }

    /// A value of the base type of `declared`, which fails unless it meets all constraints.
    pub(crate) fn checked(&mut self, value: Expr, declared: Oid) -> SqlResult<Expr> {
        let ty = value.ty;
        let marked = |value, checks: Option<Expr>| {
            let args = [value, oid_constant(declared)].into_iter().chain(checks);
            Expr::call(&DOMAIN_VALUE, args.collect(), ty)
        };
        let operand = Expr::new(Kind::Operand, ty);
        Ok(
            match self.checks_of(&operand, declared, Constraints::All, &mut 0)? {
                Some(checks) => let_in(value, marked(operand, Some(checks))),
                None if declared != ty.oid => marked(value, None),
                None => value,
            },
        )
    }

    /// For each column of a table that has some of these constraints of domains: its position, and
    /// a condition over the row that is true or fails.
    pub fn domain_checks(&mut self, table: &Table, which: Constraints) -> SqlResult<Vec<(usize, Expr)>> {
        let mut all = Vec::new();
        if !self.catalog.has_domains() {
            return Ok(all);
        }
        for (position, column) in table.columns.iter().enumerate() {
            let operand = Expr::new(Kind::Operand, column.ty);
            if let Some(checks) = self.checks_of(&operand, column.declared().oid, which, &mut 0)? {
                all.push((position, let_in(Expr::column(position, column.ty), checks)));
            }
        }
        Ok(all)
    }

    fn has_constraints(&self, ty: Oid) -> bool {
        let nested = self.catalog.nested_types([ty]).into_iter();
        let mut domains = nested.filter_map(|ty| self.catalog.domain(ty));
        domains.any(|domain| domain.not_null || !domain.checks.is_empty())
    }

    /// A condition that is true or fails. `value` is cheap, and may be copied.
    fn checks_of(
        &mut self,
        value: &Expr,
        ty: Oid,
        which: Constraints,
        count: &mut usize,
    ) -> SqlResult<Option<Expr>> {
        if !self.has_constraints(ty) {
            return Ok(None);
        }
        *count += 1;
        if *count > MAX_CHECKS {
            let what =
                format!("a value can contain at most {MAX_CHECKS} values of domains and composite types");
            return Err(SqlError::new(state::STATEMENT_TOO_COMPLEX, what));
        }
        let catalog = self.catalog;
        let mut nested = |binder: &mut Self, value: &Expr, ty: Oid| {
            binder.nested(|binder| binder.checks_of(value, ty, which, count))
        };
        if let Some(element) = catalog.element_type(ty) {
            let operand = Expr::new(Kind::Operand, catalog.base_type(element.into()));
            let Some(checks) = nested(self, &operand, element)? else {
                return Ok(None);
            };
            let results = each(value.clone(), checks, self.array_type(Oid::BOOL)?.into());
            return Ok(Some(Expr::or(vec![
                not(is_null(results)),
                is_missing(value.clone()),
            ])));
        }
        if let Some(subtype) = catalog.declared_subtype(ty) {
            let base = catalog.base_type(subtype.into()).oid;
            let bounds = Expr::call(
                &BOUNDS,
                vec![value.clone(), oid_constant(base)],
                self.array_type(base)?,
            );
            let array = self.array_type(subtype)?;
            return nested(self, &bounds, array);
        }
        if let Some(attributes) = catalog.attributes(ty) {
            let mut checks = Vec::new();
            for (index, attribute) in attributes.enumerate() {
                let part = field(value.clone(), index, attribute.ty);
                checks.extend(nested(self, &part, attribute.declared().oid)?);
            }
            return Ok(Expr::all(checks).map(|checks| Expr::or(vec![is_missing(value.clone()), checks])));
        }
        // From this domain to the innermost. Errors name the first.
        let definition = |ty: Oid| Some((catalog.type_object(ty)?.as_type()?, catalog.domain(ty)?));
        let chain: Vec<_> =
            std::iter::successors(definition(ty), |(_, domain)| definition(domain.over.oid)).collect();
        let (Some((outermost, _)), Some((_, innermost))) = (chain.first(), chain.last()) else {
            return Ok(None);
        };
        let names = [catalog.schema_name(outermost.schema), &outermost.name].map(text_constant);
        let require = |condition: Expr, constraint: Option<&str>| {
            let args = [condition].into_iter().chain(names.clone());
            Expr::call(
                &REQUIRE,
                args.chain(constraint.map(text_constant)).collect(),
                BOOL,
            )
        };
        let mut checks = Vec::from_iter(nested(self, value, innermost.over.oid)?);
        if chain
            .iter()
            .any(|(found, domain)| domain.not_null && which.has(Constraints::NotNull(found.oid)))
        {
            checks.push(require(not(is_missing(value.clone())), None));
        }
        for (found, domain) in chain.iter().rev() {
            for check in domain
                .checks
                .iter()
                .filter(|check| which.has(Constraints::Check(check.oid)))
            {
                let condition =
                    self.nested(|binder| binder.domain_condition(found, &check.condition, value))?;
                checks.push(require(condition, Some(&check.name)));
            }
        }
        Ok(Expr::all(checks))
    }

    /// A stored condition of a domain, with `value` as its VALUE.
    fn domain_condition(&mut self, domain: &UserType, text: &str, value: &Expr) -> SqlResult<Expr> {
        let table = self.catalog.value_table(domain);
        let table = table.ok_or_else(|| SqlError::internal("a constraint has no domain"))?;
        let operand = Expr::new(Kind::Operand, value.ty);
        // VALUE has the underlying type, also with its collation.
        let over = domain.as_domain().map_or(value.ty, |found| found.over);
        let properties = Properties {
            collation: Derivation::of_column(self.domain_collation(over.oid)),
            ..Properties::default()
        };
        let condition = self.with_operand(properties, |binder| {
            binder.with_stored_expression(text, Some(&table), |binder, expr| {
                binder.with_table_row(None, Clause::Standalone("check constraints"), |binder| {
                    binder.level.scope = binder.introduce(Range::of_table(&table, vec![operand]));
                    binder.condition_of(expr, "CHECK")
                })
            })
        })?;
        Ok(match value.kind {
            Kind::Operand => condition,
            _ => let_in(value.clone(), condition),
        })
    }

    /// The collation of a domain or of an array of one, unless it is that of the base type.
    pub fn domain_collation(&self, ty: Oid) -> Option<Collation> {
        let domain = self.catalog.domain(self.catalog.element_type(ty).unwrap_or(ty))?;
        Collation::named(domain.collation.as_ref()?)
    }

    /// The type of an expression as users know it, which may be a domain or an array of one.
    pub fn declared_type(&self, expr: &Expr) -> Oid {
        self.domain_of(expr).unwrap_or(expr.ty.oid)
    }

    /// The same, if it is a domain or an array of one.
    pub(crate) fn domain_of(&self, expr: &Expr) -> Option<Oid> {
        if !self.catalog.has_domains() {
            return None;
        }
        let of = |expr: &Expr| with_stack(|| self.domain_of(expr));
        let found = match &expr.kind {
            Kind::Var(id) => self.column_info(*id).domain,
            Kind::Param(index) => match self.used_variables.get(*index) {
                Some((_, shape)) => Some(shape.ty.oid),
                None => self.params.get(*index).copied(),
            },
            Kind::Routine { callee, args: _ } => Some(callee.result),
            Kind::Call { .. } => marked_domain(expr),
            Kind::Let { body: input, .. } | Kind::Collate(input, _) => of(input),
            Kind::Segment(input) => of(input),
            Kind::Field(record, index) => self.catalog.attributes(record.ty.oid)?.nth(*index)?.domain,
            Kind::Subscript { array, .. } => {
                let mut ty = of(array)?;
                while let Some(domain) = self.catalog.domain(ty) {
                    ty = domain.over.oid;
                }
                if array.ty.oid == expr.ty.oid {
                    Some(ty)
                } else {
                    self.catalog.element_type(ty)
                }
            }
            Kind::Array(values) => self.array_of(self.common_domain(values)?),
            Kind::Coalesce(values) | Kind::Extreme(values, _) => self.common_domain(values),
            Kind::Case(branches, otherwise) => {
                self.common_domain(branches.iter().map(|(_, result)| result).chain([&**otherwise]))
            }
            Kind::Subquery(subquery) if subquery.kind == SubqueryKind::Scalar => {
                self.column_info(*subquery.query.columns.first()?).domain
            }
            _ => None,
        };
        found.filter(|ty| *ty != expr.ty.oid && self.catalog.base_type((*ty).into()).oid == expr.ty.oid)
    }

    /// The domain of several values, if all have the same.
    pub(crate) fn common_domain<'e>(&self, values: impl IntoIterator<Item = &'e Expr>) -> Option<Oid> {
        let mut domains = values
            .into_iter()
            .map(|value| with_stack(|| self.domain_of(value)));
        let first = domains.next()??;
        domains.all(|other| other == Some(first)).then_some(first)
    }
}

impl Constraints {
    fn has(self, one: Self) -> bool {
        self == Self::All || self == one
    }
}

/// The type to which this node says that its value was converted.
pub(crate) fn marked_domain(expr: &Expr) -> Option<Oid> {
    match &expr.kind {
        Kind::Call { function, args } if **function == DOMAIN_VALUE => match args.get(1)?.kind {
            Kind::Const(Datum::Oid(domain)) => Some(domain),
            _ => None,
        },
        _ => None,
    }
}

fn require(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    if args.first().and_then(Datum::as_bool) != Some(false) {
        return Ok(Datum::Bool(true));
    }
    let [schema, data_type, constraint] = [1, 2, 3].map(|index| Some(args.get(index)?.as_text()?.to_owned()));
    let domain = meridian_sql_types::keywords::quote_identifier(data_type.as_deref().unwrap_or_default());
    let error = match &constraint {
        Some(name) => SqlError::new(
            state::CHECK_VIOLATION,
            format!("value for domain {domain} violates check constraint \"{name}\""),
        ),
        None => SqlError::new(
            state::NOT_NULL_VIOLATION,
            format!("domain {domain} does not allow null values"),
        ),
    };
    Err(error.names(ErrorNames {
        schema,
        data_type,
        constraint,
        ..ErrorNames::default()
    }))
}
