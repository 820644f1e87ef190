//! The prepared statements and cursors of a session, by name.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicI64;
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, MutexGuard};

use super::{Hop, Inbox, NamedStatement, Notice, Prepared, Statement};
use crate::error::state;
use crate::memory::Memory;
use crate::{Seldom, SqlError, SqlResult};

/// The notices of a statement wait for its end. Those beyond so many bytes are left out.
const MAX_NOTICE_BYTES: usize = 32 << 20;

/// How a cursor was declared.
#[derive(Clone, Debug)]
pub struct CursorDeclaration {
    /// The DECLARE statement, or the query of a portal that the protocol has named.
    pub statement: Arc<Statement>,
    /// WITH HOLD: whether it outlives its transaction.
    pub is_holdable: bool,
    /// Whether the simple protocol returns its rows in the binary format.
    pub is_binary: bool,
    /// SCROLL: whether it can move backward.
    pub is_scrollable: bool,
    /// When it was declared: microseconds since 2000-01-01 UTC.
    pub created_at: i64,
}

/// The namespaces that SQL statements, the protocol and the system views share.
#[derive(Debug, Default)]
pub struct SessionObjects {
    statements: Mutex<BTreeMap<String, NamedStatement>>,
    statement_memory: OnceLock<Memory>,
    cursors: Mutex<BTreeMap<String, CursorDeclaration>>,
    /// For LISTEN.
    pub inbox: Inbox,
    /// The notices that functions have raised, and their size.
    notices: Seldom<(Vec<Notice>, usize)>,
    last_commit: Mutex<Vec<Hop>>,
    /// The earliest timestamp that the next UUID of version 1 may have.
    pub next_uuid_ticks: AtomicI64,
    /// The same for version 7, in 4,096ths of a millisecond since 1970.
    pub next_uuid_v7_ticks: AtomicI64,
    /// What the engine keeps for routines: their compiled bodies, and the counts of statements.
    pub routines: OnceLock<Box<dyn Any + Send + Sync>>,
}

/// Keeps the name of a cursor in use until it is dropped.
#[derive(Debug)]
pub struct CursorName {
    objects: Arc<SessionObjects>,
    name: String,
}

impl Drop for CursorName {
    fn drop(&mut self) {
        self.objects.cursors().remove(&self.name);
    }
}

impl SessionObjects {
    /// Keeps a notice of a function for the client.
    pub fn notify(&self, notice: Notice) {
        let (notices, bytes) = &mut *self.notices.lock();
        if *bytes > MAX_NOTICE_BYTES {
            return;
        }
        let error = &notice.error;
        let texts = error.detail.iter().chain(&error.hint).chain([&error.message]);
        *bytes += size_of::<Notice>() + texts.map(String::len).sum::<usize>();
        notices.push(notice);
        if *bytes > MAX_NOTICE_BYTES {
            notices.push(Notice::warning(SqlError::new(
                state::WARNING,
                "further notices of this statement are left out",
            )));
        }
    }

    /// Takes the notices of functions.
    pub fn take_notices(&self) -> Vec<Notice> {
        self.notices.take().0
    }

    /// The prepared statements.
    pub fn statements(&self) -> MutexGuard<'_, BTreeMap<String, NamedStatement>> {
        self.statements.lock()
    }

    /// The steps of the last commit that was traced.
    pub fn last_commit(&self) -> MutexGuard<'_, Vec<Hop>> {
        self.last_commit.lock()
    }

    /// The open cursors.
    pub fn cursors(&self) -> MutexGuard<'_, BTreeMap<String, CursorDeclaration>> {
        self.cursors.lock()
    }

    /// Gives a name to a prepared statement.
    pub fn add_statement(&self, name: String, mut named: NamedStatement) -> SqlResult<()> {
        let mut statements = self.statements();
        if statements.contains_key(&name) {
            let what = format!("prepared statement \"{name}\" already exists");
            return Err(SqlError::new(state::DUPLICATE_PREPARED_STATEMENT, what));
        }
        named.admit(&name, statements.len(), &self.statement_memory)?;
        statements.insert(name, named);
        Ok(())
    }

    /// The prepared statement with this name.
    pub fn statement(&self, name: &str) -> SqlResult<Arc<Prepared>> {
        self.statements()
            .get_mut(name)
            .ok_or_else(|| no_statement(name))?
            .prepared()
    }

    /// Like [`Self::statement`], and counts an execution.
    pub fn statement_to_execute(&self, name: &str) -> SqlResult<Arc<Prepared>> {
        let mut statements = self.statements();
        let named = statements.get_mut(name).ok_or_else(|| no_statement(name))?;
        named.executions += 1;
        named.prepared()
    }

    /// Removes a prepared statement that must exist.
    pub fn deallocate(&self, name: &str) -> SqlResult<NamedStatement> {
        self.statements().remove(name).ok_or_else(|| no_statement(name))
    }

    /// Takes a name for a cursor.
    pub fn add_cursor(self: &Arc<Self>, name: &str, declaration: CursorDeclaration) -> SqlResult<CursorName> {
        let mut cursors = self.cursors();
        if cursors.contains_key(name) {
            let what = format!("cursor \"{name}\" already exists");
            return Err(SqlError::new(state::DUPLICATE_CURSOR, what));
        }
        cursors.insert(name.to_owned(), declaration);
        Ok(CursorName {
            objects: self.clone(),
            name: name.to_owned(),
        })
    }
}

fn no_statement(name: &str) -> SqlError {
    let what = format!("prepared statement \"{name}\" does not exist");
    SqlError::new(state::INVALID_SQL_STATEMENT_NAME, what)
}
