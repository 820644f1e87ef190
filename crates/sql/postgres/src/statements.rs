//! The prepared statements and portals that a client has named.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_sql_types::error::state;
use meridian_sql_types::memory::{Held, Surplus, size};
use meridian_sql_types::session::{
    CursorDeclaration, CursorName, NamedStatement, Portal, Prepared, Reparse, Session, Statement,
    TREE_BYTES_PER_BYTE,
};
use meridian_sql_types::{Context, Datum};

use crate::stop::Stop;
use crate::values::Format;

/// Further named portals of a session are surplus.
const USUAL_PORTALS: usize = 1_000;
/// What each further one counts for the state of its execution.
const PORTAL_BYTES: usize = 16 << 10;
const SMALL_PORTAL_BYTES: usize = 1 << 10;
const MAX_NAME_BYTES: usize = 8 << 10;

/// A statement with its parameters.
pub(crate) struct Bound {
    pub(crate) prepared: Arc<Prepared>,
    pub(crate) formats: Vec<Format>,
    pub(crate) progress: Progress,
    pub(crate) _held: Option<Held>,
}

impl Bound {
    /// Counts the memory of a named portal, unless it is small.
    pub(crate) fn hold(name: &str, parameters: &[Datum], context: &Context) -> Result<Option<Held>, Stop> {
        if name.is_empty() {
            return Ok(None);
        }
        let bytes =
            2 * name.len() + size_of_val(parameters) + parameters.iter().map(size::heap).sum::<usize>();
        let held = (bytes > SMALL_PORTAL_BYTES).then(|| context.memory.retain(bytes));
        held.transpose().map_err(Stop::Refused)
    }
}

/// Checks the name of a prepared statement.
pub(crate) fn check_name(name: &str) -> Result<(), Stop> {
    if name.len() <= MAX_NAME_BYTES {
        return Ok(());
    }
    let what = format!("the name of a prepared statement can have at most {MAX_NAME_BYTES} bytes");
    Err(Stop::refused(state::PROGRAM_LIMIT_EXCEEDED, what))
}

/// How far a portal is.
pub(crate) enum Progress {
    /// It has not run yet.
    New(Vec<Datum>),
    /// It has more rows.
    Open(Portal),
    /// All rows are sent. The tag.
    Ended(String),
    /// It cannot run again.
    Used,
}

/// The prepared statements and portals of a client. The unnamed one is replaced silently. The
/// others share their names with those of PREPARE and DECLARE, in the session's context.
#[derive(Default)]
pub(crate) struct Named {
    unnamed: Option<Arc<Prepared>>,
    unnamed_portal: Option<Bound>,
    portals: BTreeMap<String, (Bound, Registration)>,
}

/// What only a portal with a name has.
struct Registration {
    _name: CursorName,
    _surplus: Option<Surplus>,
}

impl Named {
    pub(crate) fn add_statement(
        &mut self,
        name: String,
        prepared: Arc<Prepared>,
        reparse: impl FnOnce(&Arc<Statement>) -> Reparse,
        context: &Context,
    ) -> Result<(), Stop> {
        if name.is_empty() {
            self.unnamed = Some(prepared);
            return Ok(());
        }
        let reparse = reparse(&prepared.statement);
        NamedStatement::new(&prepared, reparse, &context.memory, context.clock_time())
            .and_then(|named| context.objects.add_statement(name, named))
            .map_err(Stop::Refused)
    }

    pub(crate) fn statement(&self, name: &str, context: &Context) -> Result<Arc<Prepared>, Stop> {
        match name {
            "" => self.unnamed.clone().ok_or_else(|| {
                Stop::refused(
                    state::INVALID_SQL_STATEMENT_NAME,
                    "unnamed prepared statement does not exist",
                )
            }),
            _ => context.objects.statement(name).map_err(Stop::Refused),
        }
    }

    pub(crate) fn unnamed(&self) -> Option<Arc<Prepared>> {
        self.unnamed.clone()
    }

    pub(crate) fn statement_to_execute(&self, name: &str, context: &Context) -> Result<Arc<Prepared>, Stop> {
        match name {
            "" => self.statement(name, context),
            _ => context.objects.statement_to_execute(name).map_err(Stop::Refused),
        }
    }

