//! Statements about the session: transactions, settings, cursors and prepared statements.

use std::sync::{Arc, PoisonError};

use sqlparser::ast::{self, Statement as Tree};

use super::client::EngineSession;
use super::explain::Options;
use super::portal::OpenPortal;
use super::set::show_name;
use super::statement::Kind;
use super::transaction::Checksum;
use meridian_sql_binder::{ident, object_name};
use meridian_sql_types::error::state;
use meridian_sql_executor::produce;
use meridian_sql_ir::privileges::refusal;
use crate::session::{Execution, Notice, Prepared, ResultColumn, Session, Statement};
use crate::syntax::Extension;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

/// Whether a utility statement returns rows: `None` if the statement is none.
type UtilityColumns = Option<Option<Vec<ResultColumn>>>;

/// Extensions whose functions exist here, at least those that are used most.
const EXTENSIONS: [&str; 3] = ["plpgsql", "pgcrypto", "uuid-ossp"];
/// Extensions that programs and dumps ask for in advance, also if they use nothing of them. What
/// does use them fails by the name of the type or function.
const EMPTY_EXTENSIONS: [&str; 8] = [
    "btree_gin",
    "btree_gist",
    "citext",
    "fuzzystrmatch",
    "hstore",
    "pg_stat_statements",
    "pg_trgm",
    "unaccent",
];

pub(super) fn text_column(name: &str) -> ResultColumn {
    ResultColumn {
        name: name.to_owned(),
        ty: Oid::TEXT.into(),
        source: (Oid(0), 0),
    }
}

impl EngineSession {
    /// The columns of a statement about the session.
    pub(super) fn utility_columns(&mut self, tree: &Tree) -> SqlResult<UtilityColumns> {
        Ok(Some(match tree {
            Tree::Query(_) | Tree::Insert(_) | Tree::Update(_) | Tree::Delete(_) => return Ok(None),
            Tree::ShowVariable { variable } => match show_name(variable).as_str() {
                "all" => Some(["name", "setting", "description"].map(text_column).to_vec()),
                name => Some(vec![text_column(name)]),
            },
            Tree::Explain { analyze, options, .. } => Some(vec![ResultColumn {
                ty: Options::new(*analyze, options.as_deref())?.result().into(),
                ..text_column("QUERY PLAN")
            }]),
            Tree::CreateIndex(create) if create.r#async => Some(vec![text_column("job_id")]),
            Tree::Execute { name: Some(name), .. } => {
                self.prepared_named(&object_name(name).1)?.columns.clone()
            }
            _ => None,
        }))
    }

