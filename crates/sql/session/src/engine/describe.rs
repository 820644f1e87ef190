//! The parameters and columns of a statement.

use std::sync::Arc;

use meridian_sql_binder::{Checks, Clause};
use meridian_sql_ir::catalog::Catalog;
use meridian_sql_ir::expr::{Env, Fields};
use meridian_sql_ir::plan::QueryColumn;
use meridian_sql_parser::ast::{self, Statement as Tree};
use meridian_sql_types::session::{Prepared, ResultColumn, Statement};
use meridian_sql_types::{Context, Oid, SqlError, SqlResult, Type, settings};

use super::client::EngineSession;
use super::cursor::Cursors;
use super::explain;
use super::frame::bind_argument;
use super::plans::{Plannable, trial};
use super::removers::note_relations;
use super::transaction::no_transaction;
use crate::syntax;

impl EngineSession {
    /// Describes a statement for the protocol.
    pub(super) async fn describe(
        &mut self,
        statement: &Arc<Statement>,
        given: &[Oid],
    ) -> SqlResult<Arc<Prepared>> {
        let mut prepared = self.infer_types(statement, given).await?;
        settle_types(&mut prepared);
        Ok(Arc::new(prepared))
    }

    /// `given`: the types of the parameters; 0 for those to infer.
    pub(super) async fn infer_types(
        &mut self,
        statement: &Arc<Statement>,
        given: &[Oid],
    ) -> SqlResult<Prepared> {
        let (mut new_objects, mut attempt) = (self.new_objects(), 0);
        loop {
            let mut uses = Vec::new();
            match self.bind_types(statement, given, &mut uses).await {
                Err(error) if Box::pin(self.finds_new_objects(&mut new_objects, &error)).await? => {}
                Err(error) if Box::pin(self.describes_again(statement, &uses, &error, attempt)).await? => {
                    self.context.objects.take_notices();
                    attempt += 1;
                }
                result => return result,
            }
        }
    }

    /// [`Self::finds_new_definitions`] for a description that has failed with these relations.
    async fn describes_again(
        &mut self,
        statement: &Statement,
        uses: &[Oid],
        error: &SqlError,
        attempt: usize,
    ) -> SqlResult<bool> {
        let body = syntax::tree(statement).and_then(analyzed_part);
        let Some((open, body)) = self.open.as_ref().zip(body).filter(|_| !uses.is_empty()) else {
            return Ok(false);
        };
        let env = Env::new(self.context.clone(), open.catalog.clone());
        let mut run = self.engine.own_run(open);
        run.attempt = attempt;
        note_relations(&run, &env, body, uses);
        self.finds_new_definitions(&run, &env, error).await
    }

    async fn bind_types(
        &mut self,
        statement: &Arc<Statement>,
        given: &[Oid],
        uses: &mut Vec<Oid>,
    ) -> SqlResult<Prepared> {
        self.check_not_failed(statement)?;
        let mut prepared = with_given_types(statement, given);
        let Some(tree) = syntax::tree(statement) else {
            return Ok(prepared);
        };
        prepared.columns = utility_columns(tree, &self.context, &self.cursors)?;
        let body = analyzed_part(tree);
        // Other statements are bound only for their parameters: that begins a transaction, and
        // EXPLAIN ANALYZE can trace only one that it begins itself.
        let may_have_parameters =
            || (body.is_some() || matches!(tree, Tree::Call(_))) && syntax::source(statement).contains('$');
        if Plannable::of(tree).is_none() && !may_have_parameters() {
            return Ok(prepared);
        }
        self.follow_roles().await?;
        self.block.has_snapshot = true;
        self.before_statement(statement).await?;
        let open = self.lagging_transaction().await?;
        let catalog = open.lags().then(|| open.catalog.clone());
        if catalog.is_some_and(|catalog| !trial::statement(&prepared, &self.context, &catalog)) {
            self.catch_up().await?;
        }
        let open = self.open.as_ref().ok_or_else(no_transaction)?;
        let search_path = self.search_path(&open.catalog);
        let prepared = infer(prepared, tree, &open.catalog, &self.context, &search_path, uses)?;
        open.note_prepared(uses);
        Ok(prepared)
    }
}

/// A statement of which only the client's types are known.
pub(super) fn with_given_types(statement: &Arc<Statement>, given: &[Oid]) -> Prepared {
    let types = given
        .iter()
        .map(|oid| if oid.0 == 0 { Oid::UNKNOWN } else { *oid });
    Prepared {
        statement: statement.clone(),
        parameters: types.collect(),
        columns: None,
    }
}

/// In the protocol, a parameter whose type nothing determines is a text.
fn settle_types(prepared: &mut Prepared) {
    for ty in prepared.parameters.iter_mut().filter(|ty| **ty == Oid::UNKNOWN) {
        *ty = Oid::TEXT;
    }
}

