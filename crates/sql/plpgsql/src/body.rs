//! Compiled bodies.

use std::sync::Arc;

use meridian_sql_binder::definitions::body_options;
use meridian_sql_binder::{Binder, Found, is_polymorphic};
use meridian_sql_ir::catalog::routine::Language;
use meridian_sql_ir::catalog::{Basis, Catalog, Routine};
use meridian_sql_ir::expr::Env;
use meridian_sql_parser::plpgsql::{self, Program, Returns, Signature, Sql, Types};
use meridian_sql_parser::{Options, Reservation, ast};
use meridian_sql_types::collation::Collation;
use meridian_sql_types::error::state;
use meridian_sql_types::interrupt;
use meridian_sql_types::value::Record;
use meridian_sql_types::variables::{Fields, Shape};
use meridian_sql_types::{Oid, SqlError, SqlResult};
use parking_lot::Mutex;

use super::conversions::shape_of;
use super::direct::Forms;
use super::spi::{Frame, Spi, Statement};

/// The variables that the caller fills, each with its names.
pub(super) type Parameters = Vec<(Vec<String>, Shape)>;

/// A routine that is ready to run.
pub(super) struct Body<S: Spi> {
    pub(super) program: Program,
    /// What the context of an error calls it.
    pub(super) title: String,
    statements: Vec<S::Statement>,
    /// What the types of its variables were looked up in.
    basis: Basis,
    pub(super) forms: Mutex<Option<Arc<Forms>>>,
    /// Records with the fields that were needed last, whose names the next ones can share.
    pub(super) templates: Mutex<Vec<(Fields, Record)>>,
}

/// The last compilation of a routine.
pub struct CachedBody<S: Spi>(Mutex<Option<Arc<Body<S>>>>);

impl<S: Spi> Default for CachedBody<S> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<S: Spi> Body<S> {
    /// The body of a call, with its first generation and environment. `key`: all that the
    /// parameters depend on.
    pub(super) async fn of(
        spi: &S,
        routine: &Arc<Routine>,
        key: &[Oid],
        parameters: impl Fn(&Catalog) -> Parameters,
    ) -> SqlResult<(Arc<Self>, u64, Arc<Env>)> {
        let (mut generation, mut env) = spi.generation()?;
        let mut body = Self::cached(spi, &env, routine, key, &parameters);
        let is_permanent = |body: &Arc<Self>| !body.basis.may_have_temporary_objects(&env.catalog);
        if spi.lags() && !body.as_ref().is_ok_and(is_permanent) {
            spi.catch_up().await?;
            (generation, env) = spi.generation()?;
            body = Self::cached(spi, &env, routine, key, &parameters);
        }
        Ok((body?, generation, env))
    }

    /// The body that the session caches.
    fn cached(
        spi: &S,
        env: &Env,
        routine: &Arc<Routine>,
        key: &[Oid],
        parameters: impl FnOnce(&Catalog) -> Parameters,
    ) -> SqlResult<Arc<Self>> {
        let kept = spi.cached_body(routine, key)?;
        let mut kept = kept.0.lock();
        if let Some(body) = kept.as_ref().filter(|body| body.basis.holds(&env.catalog)) {
            return Ok(body.clone());
        }
        let frame = spi.frame()?;
        let binder = frame.binder("");
        let ((program, title), basis) = Basis::of_call(&env.catalog, || {
            // The path was resolved earlier. These reads let the basis notice a new schema in it.
            for name in env.context.settings.search_path() {
                _ = match name.as_str() {
                    "$user" => env.catalog.schema(&env.context.user),
                    name => env.catalog.schema(name),
                };
            }
            let program = compile(routine, parameters(&env.catalog), &binder);
            (program, title(routine, &binder))
        });
        let mut program = program.map_err(|(error, line)| compilation_error(routine, error, line))?;
        let statements = std::mem::take(&mut program.sql).into_iter();
        let body = Self {
            statements: statements
                .map(|(text, tree)| S::Statement::new(text, tree))
                .collect(),
            title,
            basis,
            program,
            forms: Mutex::default(),
            templates: Mutex::default(),
        };
        if body.program.memory.is_some() {
            // An idle session must not keep that much.
            return Ok(Arc::new(body));
        }
        Ok(kept.insert(Arc::new(body)).clone())
    }

    pub(super) fn statement(&self, sql: Sql) -> SqlResult<&S::Statement> {
        let found = self.statements.get(sql.id);
        found.ok_or_else(|| SqlError::internal("a body lacks one of its statements"))
    }
}

