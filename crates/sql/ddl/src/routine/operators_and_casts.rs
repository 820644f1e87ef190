//! CREATE, ALTER, DROP and COMMENT for operators and casts.

use std::sync::Arc;

use meridian_sql_binder::is_polymorphic;
use meridian_sql_ir::catalog::conversions::may_turn_common_type;
use meridian_sql_ir::catalog::operators_and_casts::{Cast, Notation, Operator};
use meridian_sql_ir::catalog::routine::{Language, Mode, Parameter, Support};
use meridian_sql_ir::catalog::{Catalog, Object, PG_CATALOG, Routine};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::privileges::{DATABASE_OWNER, Privilege, refusal};
use meridian_sql_parser::ast::{self, NotationName, NotationStatement, QualifiedName, RoutineKind};
use meridian_sql_pg_catalog::dependencies::{Graph, mentioned};
use meridian_sql_types::error::state;
use meridian_sql_types::types::Category;
use meridian_sql_types::types::cast::{self, CastContext};
use meridian_sql_types::{Oid, SqlError, SqlResult, interrupt};

use super::invalid;
use crate::Ddl;
use crate::drop::Target;

fn descriptor(owner: &str, operands: &[Oid], result: Oid, notation: Notation) -> Routine {
    let parameter = |ty: &Oid| Parameter {
        name: String::new(),
        ty: *ty,
        mode: Mode::In,
        default: None,
    };
    Routine {
        is_procedure: false,
        parameters: operands.iter().map(parameter).collect(),
        result,
        notation: Some(notation),
        ..Routine::new(Language::Sql, String::new(), owner.to_owned())
    }
}

fn invalid_cast(what: &str) -> SqlError {
    SqlError::new(state::INVALID_OBJECT_DEFINITION, what)
}

