//! Parses a statement of the shell together with its options.
//!
//! A statement with `--options` goes through the parser of the command line, so they mean the same
//! in both places. [`command`] parses the others.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

use clap::{CommandFactory, FromArgMatches, Subcommand, ValueEnum};

use crate::args::{Action, Bench, Cli, Export, Import, Watch};
use crate::command::{self, Command, LeaseCommand, NAMES, SCAN_KEYWORDS};
use crate::failure::Failure;
use crate::help;
use crate::output::Format;
use crate::text::escape;
use crate::words::Word;

/// What one statement asks for.
pub(crate) struct Statement {
    pub(crate) work: Work,
    /// Applies to this statement only.
    pub(crate) format: Option<Format>,
}

pub(crate) enum Work {
    Commands(Vec<Command>),
    Import(Box<Import>),
    Export(Export),
    Bench(Bench),
    Watch(Duration),
    Changes(Watch),
    Print(String),
}

impl Statement {
    pub(crate) fn is_exit(&self) -> bool {
        matches!(&self.work, Work::Commands(commands) if commands[..] == [Command::Exit])
    }
}

/// The commands of the command line, without the options of the connection.
pub(crate) fn definitions() -> clap::Command {
    Action::augment_subcommands(clap::Command::new("kv-cli"))
        .multicall(true)
        .max_term_width(100)
}

pub(crate) fn parse(words: &[Word]) -> Result<Statement, Failure> {
    let plain = |work| Ok(Statement { work, format: None });
    match words {
        [first, topic] if first.is("help") => plain(Work::Print(help::of(&escape(&topic.bytes))?)),
        [topic, last] if last.is("--help") => plain(Work::Print(help::of(&escape(&topic.bytes))?)),
        [first, rest @ ..] if first.is("trace") && rest.iter().any(|word| option_name(word).is_some()) => {
            traced(rest)
        }
        [first, rest @ ..] => match NAMES
            .iter()
            .find(|name| first.is(name) || **name == "del" && first.is("delete"))
        {
            Some(name) => Arguments::sort(name, rest)?.statement(name, first),
            None => plain(Work::Commands(vec![command::parse(words)?])),
        },
        [] => plain(Work::Commands(Vec::new())),
    }
}

fn traced(words: &[Word]) -> Result<Statement, Failure> {
    let (format, words) = match words {
        [first, rest @ ..] if first.is("--json") => (Some(Format::Json), rest),
        _ => (None, words),
    };
    let refused = || Failure::usage("this command cannot be traced").advise("see help trace");
    if words.first().is_none_or(|word| word.is("trace")) {
        return Err(refused());
    }
    let inner = parse(words)?;
    let Work::Commands(commands) = inner.work else {
        return Err(refused());
    };
    let commands = commands
        .into_iter()
        .map(command::traced)
        .collect::<Result<_, _>>()?;
    Ok(Statement {
        work: Work::Commands(commands),
        format: format.or(inner.format),
    })
}

/// `limit` of `--limit` and `--limit=3`.
fn option_name(word: &Word) -> Option<&str> {
    let name = word
        .bytes
        .strip_prefix(b"--")?
        .split(|byte| *byte == b'=')
        .next()?;
    str::from_utf8(name)
        .ok()
        .filter(|name| word.starts_bare && name.starts_with(char::is_alphabetic))
}

fn definition<'a>(command: &'a clap::Command, option: &str) -> Option<&'a clap::Arg> {
    command
        .get_arguments()
        .find(|argument| argument.get_long() == Some(option))
}

/// The words after the name of a command.
#[derive(Default)]
struct Arguments {
    operands: Vec<Word>,
    /// Each as `--name` or `--name=value`.
    options: Vec<Vec<u8>>,
    format: Option<Format>,
}