/// The parameters of a function or procedure in a call with these types.
pub(super) fn parameters(routine: &Routine, types: &[Oid], result: Oid, catalog: &Catalog) -> Parameters {
    let mut all = Parameters::new();
    for ((parameter, ty), number) in routine.parameters.iter().zip(types).zip(1..) {
        let mut names = vec![format!("${number}")];
        names.extend((!parameter.name.is_empty()).then(|| parameter.name.clone()));
        all.push((names, shape_of(catalog, (*ty).into())));
    }
    if is_polymorphic(routine.result) && returns(routine) == Returns::Value {
        all.push((vec!["$0".to_owned()], shape_of(catalog, result.into())));
    }
    all
}

/// The variables of a trigger function whose table has such rows.
pub(super) fn trigger_parameters(row: Shape) -> Parameters {
    let texts = Oid::TEXT.array().unwrap_or_default();
    let all: [(&[&str], Shape); 11] = [
        (&["new"], row.clone()),
        (&["old"], row),
        (&["tg_name"], Oid::NAME.into()),
        (&["tg_when"], Oid::TEXT.into()),
        (&["tg_level"], Oid::TEXT.into()),
        (&["tg_op"], Oid::TEXT.into()),
        (&["tg_relid"], Oid::OID.into()),
        (&["tg_relname", "tg_table_name"], Oid::NAME.into()),
        (&["tg_table_schema"], Oid::NAME.into()),
        (&["tg_nargs"], Oid::INT4.into()),
        (&["tg_argv"], texts.into()),
    ];
    let owned = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
    all.map(|(names, shape)| (owned(names), shape)).into()
}

fn returns(routine: &Routine) -> Returns {
    if routine.is_procedure && routine.oid.0 != 0 {
        Returns::Procedure
    } else if routine
        .parameters
        .iter()
        .any(|parameter| parameter.mode.is_output())
    {
        Returns::Outputs
    } else if routine.result == Oid::VOID {
        Returns::Void
    } else {
        Returns::Value
    }
}

fn name(routine: &Routine) -> &str {
    match routine.name.as_str() {
        "" => "inline_code_block",
        name => name,
    }
}

fn title(routine: &Routine, binder: &Binder<'_>) -> String {
    if routine.name.is_empty() {
        return name(routine).to_owned();
    }
    let schema = binder.catalog.object(routine.schema);
    let schema = schema.filter(|_| !binder.search_path.contains(&routine.schema));
    let schema = schema.map(|schema| format!("{}.", ast::Ident::new(schema.name())));
    let types: Vec<String> = routine.inputs().map(|input| binder.type_name(input.ty)).collect();
    let name = ast::Ident::new(&routine.name);
    format!("{}{name}({})", schema.unwrap_or_default(), types.join(","))
}

pub(super) fn compile(
    routine: &Routine,
    parameters: Parameters,
    binder: &Binder<'_>,
) -> Result<Program, (SqlError, u32)> {
    let signature = Signature {
        name: name(routine),
        parameters,
        returns: returns(routine),
        is_set: routine.returns_set,
    };
    let options = Options {
        standard_conforming_strings: binder.context.settings.is_on("standard_conforming_strings"),
        ..body_options(binder.context)
    };
    let compile = || {
        // Only DO can be that long: every node must be able to compile a stored routine.
        let reserved = match routine.name.as_str() {
            "" => Reservation::if_needed(&routine.body, options, &binder.context.memory)?,
            _ => None,
        };
        Ok(plpgsql::compile(
            &routine.body,
            signature,
            &Declared(binder),
            options,
            reserved,
        ))
    };
    interrupt::catch(compile).map_err(|error| (error, 1))?
}

fn compilation_error(routine: &Routine, error: SqlError, line: u32) -> SqlError {
    let name = name(routine);
    let context = format!("compilation of PL/pgSQL function \"{name}\" near line {line}");
    error.in_query(&routine.body).within(&context)
}