    pub(crate) fn remove_statement(&mut self, name: &str, context: &Context) {
        match name {
            "" => self.unnamed = None,
            _ => drop(context.objects.statements().remove(name)),
        }
    }

    /// Adds a portal. An unnamed one replaces the last.
    pub(crate) fn add_portal(
        &mut self,
        name: String,
        mut bound: Bound,
        session: &mut dyn Session,
    ) -> Result<(), Stop> {
        let registered = if name.is_empty() {
            self.remove_portal("", session);
            None
        } else {
            let context = session.context();
            let declaration = CursorDeclaration {
                statement: bound.prepared.statement.clone(),
                is_holdable: false,
                is_binary: false,
                is_scrollable: false,
                created_at: context.clock_time(),
            };
            let surplus = (self.portals.len() >= USUAL_PORTALS).then(|| {
                // A portal keeps the tree of its statement from being evicted or closed.
                let tree = bound.prepared.statement.text.len() * TREE_BYTES_PER_BYTE;
                let parameters = bound._held.take().map_or(0, |held| held.bytes());
                Surplus::take(&context.memory, PORTAL_BYTES + tree + parameters, "portals")
            });
            Some(Registration {
                _name: context
                    .objects
                    .add_cursor(&name, declaration)
                    .map_err(Stop::Refused)?,
                _surplus: surplus.transpose().map_err(Stop::Refused)?,
            })
        };
        match registered {
            Some(registered) => drop(self.portals.insert(name, (bound, registered))),
            None => self.unnamed_portal = Some(bound),
        }
        Ok(())
    }

    pub(crate) fn portal(&mut self, name: &str) -> Result<&mut Bound, Stop> {
        let found = match name {
            "" => self.unnamed_portal.as_mut(),
            _ => self.portals.get_mut(name).map(|(bound, _)| bound),
        };
        found.ok_or_else(|| {
            Stop::refused(
                state::INVALID_CURSOR_NAME,
                format!("portal \"{name}\" does not exist"),
            )
        })
    }

    pub(crate) fn remove_portal(&mut self, name: &str, session: &mut dyn Session) {
        let removed = match name {
            "" => self.unnamed_portal.take(),
            _ => self.portals.remove(name).map(|(bound, _)| bound),
        };
        if let Some(bound) = removed {
            close(&bound, session);
        }
    }

    /// Forgets all portals: they live no longer than their transaction.
    pub(crate) fn remove_portals(&mut self, session: &mut dyn Session) {
        self.remove_portal("", session);
        while let Some((_, (bound, _))) = self.portals.pop_first() {
            close(&bound, session);
        }
    }
}

fn close(bound: &Bound, session: &mut dyn Session) {
    if let Progress::Open(portal) = bound.progress {
        session.close(portal);
    }
}

#[cfg(test)]
mod tests {
    use meridian_sql_types::memory::Budget;

    use super::*;

    #[test]
    fn memory_limits_the_number_of_statements() {
        let statement = Statement::empty("");
        let prepared = Arc::new(Prepared {
            statement: Arc::new(statement),
            parameters: Vec::new(),
            columns: None,
        });
        let mut named = Named::default();
        let context = Context {
            memory: Arc::new(Budget::new(32 << 20)),
            ..Context::default()
        };
        let reparse = |_: &Arc<Statement>| -> Reparse { Box::new(|| Ok(Arc::new(Statement::empty("")))) };
        let refused = (0..100_000).find_map(|number: u32| {
            named
                .add_statement(number.to_string(), prepared.clone(), reparse, &context)
                .err()
        });
        assert!(matches!(refused, Some(Stop::Refused(error)) if error.code == "53200"));
        assert!(context.objects.statements().len() > 10_000);
        assert!(
            context.memory.reserve(10 << 20).is_ok(),
            "large statements still run"
        );
        let mut from_sql =
            NamedStatement::new(&prepared, reparse(&prepared.statement), &context.memory, 0).unwrap();
        from_sql.is_from_sql = true;
        context
            .objects
            .add_statement("from PREPARE".to_owned(), from_sql)
            .unwrap();
    }
}
