//! CREATE, ALTER, DROP and COMMENT for functions and procedures.

mod aggregate;
mod operators_and_casts;
mod options;
mod signature;

use std::sync::Arc;

use meridian_sql_binder::{Inputs, is_polymorphic};
use meridian_sql_ir::catalog::routine::{Language, StandardBody};
use meridian_sql_ir::catalog::{Object, Routine};
use meridian_sql_ir::features::Feature;
use meridian_sql_parser::ast::{self, RoutineKind, RoutineStatement};
use meridian_sql_pg_catalog::routines::signature_text;
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use self::options::language_and_body;
use super::Ddl;
use super::drop::Target;

fn invalid(what: impl Into<String>) -> SqlError {
    SqlError::new(state::INVALID_FUNCTION_DEFINITION, what)
}

fn is_aggregate(routine: &Routine) -> SqlError {
    SqlError::wrong_object(format!("\"{}\" is an aggregate function", routine.name))
}

impl Ddl<'_> {
    pub(super) async fn routine(&mut self, statement: &RoutineStatement) -> SqlResult<()> {
        match statement {
            RoutineStatement::Create(create) => self.create_routine(create).await?,
            RoutineStatement::CreateAggregate(create) => self.create_aggregate(create).await?,
            RoutineStatement::Notation(statement) => self.notation(statement).await?,
            RoutineStatement::Alter {
                kind,
                signature,
                options,
            } => {
                let mut routine = Arc::unwrap_or_clone(self.owned_routine(*kind, signature)?);
                if routine.aggregate.is_some() {
                    return Err(is_aggregate(&routine));
                }
                self.apply_options(&mut routine, options)?;
                self.put(Object::Routine(Arc::new(routine)));
            }
            RoutineStatement::Relocate {
                kind,
                signature,
                action,
            } => {
                let object = Object::Routine(self.owned_routine(*kind, signature)?);
                self.relocate(&object, action)?;
            }
            RoutineStatement::Drop {
                kind,
                signatures,
                if_exists,
                cascade,
            } => {
                let mut targets = Vec::new();
                for signature in signatures {
                    match self.routine_of_kind(*kind, signature) {
                        Ok(routine) if routine.aggregate.is_some() && *kind == RoutineKind::Function => {
                            return Err(is_aggregate(&routine)
                                .hint("Use DROP AGGREGATE to drop aggregate functions."));
                        }
                        Ok(routine) => {
                            self.require_drop(routine.oid)?;
                            targets.push(Target::Object(routine.oid));
                        }
                        Err(error) => self.skip_missing(error, *if_exists)?,
                    }
                }
                self.drop_all(&targets, *cascade).await?;
            }
            RoutineStatement::Comment {
                kind,
                signature,
                text,
            } => {
                let oid = self.owned_routine(*kind, signature)?.oid;
                self.change(oid, |object| {
                    object.set_comment(text.clone().filter(|text| !text.is_empty()))
                });
            }
        }
        Ok(())
    }

    fn owned_routine(&self, kind: RoutineKind, signature: &ast::Signature) -> SqlResult<Arc<Routine>> {
        let routine = self.routine_of_kind(kind, signature)?;
        self.require_owner(routine.oid).map(|()| routine)
    }

    fn routine_of_kind(&self, kind: RoutineKind, signature: &ast::Signature) -> SqlResult<Arc<Routine>> {
        let routine = self.binder().routine_with(kind, signature)?;
        if kind == RoutineKind::Aggregate && routine.aggregate.is_none() {
            let what = format!(
                "function {} is not an aggregate",
                signature_text(&self.env(), &routine).replace(',', ", ")
            );
            return Err(SqlError::wrong_object(what));
        }
        Ok(routine)
    }

    /// Refuses a name under which a schema has another routine with the same inputs.
    pub(super) fn check_routine_name(&self, routine: &Routine, schema: Oid, name: &str) -> SqlResult<()> {
        let inputs = routine.input_types();
        if routine.notation.is_some() {
            let what = format!("operator {name} already exists");
            let taken = self.catalog.operator_in(schema, name, &inputs);
            return taken.map_or(Ok(()), |_| Err(SqlError::new(state::DUPLICATE_FUNCTION, what)));
        }
        if self.catalog.routine_in(schema, name, &inputs).is_none() {
            return Ok(());
        }
        let types: Vec<String> = inputs.iter().map(|ty| self.binder().type_name(*ty)).collect();
        let (types, schema) = (types.join(", "), self.catalog.schema_name(schema));
        let what = format!("function {name}({types}) already exists in schema \"{schema}\"");
        Err(SqlError::new(state::DUPLICATE_FUNCTION, what))
    }

    async fn create_routine(&mut self, create: &ast::CreateRoutine) -> SqlResult<()> {
        let ast::CreateRoutine {
            name,
            or_replace,
            is_procedure,
            parameters,
            returns,
            options,
            standard_body,
        } = create;
        let schema = self.schema_of_new(name, false).await?;
        let (language, body) = language_and_body(options, standard_body.is_some())?;
        self.binder().require_language(language)?;
        let mut routine = Routine {
            schema,
            name: name.name.clone(),
            is_procedure: *is_procedure,
            ..Routine::new(language, body, self.context.user.clone())
        };
        self.run.require_feature(
            Feature::Routines,
            &format!("CREATE {}", routine.kind().to_uppercase()),
        )?;
        self.set_signature(&mut routine, parameters, returns.as_ref())?;
        self.apply_options(&mut routine, options)?;
        if let Some(body) = standard_body {
            routine.standard_body = Some(
                self.stored_body(&routine, body)
                    .map_err(SqlError::without_position)?,
            );
        }
        // The body may call the routine itself.
        let routine = self.put_routine(routine, *or_replace).await?;
        if !self.context.settings.is_on("check_function_bodies") {
            return Ok(());
        }
        match language {
            Language::Sql => self
                .frame
                .check_sql_body(&routine, &self.catalog)
                .map_err(SqlError::without_position),
            Language::PlPgSql => {
                let warnings = meridian_sql_plpgsql::check(&routine, &self.binder())?;
                warnings.into_iter().for_each(|warning| self.warn(warning));
                Ok(())
            }
        }
    }

    /// Adds a routine, or replaces the one with its signature.
    async fn put_routine(&mut self, mut routine: Routine, or_replace: bool) -> SqlResult<Arc<Routine>> {
        match self
            .catalog
            .routine_in(routine.schema, &routine.name, &routine.input_types())
        {
            Some(_) if !or_replace => {
                let what = format!(
                    "function \"{}\" already exists with same argument types",
                    routine.name
                );
                return Err(SqlError::new(state::DUPLICATE_FUNCTION, what));
            }
            Some(old) => {
                self.require_owner(old.oid)?;
                self.check_replacement(old, &routine)?;
                (routine.oid, routine.owner) = (old.oid, old.owner.clone());
                (routine.acl, routine.comment) = (old.acl.clone(), old.comment.clone());
            }
            None => {
                routine.oid = self.oid().await?;
                if self.catalog.is_temporary_schema(routine.schema) {
                    self.temporary.push((routine.oid, false));
                }
            }
        }
        let routine = Arc::new(routine);
        self.put(Object::Routine(routine.clone()));
        Ok(routine)
    }

    fn stored_body(&self, routine: &Routine, body: &ast::StandardBody) -> SqlResult<StandardBody> {
        let ast::StandardBody {
            is_atomic,
            statements,
        } = body;
        if routine.inputs().any(|input| is_polymorphic(input.ty)) {
            return Err(invalid(
                "SQL function with unquoted function body cannot have polymorphic arguments",
            ));
        }
        let (inputs, mut stored) = (Inputs::declared(routine), Vec::new());
        for (text, is_return) in statements {
            let text = if *is_return {
                format!("SELECT {text}")
            } else {
                text.clone()
            };
            let mut binder = self.definer();
            binder.text = "";
            let (definition, _) = binder.define_body(routine, &inputs, &text, *is_return)?;
            stored.push((definition.stored(), *is_return));
        }
        Ok(StandardBody {
            is_atomic: *is_atomic,
            statements: stored,
        })
    }
}