    /// Runs a statement about the session. `None`: it is another one.
    pub(super) async fn utility(
        &mut self,
        tree: &Tree,
        text: &str,
        params: &[Datum],
    ) -> SqlResult<Option<Execution>> {
        let done = |tag: &str| Ok(Some(Execution::Done(tag.to_owned())));
        if let Some(tag) = self.control(tree).await? {
            return done(tag);
        }
        match tree {
            Tree::Set(set) => {
                self.set(set)?;
                done("SET")
            }
            Tree::Reset(reset) => {
                self.reset(&reset.reset)?;
                done("RESET")
            }
            Tree::ShowVariable { variable } => self.show(variable).await.map(Some),
            Tree::Discard { object_type } => {
                self.discard(object_type).await?;
                done(&tree.to_string().to_uppercase())
            }
            Tree::Prepare {
                name,
                data_types,
                statement,
            } => {
                let name = ident(name);
                if self.prepared.contains_key(&name) {
                    let what = format!("prepared statement \"{name}\" already exists");
                    return Err(SqlError::new(state::DUPLICATE_PREPARED_STATEMENT, what));
                }
                let types = {
                    let catalog = self.transaction().await?.catalog.clone();
                    let path = self.search_path(&catalog);
                    let binder = meridian_sql_binder::Binder::new(&catalog, &self.context, &path, text, Vec::new());
                    data_types
                        .iter()
                        .map(|ty| binder.data_type(ty).map(|ty| ty.oid))
                        .collect::<SqlResult<Vec<_>>>()?
                };
                let statement = self.engine.retain(text, statement)?;
                let prepared = Box::pin(self.prepare(&statement, &types)).await?;
                self.prepared.insert(name, prepared);
                done("PREPARE")
            }
            Tree::Execute {
                name: Some(name),
                parameters,
                ..
            } => {
                let name = object_name(name).1;
                let prepared = self.prepared_named(&name)?;
                if parameters.len() != prepared.parameters.len() {
                    let what = format!("wrong number of parameters for prepared statement \"{name}\"");
                    let detail = format!(
                        "Expected {} parameters but got {}.",
                        prepared.parameters.len(),
                        parameters.len()
                    );
                    return Err(SqlError::new(state::SYNTAX_ERROR, what).detail(detail));
                }
                let values = self
                    .values(parameters, &prepared.parameters, text, params)
                    .await?;
                Box::pin(self.run_statement(prepared, values)).await.map(Some)
            }
            Tree::Deallocate { name, .. } => {
                let name = ident(name);
                if name == "all" {
                    self.prepared.clear();
                    return done("DEALLOCATE ALL");
                }
                self.prepared.remove(&name).ok_or_else(|| no_statement(&name))?;
                done("DEALLOCATE")
            }
            Tree::Declare { stmts, .. } => {
                let [declare] = stmts.as_slice() else {
                    return Err(SqlError::unsupported("several cursors at once"));
                };
                self.declare(declare, text, params).await?;
                done("DECLARE CURSOR")
            }
            Tree::Close { cursor } => {
                self.close_cursor(cursor)?;
                match cursor {
                    ast::CloseCursor::All => done("CLOSE CURSOR ALL"),
                    ast::CloseCursor::Specific { .. } => done("CLOSE CURSOR"),
                }
            }
            Tree::Explain {
                statement,
                analyze,
                options,
                ..
            } => {
                let options = Options::new(*analyze, options.as_deref())?;
                let types: Vec<Oid> = params.iter().map(|_| Oid::UNKNOWN).collect();
                let rows = self.explain(statement, text, params, &types, options).await?;
                Ok(Some(self.rows(rows, "EXPLAIN")))
            }
            // Nothing is listened to.
            Tree::UNLISTEN { .. } => done("UNLISTEN"),
            Tree::Analyze(_) => done("ANALYZE"),
            Tree::Vacuum(_) => done("VACUUM"),
            Tree::CreateExtension(create) => {
                let name = ident(&create.name);
                if EMPTY_EXTENSIONS.contains(&name.as_str()) {
                    let error =
                        SqlError::new(state::WARNING, format!("the extension {name} is not supported"));
                    self.notices.push(Notice {
                        severity: "WARNING",
                        error: error.detail("Its types, functions and operators do not exist."),
                    });
                } else if !EXTENSIONS.contains(&name.as_str()) {
                    return Err(SqlError::unsupported(format!("the extension {name}")));
                }
                done("CREATE EXTENSION")
            }
            Tree::DropExtension(dropped) => {
                let is_known = |name: &String| {
                    EXTENSIONS.contains(&name.as_str()) || EMPTY_EXTENSIONS.contains(&name.as_str())
                };
                let unknown = dropped.names.iter().map(ident).find(|name| !is_known(name));
                match unknown.filter(|_| !dropped.if_exists) {
                    Some(name) => {
                        let what = format!("extension \"{name}\" does not exist");
                        Err(SqlError::new(state::UNDEFINED_OBJECT, what))
                    }
                    None => done("DROP EXTENSION"),
                }
            }
            Tree::Call(call) if call.name.to_string() == "sys.wait_for_job" => {
                self.wait_for_job(&call.args).await?;
                done("CALL")
            }
            Tree::CreateRole(_)
            | Tree::AlterRole { .. }
            | Tree::CreateUser(_)
            | Tree::GrantRole(_)
            | Tree::RevokeRole(_)
            | Tree::Drop {
                object_type: ast::ObjectType::Role | ast::ObjectType::User,
                ..
            } => Err(SqlError::unsupported("changing users and roles")
                .hint("They belong to the whole cluster: use kv-cli user and kv-cli role.")),
            _ => Ok(None),
        }
    }

    /// Runs a statement that sqlparser does not know, if it is about the session.
    pub(super) async fn utility_extension(
        &mut self,
        extension: &Extension,
        statement: &Statement,
    ) -> SqlResult<Option<Execution>> {
        self.check_limits_of(extension)?;
        match extension {
            Extension::Fetch {
                cursor,
                direction,
                is_move,
            } => self
                .fetch_cursor(&ident(cursor), *direction, *is_move)
                .await
                .map(Some),
            Extension::SetConstraints { names, is_deferred } => {
                self.wants_block("SET CONSTRAINTS");
                self.set_constraints(names, *is_deferred).await?;
                Ok(Some(Execution::Done("SET CONSTRAINTS".to_owned())))
            }
            Extension::CreateDatabase(name, options) => {
                self.create_database(&ident(name), options, statement).await?;
                Ok(Some(Execution::Done("CREATE DATABASE".to_owned())))
            }
            Extension::DropDatabase { name, if_exists } => {
                self.drop_database(&ident(name), *if_exists, statement).await?;
                Ok(Some(Execution::Done("DROP DATABASE".to_owned())))
            }
            Extension::Checkpoint if self.context.roles.is_superuser(&self.context.user) => {
                Ok(Some(Execution::Done("CHECKPOINT".to_owned())))
            }
            Extension::Checkpoint => Err(refusal(
                &self.context,
                "must be superuser to do CHECKPOINT".to_owned(),
            )),
            Extension::Nothing(tag) => Ok(Some(Execution::Done((*tag).to_owned()))),
            Extension::Missing(missing) => {
                let (tag, error) = missing.run()?;
                self.notices.push(Notice {
                    severity: "NOTICE",
                    error,
                });
                Ok(Some(Execution::Done(tag)))
            }
            _ => Ok(None),
        }
    }