impl Ddl<'_> {
    pub(super) async fn notation(&mut self, statement: &NotationStatement) -> SqlResult<()> {
        match statement {
            NotationStatement::CreateOperator(create) => self.create_operator(create).await,
            NotationStatement::CreateCast(create) => self.create_cast(create).await,
            NotationStatement::Alter { operator, action } => {
                let object = Object::Routine(self.owned_notation(operator, false)?);
                self.relocate(&object, action)
            }
            NotationStatement::Drop {
                names,
                if_exists,
                cascade,
            } => {
                let mut targets = Vec::new();
                for name in names {
                    match self.owned_notation(name, true) {
                        Ok(found) => targets.push(Target::Object(found.oid)),
                        Err(error) => self.skip_missing(error, *if_exists)?,
                    }
                }
                self.drop_all(&targets, *cascade).await
            }
            NotationStatement::Comment { name, text } => {
                let (oid, text) = (self.owned_notation(name, false)?.oid, text.clone());
                self.change(oid, |object| {
                    object.set_comment(text.filter(|text| !text.is_empty()))
                });
                Ok(())
            }
        }
    }

    fn named_type(&self, name: &ast::TypeName) -> SqlResult<Oid> {
        self.binder()
            .signature_type(&ast::ParameterType::Named(name.clone()))
    }

    fn operand_types(&self, names: [&Option<ast::TypeName>; 2]) -> SqlResult<Vec<Oid>> {
        names
            .into_iter()
            .flatten()
            .map(|name| self.named_type(name))
            .collect()
    }

    /// The operator or the cast, if the user may change it, or `drops` it and may do that.
    fn owned_notation(&self, name: &NotationName, drops: bool) -> SqlResult<Arc<Routine>> {
        let (binder, built_in) = (self.binder(), |what: String| {
            let what = format!("cannot change {what} because it is required by the database system");
            SqlError::new(state::DEPENDENT_OBJECTS_STILL_EXIST, what)
        });
        match name {
            NotationName::Operator(_, _, None) => {
                Err(SqlError::syntax("postfix operators are not supported"))
            }
            NotationName::Operator(operator, left, right) => {
                let types = self.operand_types([left, right])?;
                let Some(found) = binder.exact_operator(operator, &types)? else {
                    let mut words: Vec<String> = types.iter().map(|ty| binder.type_name(*ty)).collect();
                    words.insert(types.len() - 1, operator.name.clone());
                    let (call, functions) = (words.join(" "), &meridian_sql_pg_catalog::builtins().functions);
                    return Err(match functions.exact(&operator.name, &types) {
                        Some(_) => built_in(format!("operator {call}")),
                        None => SqlError::new(
                            state::UNDEFINED_FUNCTION,
                            format!("operator does not exist: {call}"),
                        ),
                    });
                };
                match drops {
                    true => self.require_drop(found.oid)?,
                    false => self.require_owner(found.oid)?,
                }
                Ok(found)
            }
            NotationName::Cast(source, target) => {
                let (from, to) = (self.named_type(source)?, self.named_type(target)?);
                let Some((found, _)) = self.catalog.cast(from, to) else {
                    let what = self.cast_title(from, to);
                    return Err(match cast::listed(from, to) {
                        Some(_) => built_in(what),
                        None => SqlError::new(state::UNDEFINED_OBJECT, format!("{what} does not exist")),
                    });
                };
                self.require_either_type(from, to).map(|()| found.clone())
            }
        }
    }

    fn cast_title(&self, from: Oid, to: Oid) -> String {
        let [from, to] = [from, to].map(|ty| self.binder().type_name(ty));
        format!("cast from type {from} to type {to}")
    }

    fn require_either_type(&self, from: Oid, to: Oid) -> SqlResult<()> {
        let owns = |ty: Oid| {
            self.catalog
                .type_object(ty)
                .is_some_and(|found| self.owns(found.oid()))
        };
        if self.context.roles.is_superuser(&self.context.user) || owns(from) || owns(to) {
            return Ok(());
        }
        let [from, to] = [from, to].map(|ty| self.binder().type_name(ty));
        Err(refusal(
            self.context,
            format!("must be owner of type {from} or type {to}"),
        ))
    }

    /// The function with exactly these inputs, and the type of its result.
    fn implementation(&self, name: &QualifiedName, types: &[Oid]) -> SqlResult<(Support, Oid)> {
        let mut binder = self.binder();
        binder.text = "";
        let error = match binder.find_routine(name, types) {
            Ok(found) if found.returns_set || found.is_procedure || found.aggregate.is_some() => {
                return Err(SqlError::unsupported(
                    "an operator for other than a function with one result",
                ));
            }
            Ok(found) => {
                self.require(found.oid, Privilege::Execute)?;
                return Ok((Support::Routine(found.oid), found.result));
            }
            Err(error) => error,
        };
        let is_plain = |ty: &Oid| !is_polymorphic(*ty) && self.catalog.domain(*ty).is_none();
        // Nothing would keep the cast of a user on which such a call relies.
        let functions = &meridian_sql_pg_catalog::builtins().functions;
        let is_cast = |(from, to): (&Oid, &Oid)| self.catalog.cast(*from, *to).is_some();
        let mut overloads = functions.named(&name.name).iter();
        let needs_cast = functions.exact(&name.name, types).is_none()
            && overloads.any(|found| types.iter().zip(found.args).any(is_cast));
        if needs_cast || !types.iter().all(is_plain) {
            return Err(error);
        }
        match binder.find_support(name, types)? {
            (Support::Routine(_), ..) => Err(error),
            (built_in, result, _) => Ok((built_in, result)),
        }
    }

    async fn create_operator(&mut self, create: &ast::CreateOperator) -> SqlResult<()> {
        let ast::CreateOperator {
            name,
            left,
            right,
            function,
            commutator,
            negator,
            estimators,
            hashes,
            merges,
            unknown,
        } = create;
        self.run
            .require_feature(Feature::OperatorsAndCasts, "CREATE OPERATOR")?;
        let qualified = QualifiedName::new(name.schema.as_deref(), &name.name);
        let schema = self.schema_of_new(&qualified, false).await?;
        for option in unknown {
            let what = format!("operator attribute \"{option}\" not recognized");
            self.warn(SqlError::syntax(what));
        }
        if left.iter().chain(right).any(|ty| ty.setof) {
            return Err(invalid("SETOF type not allowed for operator argument"));
        }
        let function = function.as_ref();
        let function = function.ok_or_else(|| invalid("operator function must be specified"))?;
        let types = self.operand_types([left, right])?;
        if right.is_none() {
            return Err(invalid("operator right argument type must be specified"));
        }
        types.iter().try_for_each(|ty| self.require_type(*ty))?;
        let (function, result) = self.implementation(function, &types)?;
        self.require_type(result)?;
        // Only functions in C can be selectivity estimators, and PostgreSQL's are all named like
        // this.
        if let Some(name) = estimators.iter().find(|name| !name.name.ends_with("sel")) {
            let what = format!("function {} does not exist", name.dotted());
            return Err(SqlError::new(state::UNDEFINED_FUNCTION, what));
        }
        let joins = *hashes || *merges;
        if left.is_none() && (commutator.is_some() || joins) {
            return Err(invalid(
                "only binary operators can have commutators, hash or merge",
            ));
        }
        if result != Oid::BOOL && (negator.is_some() || joins || !estimators.is_empty()) {
            return Err(invalid(
                "only boolean operators can have negators or estimators, hash or merge",
            ));
        }
        if negator.as_ref().is_some_and(|negator| negator.name == name.name) {
            return Err(invalid("operator cannot be its own negator or sort operator"));
        }
        let operator = Operator {
            function,
            commutator: commutator.as_ref().map(|other| other.name.clone()),
            negator: negator.as_ref().map(|other| other.name.clone()),
            hashes: *hashes,
            merges: *merges,
        };
        let mut routine = descriptor(&self.context.user, &types, result, Notation::Operator(operator));
        (routine.schema, routine.name) = (schema, name.name.clone());
        self.check_routine_name(&routine, schema, &routine.name)?;
        routine.oid = self.oid().await?;
        if self.catalog.is_temporary_schema(schema) {
            self.temporary.push((routine.oid, false));
        }
        self.put(Object::Routine(Arc::new(routine)));
        Ok(())
    }

    async fn create_cast(&mut self, create: &ast::CreateCast) -> SqlResult<()> {
        let ast::CreateCast {
            source,
            target,
            function,
            is_assignment,
            is_implicit,
        } = create;
        self.run
            .require_feature(Feature::OperatorsAndCasts, "CREATE CAST")?;
        let (from, to) = (self.named_type(source)?, self.named_type(target)?);
        for (side, ty) in [("source", from), ("target", to)] {
            let category = ty.built_in().map(|found| found.category);
            if matches!(category, Some(Category::Pseudo | Category::Unknown)) {
                let what = format!(
                    "{side} data type {} is a pseudo-type",
                    self.binder().type_name(ty)
                );
                return Err(SqlError::wrong_object(what));
            }
        }
        self.require_either_type(from, to)?;
        self.require_type(from).and_then(|()| self.require_type(to))?;
        if [from, to].iter().any(|ty| self.catalog.domain(*ty).is_some()) {
            let what = "cast will be ignored because one of its types is a domain";
            self.warn(SqlError::wrong_object(what));
        }
        let function = function
            .as_ref()
            .map(|signature| self.cast_function(signature, from, to));
        let (function, title) = (function.transpose()?, self.cast_title(from, to));
        if from == to {
            return Err(invalid_cast("source data type and target data type are the same"));
        }
        if self.catalog.cast(from, to).is_some() || cast::listed(from, to).is_some() {
            return Err(SqlError::new(
                state::DUPLICATE_OBJECT,
                format!("{title} already exists"),
            ));
        }
        let context = match (is_implicit, is_assignment) {
            (true, _) => CastContext::Implicit,
            (_, true) => CastContext::Assignment,
            _ => CastContext::Explicit,
        };
        let may_redefine = function.is_some() && self.binder().cast_context(from, to).is_some()
            || may_turn_common_type(from, to, context);
        let oid = self.oid().await?;
        let described = |is_tracked| {
            let cast = Cast {
                function: function.clone(),
                context,
                is_tracked,
            };
            Object::Routine(Arc::new(Routine {
                oid,
                schema: PG_CATALOG,
                ..descriptor(DATABASE_OWNER, &[from], to, Notation::Cast(cast))
            }))
        };
        let before = (context == CastContext::Implicit).then(|| Arc::new(self.catalog.clone()));
        if may_redefine {
            // Untracked, so that the search includes the descriptors without a record.
            self.put(described(false));
            self.refuse_users(oid, &title)?;
        }
        self.put(described(Feature::TrackedCasts.is_enabled(&*self.run.txn)));
        before.map_or(Ok(()), |before| self.refuse_rivalry(&before, &title))
    }

    /// Definitions are bound again for each statement, so they would follow a new cast.
    fn refuse_users(&self, cast: Oid, title: &str) -> SqlResult<()> {
        let env = self.env();
        let users = Graph::new(&env).dependents(Target::Object(cast));
        self.refuse_change_of(users.first().map(|user| user.dependent), title)
    }

    /// Where a definition needs an implicit cast, a further one can make another overload the best,
    /// or none.
    fn refuse_rivalry(&self, before: &Arc<Catalog>, title: &str) -> SqlResult<()> {
        let implicit = before
            .casts()
            .filter(|(_, _, cast)| cast.context == CastContext::Implicit);
        let rivals = Vec::from_iter(implicit.map(|(_, routine, _)| routine.oid));
        let after = Arc::new(self.catalog.clone());
        let changed = before.possible_users(rivals.clone()).into_iter().find(|user| {
            let needs = mentioned(before, user);
            needs.iter().any(|oid| rivals.contains(oid)) && needs != mentioned(&after, user)
        });
        // An interrupt looks like a definition that does not bind.
        interrupt::check()?;
        self.refuse_change_of(changed.map(|user| Target::Object(user.oid())), title)
    }

    fn refuse_change_of(&self, user: Option<Target>, title: &str) -> SqlResult<()> {
        user.map_or(Ok(()), |user| {
            let what = format!(
                "a {title} would change the meaning of {}",
                user.describe(&self.env())
            );
            Err(SqlError::new(state::DEPENDENT_OBJECTS_STILL_EXIST, what)
                .hint("Drop that first, and create it again afterwards."))
        })
    }

    fn cast_function(&self, signature: &ast::Signature, from: Oid, to: Oid) -> SqlResult<Support> {
        let is_alike = |a: Oid, b: Oid| {
            let [a, b] = [a, b].map(|ty| self.catalog.base_type(ty.into()).oid);
            a == b || [a, b].iter().all(|ty| matches!(*ty, Oid::TEXT | Oid::VARCHAR))
        };
        let (function, inputs, result) = match self.binder().routine_with(RoutineKind::Function, signature) {
            Ok(found) if found.returns_set => {
                return Err(invalid_cast("cast function must not return a set"));
            }
            Ok(found) if found.aggregate.is_some() => {
                return Err(invalid_cast("cast function must be a normal function"));
            }
            Ok(found) => (Support::Routine(found.oid), found.input_types(), found.result),
            Err(error) => {
                let Some([only]) = signature.parameters.as_deref() else {
                    return Err(error);
                };
                let ty = self.binder().signature_type(&only.ty)?;
                let (function, result) = self.implementation(&signature.name, &[ty])?;
                (function, vec![ty], result)
            }
        };
        Err(invalid_cast(match inputs[..] {
            [] | [_, _, _, _, ..] => "cast function must take one to three arguments",
            [first, ..] if !is_alike(from, first) && !is_polymorphic(first) => {
                "argument of cast function must match or be binary-coercible from source data type"
            }
            [_, second, ..] if second != Oid::INT4 => "second argument of cast function must be type integer",
            [_, _, third] if third != Oid::BOOL => "third argument of cast function must be type boolean",
            _ if !is_alike(result, to) => {
                "return data type of cast function must match or be binary-coercible to target data type"
            }
            _ => return Ok(function),
        }))
    }
}