/// Compiles the body of a new routine, to find errors early. Their positions are in the binder's
/// text, if the body stands there as it is. Returns the warnings.
pub fn check(routine: &Routine, binder: &Binder<'_>) -> SqlResult<Vec<SqlError>> {
    let parameters = match routine.result {
        Oid::TRIGGER if routine.inputs().next().is_some() => {
            let what = "trigger functions cannot have declared arguments";
            return Err(SqlError::new(state::INVALID_FUNCTION_DEFINITION, what)
                .hint("Read the arguments of the trigger from TG_NARGS and TG_ARGV."));
        }
        Oid::TRIGGER => trigger_parameters(Oid::RECORD.into()),
        result => {
            // Any type will do for those that only a call decides.
            let example = |ty: Oid| if is_polymorphic(ty) { Oid::INT4 } else { ty };
            let types: Vec<Oid> = routine.parameters.iter().map(|found| example(found.ty)).collect();
            parameters(routine, &types, example(result), binder.catalog)
        }
    };
    let (mut error, line) = match compile(routine, parameters, binder) {
        Ok(_) if routine.name.is_empty() => return Ok(Vec::new()),
        Ok(program) => {
            let findings = program.shadowing.iter().map(|name| {
                let what = format!("variable \"{name}\" shadows a previously defined variable");
                let finding = SqlError::new(state::DUPLICATE_ALIAS, what);
                super::extra_checks::judged(binder.context, "shadowed_variables", finding)
            });
            return findings.filter_map(Result::transpose).collect();
        }
        Err(failure) => failure,
    };
    let mut places = binder.text.match_indices(&routine.body);
    let start = places.next().filter(|_| places.next().is_none());
    let start = start.and_then(|(offset, _)| ast::Location(offset as u32).position(binder.text));
    match (error.position, start) {
        (Some(position), Some(start)) => error.position = Some(position + start - 1),
        _ => error = compilation_error(routine, error, line),
    }
    Err(error)
}

/// The procedure that DO runs.
pub fn anonymous(block: &ast::Do, binder: &Binder<'_>) -> SqlResult<Routine> {
    let ast::Do { language, body } = block;
    match language.as_deref() {
        None | Some("plpgsql") => {}
        Some(name @ ("sql" | "c" | "internal")) => {
            let what = format!("language \"{name}\" does not support inline code execution");
            return Err(SqlError::no_feature(what));
        }
        Some(name) => {
            let what = format!("language \"{name}\" does not exist");
            return Err(SqlError::new(state::UNDEFINED_OBJECT, what));
        }
    }
    binder.require_language(Language::PlPgSql)?;
    let routine = Routine::new(Language::PlPgSql, body.clone(), binder.context.user.clone());
    check(&routine, binder).map(|_| routine)
}

/// Looks up the types of declarations. Positions in the binder's text are not those of the body.
struct Declared<'a>(&'a Binder<'a>);

impl Types for Declared<'_> {
    fn named(&self, name: &ast::TypeName) -> SqlResult<Shape> {
        let ty = self.0.data_type(name).map_err(SqlError::without_position)?;
        let is_pseudo = ty.oid.built_in().is_some_and(|found| {
            use meridian_sql_types::types::Category::{Pseudo, Unknown};
            matches!(found.category, Pseudo | Unknown) && ty.oid != Oid::RECORD
        });
        if is_pseudo {
            let what = format!(
                "a variable cannot have the pseudo-type {}",
                self.0.type_name(ty.oid)
            );
            return Err(SqlError::no_feature(what));
        }
        Ok(shape_of(self.0.catalog, ty))
    }

    fn row_of(&self, relation: &ast::QualifiedName) -> SqlResult<Shape> {
        match self.0.find_relation(relation.schema.as_deref(), &relation.name)? {
            Some(Found::System(system)) => {
                let columns = system.columns.iter();
                Ok(Shape::record(
                    columns
                        .map(|(name, ty)| ((*name).to_owned(), (*ty).into()))
                        .collect(),
                ))
            }
            // This finds composite types too.
            _ => {
                let found = self.named(&ast::TypeName::new(relation.clone())).ok();
                found
                    .filter(Shape::is_row)
                    .ok_or_else(|| SqlError::undefined_table(relation.dotted()))
            }
        }
    }

    fn column_of(&self, relation: &ast::QualifiedName, column: &str) -> SqlResult<Shape> {
        let fields = self.row_of(relation)?.fields.unwrap_or_default();
        let found = fields.iter().enumerate().find(|(_, (name, _))| name == column);
        let (position, (_, ty)) = found.ok_or_else(|| {
            let what = format!(
                "column \"{column}\" of relation \"{}\" does not exist",
                relation.name
            );
            SqlError::new(state::UNDEFINED_COLUMN, what)
        })?;
        Ok(Shape {
            collation: fields.collation(position).or(Some(Collation::DEFAULT)),
            ..shape_of(self.0.catalog, *ty)
        })
    }

    fn collation(&self, name: &ast::QualifiedName, ty: Oid) -> SqlResult<Collation> {
        self.0.collation_for(name, ty).map_err(SqlError::without_position)
    }
}
