//! Lets a statement or a transaction run again, although no rollback undoes FETCH, CLOSE, PREPARE
//! and DEALLOCATE.

use std::collections::BTreeMap;
use std::mem::{replace, take};
use std::sync::Arc;

use meridian_sql_types::SqlResult;
use meridian_sql_types::session::{NamedStatement, SessionObjects};

use super::{Cursor, Cursors, Origin, State};

/// What the routines of a statement have found before their first change.
#[derive(Default)]
pub(super) struct Undo {
    /// The open cursors, and how many routines had opened.
    cursors: Option<(BTreeMap<String, Cursor>, u64)>,
    statements: BTreeMap<String, Option<NamedStatement>>,
}

fn newest(all: &mut Vec<Undo>) -> Option<&mut Undo> {
    if all.is_empty() {
        all.push(Undo::default());
    }
    all.last_mut()
}

impl State {
    /// Precedes each change of a cursor by a routine.
    pub(super) fn remember(&mut self) {
        if let Some(undo) = newest(&mut self.undo) {
            undo.cursors
                .get_or_insert_with(|| (self.open.clone(), self.count));
        }
    }
}

impl Cursors {
    /// Notes which prepared statement had a name before a routine took or freed it.
    pub(in crate::engine) fn remember_statement(&self, name: String, before: Option<NamedStatement>) {
        let mut state = self.lock();
        let Some(undo) = newest(&mut state.undo) else {
            return;
        };
        // A name that the statement has taken and freed again needs no entry.
        if before.is_some() && matches!(undo.statements.get(&name), Some(None)) {
            undo.statements.remove(&name);
        } else {
            undo.statements.entry(name).or_insert(before);
        }
    }

    /// Precedes a client's statement, whose beginning is point 0.
    pub(in crate::engine) fn forget_undo(&self) {
        let _undo = take(&mut self.lock().undo);
    }

    /// A further point to which [`Self::undo`] can return.
    pub(in crate::engine) fn begin_undo(&self) -> usize {
        let all = &mut self.lock().undo;
        let point = all.len();
        all.extend((point > 0).then(Undo::default));
        point
    }

    /// Undoes what routines have done since a point.
    pub(in crate::engine) fn undo(&self, point: usize, objects: &Arc<SessionObjects>) -> SqlResult<()> {
        let mut undone;
        let state = &mut *self.lock();
        undone = state.undo.split_off(point.min(state.undo.len()));
        for undo in undone.iter_mut().rev() {
            for (name, before) in take(&mut undo.statements) {
                match before {
                    Some(before) => objects.statements().insert(name, before),
                    None => objects.statements().remove(&name),
                };
            }
            let Some((open, count)) = &mut undo.cursors else {
                continue;
            };
            std::mem::swap(&mut state.open, open);
            state.count = *count;
            state.names.clear();
            for (name, cursor) in &state.open {
                let taken = objects.add_cursor(name, cursor.query.declaration.clone())?;
                state.names.insert(name.clone(), taken);
            }
        }
        Ok(())
    }

    /// Hides all cursors until the result is dropped. They keep their names.
    pub(in crate::engine) fn set_aside(self: &Arc<Self>) -> Aside {
        Aside {
            cursors: self.clone(),
            state: take(&mut self.lock()),
        }
    }
}

/// The cursors of a session while it replays a transaction.
pub(in crate::engine) struct Aside {
    cursors: Arc<Cursors>,
    state: State,
}

impl Aside {
    /// Takes the cursors of routines from the replay, since their rows are of its snapshot.
    pub(in crate::engine) fn follow_replay(mut self) {
        let replayed = take(&mut *self.cursors.lock());
        let old = replace(&mut self.state, replayed);
        let State {
            open, names, undo, ..
        } = &mut self.state;
        undo.clear();
        for (name, cursor) in old.open {
            if !matches!(cursor.origin, Origin::Routine(_)) {
                open.insert(
                    name,
                    Cursor {
                        moves: None,
                        ..cursor
                    },
                );
            }
        }
        names.extend(old.names.into_iter().filter(|(name, _)| open.contains_key(name)));
    }
}

impl Drop for Aside {
    fn drop(&mut self) {
        std::mem::swap(&mut *self.cursors.lock(), &mut self.state);
    }
}