pub(super) fn utility_columns(
    tree: &Tree,
    context: &Context,
    cursors: &Cursors,
) -> SqlResult<Option<Vec<ResultColumn>>> {
    Ok(match tree {
        Tree::Show(None) => Some(["name", "setting", "description"].map(text_column).to_vec()),
        Tree::Show(Some(name)) => {
            let setting = settings::find(&name.to_ascii_lowercase());
            Some(vec![text_column(setting.map_or(name, |setting| setting.name))])
        }
        Tree::Explain(explain) => Some(vec![computed_column(
            "QUERY PLAN",
            explain::result_type(explain)?.into(),
        )]),
        Tree::Execute(execute) => context.objects.statement(&execute.name.value)?.columns.clone(),
        Tree::Fetch {
            cursor,
            is_move: false,
            ..
        } => Some(cursors.get(&cursor.value)?.query.columns.clone()),
        Tree::Ddl(ddl) => match &**ddl {
            ast::Ddl::CreateIndex(ast::CreateIndex { is_async: true, .. })
            | ast::Ddl::AlterTable(ast::AlterTable { is_async: true, .. }) => {
                Some(vec![text_column("job_id")])
            }
            _ => None,
        },
        _ => None,
    })
}

/// Describes a statement without a snapshot. It is bound only if it may have parameters.
pub(super) fn describe_in(
    statement: &Arc<Statement>,
    given: &[Oid],
    env: &Env,
    search_path: &[Oid],
) -> SqlResult<Prepared> {
    let mut prepared = with_given_types(statement, given);
    // A later use of a parameter can decide the type of an earlier one.
    if let Some(tree) = syntax::tree(statement).filter(|_| syntax::source(statement).contains('$')) {
        prepared = infer(
            prepared,
            tree,
            &env.catalog,
            &env.context,
            search_path,
            &mut Vec::new(),
        )?;
    }
    settle_types(&mut prepared);
    Ok(prepared)
}

/// Binds a statement for the types of its parameters, and its columns. `uses` gets the relations
/// that it has reached, even if it fails.
pub(super) fn infer(
    mut prepared: Prepared,
    tree: &Tree,
    catalog: &Catalog,
    context: &Arc<Context>,
    search_path: &[Oid],
    uses: &mut Vec<Oid>,
) -> SqlResult<Prepared> {
    // Each execution checks the privileges that it needs.
    let mut binder = meridian_sql_pg_catalog::binder(
        catalog,
        context,
        search_path,
        &prepared.statement.text,
        prepared.parameters,
    )
    .checking(Checks::Names);
    if let Some(body) = analyzed_part(tree) {
        let bound = body.bind(&mut binder);
        *uses = std::mem::take(&mut binder.uses);
        let mut columns = bound?.columns;
        binder.show_columns(&mut columns);
        if matches!(tree, Tree::Dml(ast::Dml::Query(_)))
            || matches!(tree, Tree::Dml(_) | Tree::Call(_)) && !columns.is_empty()
        {
            prepared.columns = Some(result_columns(columns));
        }
    } else if let Tree::Call(call) = tree {
        bind_argument(
            &mut binder,
            super::utility::job_argument(call)?,
            Oid::TEXT,
            Clause::Standalone("CALL arguments"),
        )?;
    }
    prepared.parameters = std::mem::take(&mut binder.params);
    drop(binder);
    Ok(prepared)
}

/// The part of a statement in which parameters may occur.
pub(super) fn analyzed_part(tree: &Tree) -> Option<Plannable<'_>> {
    match tree {
        Tree::Explain(explain) => analyzed_part(&explain.statement),
        Tree::Ddl(ddl) => match &**ddl {
            ast::Ddl::CreateTableAs(ast::CreateTableAs {
                source: ast::TableSource::Query(query),
                ..
            }) => Some(Plannable::Query(query)),
            _ => None,
        },
        _ => Plannable::of(tree),
    }
}

fn text_column(name: &str) -> ResultColumn {
    computed_column(name, Oid::TEXT.into())
}

/// A column that comes from no table.
pub(super) fn computed_column(name: &str, ty: Type) -> ResultColumn {
    ResultColumn {
        name: name.to_owned(),
        ty,
        source: (Oid(0), 0),
    }
}

pub(super) fn result_columns(columns: Vec<QueryColumn>) -> Vec<ResultColumn> {
    let column = |column: QueryColumn| ResultColumn {
        name: column.name,
        ty: column.ty,
        source: column.source,
    };
    columns.into_iter().map(column).collect()
}

/// The columns of a query as a routine sees them.
pub(super) fn fields_of(columns: &[QueryColumn]) -> Fields {
    Fields::from_iter(columns.iter().map(|column| (column.name.clone(), column.ty)))
        .with_collations(columns.iter().map(|column| column.collation))
}
