//! The parameters and columns of a statement.

use std::sync::Arc;

use sqlparser::ast;

use super::client::EngineSession;
use super::plans::bind;
use super::statement::{Kind, ends_transaction};
use super::transaction::failed;
use super::utility::text_column;
use meridian_sql_binder::{Binder, Checks, ident};
use meridian_sql_ir::plan::QueryColumn;
use crate::session::{Prepared, ResultColumn, Statement, TransactionStatus};
use crate::syntax::Extension;
use meridian_sql_types::{Oid, SqlResult};

impl EngineSession {
    pub(super) async fn describe(
        &mut self,
        statement: &Arc<Statement>,
        given: &[Oid],
    ) -> SqlResult<Arc<Prepared>> {
        let known: Vec<Oid> = given
            .iter()
            .map(|oid| if oid.0 == 0 { Oid::UNKNOWN } else { *oid })
            .collect();
        let Some(tree) = &statement.tree else {
            let columns = match &statement.extension {
                Some(Extension::Fetch {
                    cursor,
                    is_move: false,
                    ..
                }) if self.status != TransactionStatus::Failed => {
                    Some(self.cursor_named(&ident(cursor))?.columns.clone())
                }
                Some(Extension::ValidateAsync { .. }) => Some(vec![text_column("job_id")]),
                _ => None,
            };
            return Ok(Arc::new(Prepared {
                statement: statement.clone(),
                parameters: known,
                columns,
            }));
        };
        if self.status == TransactionStatus::Failed && !ends_transaction(tree) {
            return Err(failed());
        }
        if let ast::Statement::Declare { stmts, .. } = tree
            && let [declare] = stmts.as_slice()
            && let Some(query) = &declare.for_query
        {
            // Its parameters are those of the query.
            let query = ast::Statement::Query(query.clone());
            let query = Arc::new(Statement::new(statement.text.clone(), Some(query)));
            return Ok(Arc::new(Prepared {
                statement: statement.clone(),
                parameters: Box::pin(self.describe(&query, given)).await?.parameters.clone(),
                columns: None,
            }));
        }
        if let Some(columns) = self.utility_columns(tree)? {
            return Ok(Arc::new(Prepared {
                statement: statement.clone(),
                parameters: known,
                columns,
            }));
        }
        self.follow_roles().await?;
        self.has_snapshot = true;
        let catalog = self.transaction().await?.catalog.clone();
        let search_path = self.search_path(&catalog);
        let (parameters, columns) = {
            // Each execution checks the privileges that it needs.
            let binder = Binder::new(&catalog, &self.context, &search_path, &statement.text, known);
            let mut binder = binder.checking(Checks::Names);
            let query = bind(&mut binder, tree)?;
            let parameters = binder
                .params
                .iter()
                .map(|oid| if *oid == Oid::UNKNOWN { Oid::TEXT } else { *oid });
            (parameters.collect(), query.columns)
        };
        Ok(Arc::new(Prepared {
            statement: statement.clone(),
            parameters,
            columns: (!columns.is_empty()
                || matches!(tree, ast::Statement::Query(_)) && Kind::of(tree) == Kind::Select)
                .then(|| result_columns(columns)),
        }))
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
