//! EXPLAIN: the steps of a plan, and with ANALYZE what they have done.

mod output;
mod tree;

use std::cell::RefCell;
use std::sync::Arc;

use sqlparser::ast::{self, UtilityOption, Value};

use self::output::Explained;
use self::tree::Shown;
use super::client::EngineSession;
use super::plans::bind;
use super::statement::is_planned;
use meridian_sql_binder::Binder;
use meridian_sql_types::error::state;
use meridian_sql_executor::{Measures, Run};
use meridian_sql_ir::expr::Env;
use meridian_sql_optimizer::optimize;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

/// The options of EXPLAIN that change its result. The others are accepted, because programs send
/// them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Options {
    is_analyzed: bool,
    has_timing: bool,
    /// Whether the times of planning and execution follow the plan.
    has_summary: bool,
    is_json: bool,
    /// Whether steps show their columns.
    is_verbose: bool,
}

impl Options {
    pub(super) fn new(analyze: bool, given: Option<&[UtilityOption]>) -> SqlResult<Self> {
        let (mut is_analyzed, mut timing, mut summary, mut is_json) = (analyze, None, None, false);
        let mut is_verbose = false;
        for option in given.unwrap_or_default() {
            let name = option.name.value.to_lowercase();
            let value = option.arg.as_ref().map(shown);
            let is_on = || match &value {
                None => Ok(true),
                Some(value) => super::settings::boolean(value).ok_or_else(|| {
                    let what = format!("{name} requires a Boolean value");
                    SqlError::new(state::SYNTAX_ERROR, what)
                }),
            };
            match name.as_str() {
                "analyze" => is_analyzed = is_on()?,
                "timing" => timing = Some(is_on()?),
                "summary" => summary = Some(is_on()?),
                "verbose" => is_verbose = is_on()?,
                "costs" | "settings" | "buffers" | "wal" => {
                    is_on()?;
                }
                "format" => {
                    is_json = match value.unwrap_or_default().to_lowercase().as_str() {
                        "text" => false,
                        "json" => true,
                        other @ ("xml" | "yaml") => {
                            return Err(SqlError::unsupported(format!("the format {other} of EXPLAIN"))
                                .hint("Use FORMAT JSON."));
                        }
                        other => {
                            let what =
                                format!("unrecognized value for EXPLAIN option \"format\": \"{other}\"");
                            return Err(SqlError::new(state::INVALID_PARAMETER_VALUE, what));
                        }
                    }
                }
                other => {
                    let what = format!("unrecognized EXPLAIN option \"{other}\"");
                    return Err(SqlError::new(state::SYNTAX_ERROR, what));
                }
            }
        }
        if timing == Some(true) && !is_analyzed {
            let what = "EXPLAIN option TIMING requires ANALYZE";
            return Err(SqlError::new(state::INVALID_PARAMETER_VALUE, what));
        }
        Ok(Self {
            is_analyzed,
            has_timing: timing.unwrap_or(true),
            has_summary: summary.unwrap_or(is_analyzed),
            is_json,
            is_verbose,
        })
    }

    /// The type of the result.
    pub(super) fn result(self) -> Oid {
        if self.is_json { Oid::JSON } else { Oid::TEXT }
    }
}

/// The text of an option's value.
fn shown(value: &ast::Expr) -> String {
    match value {
        ast::Expr::Value(value) => match &value.value {
            Value::SingleQuotedString(text) => text.clone(),
            other => other.to_string(),
        },
        other => other.to_string(),
    }
}

impl EngineSession {
    /// The rows of EXPLAIN. `types`: those of the parameters.
    ///
    /// With ANALYZE and without a transaction block, the statement gets a transaction of its own,
    /// which commits at once: so the way of its commit through the cluster can be shown, too.
    pub(super) async fn explain(
        &mut self,
        statement: &ast::Statement,
        text: &str,
        params: &[Datum],
        types: &[Oid],
        options: Options,
    ) -> SqlResult<Vec<Vec<Datum>>> {
        if let ast::Statement::Execute {
            name: Some(name),
            parameters,
            ..
        } = statement
        {
            let prepared = self.prepared_named(&meridian_sql_binder::object_name(name).1)?;
            let values = self
                .values(parameters, &prepared.parameters, text, params)
                .await?;
            let known = prepared.statement.clone();
            let tree = known.tree.as_ref().filter(|tree| is_planned(tree));
            let tree = tree.ok_or_else(|| SqlError::unsupported("EXPLAIN for this statement"))?;
            return Box::pin(self.explain(tree, &known.text, &values, &prepared.parameters, options)).await;
        }
        if !is_planned(statement) {
            return Err(SqlError::unsupported("EXPLAIN for this statement"));
        }
        let is_alone = options.is_analyzed && !self.is_in_block() && self.open.is_none();
        self.begin.is_traced = is_alone;
        let clock = self.engine.clock.clone();
        let catalog = self.transaction().await?.catalog.clone();
        let began = clock();
        let path = self.search_path(&catalog);
        let context = self.context.clone();
        let plan = {
            let mut binder = Binder::new(&catalog, &context, &path, text, types.to_vec());
            optimize(bind(&mut binder, statement)?.plan)
        };
        let env = Arc::new(Env {
            context,
            catalog,
            params: params.to_vec().into(),
            outer: Vec::new(),
        });
        let mut explained = Explained {
            planning_micros: (clock() - began).max(0),
            ..Explained::default()
        };
        let mut measures = None;
        if options.is_analyzed {
            let began = clock();
            let (engine, sequences) = (self.engine.clone(), self.sequences.clone());
            let open = self.transaction().await?;
            open.is_replayable = false;
            let mut run = engine.run(open, &sequences, Vec::new());
            if let Some(run) = Arc::get_mut(&mut run) {
                run.measures = Some(Measures::default());
            }
            Run::drain(run.rows(&plan, env.clone())).await?;
            if is_alone {
                let txn = self.transaction().await?.txn.clone();
                self.commit().await?;
                explained.hops = txn.hops();
            }
            explained.execution_micros = Some((clock() - began).max(0));
            measures = Arc::into_inner(run).and_then(|run| run.measures);
        }
        let shown = Shown {
            env: &env,
            measures: measures.as_ref(),
            scans: RefCell::default(),
        };
        explained.root = Some(tree::node(&plan, &shown));
        let lines = match options.is_json {
            true => vec![explained.json(options)],
            false => explained.lines(options),
        };
        Ok(lines
            .into_iter()
            .map(|line| match options.is_json {
                true => vec![Datum::Json(line.into())],
                false => vec![Datum::text(line)],
            })
            .collect())
    }
}