impl Arguments {
    fn sort(name: &str, words: &[Word]) -> Result<Self, Failure> {
        // A key or value that the command needs may look like an option: `put flags --verbose`.
        let needed = match name {
            "put" | "add" | "min" | "max" => 2,
            "get" | "del" | "split" | "merge" | "savepoint" => 1,
            _ => 0,
        };
        let mut sorted = Self::default();
        if words.len() <= needed
            || !words
                .iter()
                .any(|word| option_name(word).is_some() || word.is("--"))
        {
            sorted.operands = words.to_vec();
            return Ok(sorted);
        }
        let program = Cli::command();
        let mut words = words.iter().peekable();
        while let Some(word) = words.next() {
            if word.is("--") && words.peek().is_some() {
                sorted
                    .operands
                    .extend(words.by_ref().map(|word| Word::quoted(&word.bytes)));
                break;
            }
            let keyword = SCAN_KEYWORDS
                .into_iter()
                .find(|keyword| name == "scan" && word.is(keyword));
            let Some(option) = keyword.or_else(|| option_name(word)) else {
                sorted.operands.push(word.clone());
                continue;
            };
            let own = program
                .find_subcommand(name)
                .and_then(|command| definition(command, option));
            let takes_value =
                match own {
                    Some(own) => own.get_action().takes_values(),
                    None if option == "format" => true,
                    None if definition(&program, option).is_some() => {
                        return Err(Failure::usage(format!("--{option} applies to the whole shell"))
                            .advise("give it when you start kv-cli"));
                    }
                    None => {
                        return Err(Failure::usage(format!("{name} has no option --{option}")).advise(
                            format!("see help {name}; put a key or value that begins with -- in quotes"),
                        ));
                    }
                };
            let attached = word.bytes.splitn(2, |byte| *byte == b'=').nth(1);
            let value = attached.or_else(|| {
                Some(
                    &words
                        .next_if(|next| takes_value && option_name(next).is_none())?
                        .bytes,
                )
            });
            sorted.add(option, value)?;
        }
        Ok(sorted)
    }

    fn add(&mut self, option: &str, value: Option<&[u8]>) -> Result<(), Failure> {
        match (option, value) {
            ("format", _) => {
                let format = Format::from_str(&escape(value.unwrap_or_default()), false);
                self.format =
                    Some(format.map_err(|_| Failure::usage("--format needs table, json, csv or raw"))?);
            }
            (_, Some(value)) => self
                .options
                .push([b"--", option.as_bytes(), b"=", value].concat()),
            (_, None) => self.options.push([b"--", option.as_bytes()].concat()),
        }
        Ok(())
    }

    fn statement(mut self, name: &str, first: &Word) -> Result<Statement, Failure> {
        let format = self.format;
        let has_keys =
            name == "get" && self.operands.len() > 1 && !self.operands[1..].iter().any(|word| word.is("for"));
        if self.options.is_empty() && !has_keys && !["import", "export", "watch"].contains(&name) {
            self.operands.insert(0, first.clone());
            return Ok(Statement {
                work: Work::Commands(vec![command::parse(&self.operands)?]),
                format,
            });
        }
        let value = self.operands.get(1);
        let names_file = value.is_some_and(|word| word.starts_bare && word.bytes.starts_with(b"@"));
        let mut action = self.action(name)?;
        if let Action::Put(put) = &mut action {
            // As without options: `-` and a quoted `@` are text.
            put.literal |= !names_file;
        }
        if let Some((claim, [])) = action.claim()? {
            let work = Work::Commands(vec![Command::Lease(LeaseCommand::Lock(claim))]);
            return Ok(Statement { work, format });
        }
        let work = match action {
            Action::Import(import) => Work::Import(Box::new(import)),
            Action::Export(export) => Work::Export(export),
            Action::Watch(watch) => Work::Changes(watch),
            Action::Bench(bench) if bench.by_region => Work::Commands(vec![Command::Bench(bench.time)]),
            Action::Bench(bench) => Work::Bench(bench),
            Action::Status { watch: Some(every) } => Work::Watch(every),
            action => Work::Commands(
                action
                    .commands()?
                    .ok_or_else(|| Failure::usage(format!("run {name} outside the shell")))?,
            ),
        };
        Ok(Statement { work, format })
    }

    fn action(self, name: &str) -> Result<Action, Failure> {
        let is_path = ["import", "export"].contains(&name);
        let operands = self
            .operands
            .into_iter()
            .map(|word| match is_path && word.starts_bare {
                true => command::with_home(&word.bytes),
                false => word.bytes,
            });
        let line = [name.into()]
            .into_iter()
            .chain(self.options)
            .chain([b"--".to_vec()])
            .chain(operands);
        let matches = definitions().try_get_matches_from(line.map(OsString::from_vec));
        matches
            .and_then(|matches| Action::from_arg_matches(&matches))
            .map_err(|error| {
                let message = error.to_string();
                let lines: Vec<_> = message
                    .lines()
                    .take_while(|line| !line.is_empty())
                    .map(str::trim)
                    .collect();
                Failure::usage(lines.join(" ").trim_start_matches("error: "))
                    .advise(format!("see help {name}"))
            })
    }
}
