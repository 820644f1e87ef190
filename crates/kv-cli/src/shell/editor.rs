//! Reads lines at a terminal, with editing, history and completion.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use meridian_client::Client;
use rustyline::completion::Completer;
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::history::FileHistory;
use rustyline::validate::{ValidationContext, ValidationResult, Validator};
use rustyline::{
    Cmd, CompletionType, ConditionalEventHandler, Config, Context, Event, EventContext, EventHandler, Helper,
    KeyEvent, RepeatCount,
};

use super::{completion, remark};
use crate::failure::Failure;
use crate::words::{SplitError, split};

const HISTORY_LINES: usize = 10_000;

/// What the user did at the prompt.
pub(super) enum Typed {
    Input(String),
    /// ^C on a line with text.
    Cleared,
    /// ^C on an empty line.
    Interrupt,
    /// ^D
    End,
}

pub(super) struct Editor {
    lines: rustyline::Editor<Assistant, FileHistory>,
    had_text: Arc<AtomicBool>,
}

impl Editor {
    pub(super) fn open() -> Result<Self, Failure> {
        let mut editor = Self::without_history()?;
        if let Some(file) = history_file() {
            // At the first start the file does not exist.
            let _ = editor.lines.load_history(&file);
        }
        Ok(editor)
    }

    fn without_history() -> Result<Self, Failure> {
        let config = Config::builder()
            .max_history_size(HISTORY_LINES)
            .map_err(broken)?
            .history_ignore_space(true)
            .auto_add_history(true)
            .completion_type(CompletionType::List)
            .completion_show_all_if_ambiguous(true)
            .build();
        let mut lines = rustyline::Editor::with_config(config).map_err(broken)?;
        let had_text = Arc::<AtomicBool>::default();
        lines.bind_sequence(
            KeyEvent::ctrl('C'),
            EventHandler::Conditional(Box::new(NoteText(had_text.clone()))),
        );
        Ok(Self { lines, had_text })
    }

    /// `client` is asked for keys to complete.
    pub(super) fn read(&mut self, prompt: &str, client: &Client) -> Result<Typed, Failure> {
        self.lines.set_helper(Some(Assistant(client.clone())));
        match self.lines.readline(prompt) {
            Ok(input) => Ok(Typed::Input(input)),
            Err(ReadlineError::Interrupted) if self.had_text.swap(false, Ordering::Relaxed) => {
                Ok(Typed::Cleared)
            }
            Err(ReadlineError::Interrupted) => Ok(Typed::Interrupt),
            Err(ReadlineError::Eof) => Ok(Typed::End),
            Err(error) => Err(broken(error)),
        }
    }

    /// At ^C the terminal drops the input that waits. This drops the part that was read ahead.
    pub(super) fn discard_waiting_input(&mut self) -> Result<(), Failure> {
        let mut fresh = Self::without_history()?;
        std::mem::swap(fresh.lines.history_mut(), self.lines.history_mut());
        *self = fresh;
        Ok(())
    }

    pub(super) fn save_history(&mut self) {
        if let Some(file) = history_file()
            && let Err(error) = self.lines.save_history(&file)
        {
            remark(&format!("cannot save the history in {}: {error}", file.display()));
        }
    }
}

fn broken(error: ReadlineError) -> Failure {
    Failure::failed(format!("cannot use the terminal: {error}"))
}

/// Notes at ^C whether the line had text, which the library's error does not say.
struct NoteText(Arc<AtomicBool>);

impl ConditionalEventHandler for NoteText {
    fn handle(&self, _: &Event, _: RepeatCount, _: bool, context: &EventContext<'_>) -> Option<Cmd> {
        self.0.store(!context.line().is_empty(), Ordering::Relaxed);
        Some(Cmd::Interrupt)
    }
}

/// The history file: `MERIDIAN_HISTORY`, or one in the home directory. `None` without either.
fn history_file() -> Option<PathBuf> {
    if let Some(file) = std::env::var_os("MERIDIAN_HISTORY") {
        return Some(PathBuf::from(file)).filter(|file| !file.as_os_str().is_empty());
    }
    Some(PathBuf::from(std::env::var_os("HOME")?).join(".meridian_history"))
}

/// Completes commands, and continues the input on the next line while a quote is open.
struct Assistant(Client);

impl Helper for Assistant {}
impl Highlighter for Assistant {}

impl Hinter for Assistant {
    type Hint = String;
}

impl Validator for Assistant {
    fn validate(&self, context: &mut ValidationContext<'_>) -> rustyline::Result<ValidationResult> {
        Ok(match split(context.input()) {
            Err(SplitError::Incomplete) => ValidationResult::Incomplete,
            Ok(_) | Err(SplitError::Malformed(_)) => ValidationResult::Valid(None),
        })
    }
}

impl Completer for Assistant {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        position: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        Ok(completion::complete(
            line.get(..position).unwrap_or_default(),
            &self.0,
        ))
    }
}