    /// Changes when foreign keys are checked. With IMMEDIATE, what waits is checked now.
    async fn set_constraints(&mut self, names: &[ast::ObjectName], is_deferred: bool) -> SqlResult<()> {
        let (context, sequences, engine) =
            (self.context.clone(), self.sequences.clone(), self.engine.clone());
        if names.is_empty() {
            self.constraints = Some(is_deferred);
        }
        let open = self.transaction().await?;
        let mut keys = Vec::new();
        for name in names {
            let name = object_name(name).1;
            let mut all = open.catalog.tables().flat_map(|table| &table.foreign_keys);
            let key = all.find(|key| key.name == name).ok_or_else(|| {
                SqlError::new(
                    state::UNDEFINED_OBJECT,
                    format!("constraint \"{name}\" does not exist"),
                )
            })?;
            if !key.is_deferrable {
                let what = format!("constraint \"{name}\" is not deferrable");
                return Err(SqlError::new(state::WRONG_OBJECT_TYPE, what));
            }
            if is_deferred && !key.is_deferred {
                return Err(SqlError::unsupported("SET CONSTRAINTS name DEFERRED")
                    .hint("Use SET CONSTRAINTS ALL DEFERRED, or declare it INITIALLY DEFERRED."));
            }
            keys.push(key.oid);
        }
        if names.is_empty() {
            *open.constraints.lock().unwrap_or_else(PoisonError::into_inner) = Some(is_deferred);
        }
        if is_deferred {
            return Ok(());
        }
        // Not replayed: the checks ran at this moment.
        open.is_replayable &= open.steps.is_empty();
        engine.check_deferred(open, &keys, &context, &sequences).await
    }

    /// A result that is computed already.
    pub(super) fn rows(&mut self, rows: Vec<Vec<Datum>>, tag: &'static str) -> Execution {
        let rows = produce(move |mut out| async move {
            out.send_all(rows).await;
            Ok(())
        });
        Execution::Rows(self.add_portal(OpenPortal {
            rows,
            kind: Kind::Other(tag),
            run: None,
            ready: Vec::new(),
            checksum: Checksum::default(),
            step: None,
            has_ended: false,
            failure: None,
            held: None,
        }))
    }

    /// The token with which the outcome of the transaction can be found later.
    pub(super) async fn commit_token(&mut self) -> SqlResult<String> {
        self.needs_block("SHOW meridian.commit_token")?;
        let open = self.transaction().await?;
        // Run again, it would be another transaction, and the client would be told that this one is
        // not committed.
        open.is_replayable = false;
        open.txn
            .token()
            .ok_or_else(|| SqlError::unsupported("the commit token of this store"))
    }

    pub(super) fn warn(&mut self, code: &'static str, what: &str) {
        self.notices.push(Notice {
            severity: "WARNING",
            error: SqlError::new(code, what),
        });
    }

    pub(super) fn prepared_named(&self, name: &str) -> SqlResult<Arc<Prepared>> {
        let lent = self.lent.as_ref().filter(|(known, _)| known == name);
        let found = self.prepared.get(name).or(lent.map(|(_, prepared)| prepared));
        found.cloned().ok_or_else(|| no_statement(name))
    }

    /// The values of the parameters of EXECUTE.
    pub(super) async fn values(
        &mut self,
        exprs: &[ast::Expr],
        types: &[Oid],
        text: &str,
        params: &[Datum],
    ) -> SqlResult<Vec<Datum>> {
        let catalog = self.transaction().await?.catalog.clone();
        let path = self.search_path(&catalog);
        let mut binder = meridian_sql_binder::Binder::new(&catalog, &self.context, &path, text, Vec::new());
        let env = meridian_sql_ir::expr::Env {
            context: self.context.clone(),
            catalog: catalog.clone(),
            params: params.to_vec().into(),
            outer: Vec::new(),
        };
        let mut values = Vec::new();
        for (expr, ty) in exprs.iter().zip(types) {
            let bound = binder.table_expression(expr, &meridian_sql_binder::Scope::default(), "EXECUTE")?;
            let bound = binder.coerce(bound, (*ty).into(), meridian_sql_types::types::cast::CastContext::Assignment)?;
            values.push(bound.eval(&[], &env)?);
        }
        Ok(values)
    }
}

fn no_statement(name: &str) -> SqlError {
    SqlError::new(
        state::INVALID_SQL_STATEMENT_NAME,
        format!("prepared statement \"{name}\" does not exist"),
    )
}
