//! Finds the records of a JSON file, with one of them in memory at a time.
//!
//! ```text
//! {"key":…} {"key":…}        one after the other, on any number of lines
//! [{"key":…}, {"key":…}]     in a list
//! {"rows": [{"key":…}]}      in a list within an object
//! {"a": 1, "b": 2}           a map: each member is a record
//! ```

use super::columns::{means_key, means_value};
use super::fields::{Fields, has};
use super::members::{self, Members};
use super::problem::{Problem, excerpt, listed};
use super::window::{TOO_LONG, Window, is_line_end};
use super::{BYTE_ORDER_MARK, Options, Record, Source};

pub(super) struct Json {
    options: Options,
    /// Chosen at the first record.
    fields: Option<Fields>,
    /// The brackets that close what is open around the records, the innermost last.
    open: Vec<u8>,
    has_found_list: bool,
    /// Whether the last record had a line of its own.
    has_lines: bool,
}

impl Json {
    pub(super) fn open(source: &mut Source<'_>, options: &Options) -> Result<Self, Problem> {
        let mut options = options.clone();
        if !options.map && options.records.is_none() && next_token(&mut source.window)? == Some(b'{') {
            examine_object(source, &mut options)?;
        }
        Ok(Self {
            options,
            fields: None,
            open: Vec::new(),
            has_found_list: false,
            has_lines: false,
        })
    }

    pub(super) fn read(&mut self, source: &mut Source<'_>) -> Result<Option<Record>, Problem> {
        loop {
            let window = &mut source.window;
            match (self.open.last().copied(), next_token(window)?) {
                (_, None) => return self.check_end(window).map(|()| None),
                (closing, token) if closing == token => drop(self.open.pop()),
                (Some(b'}'), _) if self.options.map => return map_record(source).map(Some),
                (Some(b'}'), _) => {
                    self.enter_or_skip_member(source)?;
                    continue;
                }
                (None, Some(b'[')) if !self.has_lines => self.open.push(b']'),
                (_, Some(b'{')) if self.options.map => self.open.push(b'}'),
                (None, Some(b'{')) if self.options.records.is_some() => self.open.push(b'}'),
                _ => return self.record(source).map(Some),
            }
            window.consume(1);
        }
    }

    fn check_end(&self, window: &Window<'_>) -> Result<(), Problem> {
        let why = match (self.open.last(), &self.options.records) {
            (Some(closing), _) => format!(
                "the file ends before the closing {}; check that it is complete",
                char::from(*closing)
            ),
            (None, Some(name)) if !self.has_found_list => {
                format!("the file has no list {name}; check --records")
            }
            (None, _) => return Ok(()),
        };
        Err(Problem::new(window.place(), why))
    }

    fn enter_or_skip_member(&mut self, source: &mut Source<'_>) -> Result<(), Problem> {
        let Source {
            window,
            charset,
            notes,
        } = source;
        let (name_end, start) = member_start(window)?;
        let name = members::stored(&charset.decode(&window.bytes()[..name_end])).unwrap_or_default();
        if self.options.records.as_ref() == Some(&name) && window.bytes()[start] == b'[' {
            self.has_found_list = true;
            self.open.push(b']');
            window.consume(start + 1);
        } else {
            let name = excerpt(name);
            notes.once(&name, || format!("ignored beside the records: {name}"));
            let end = value_end(window, start)??;
            window.consume(end);
        }
        Ok(())
    }

    fn record(&mut self, source: &mut Source<'_>) -> Result<Record, Problem> {
        let Source {
            window,
            charset,
            notes,
        } = source;
        if let Some((record, size)) = self
            .fields
            .as_ref()
            .and_then(|fields| fields.exported(window.bytes()))
            && charset
                .check(&window.bytes()[..size], window.place(), notes)
                .is_ok()
        {
            self.consume_record(window, size);
            return Ok(record);
        }
        let size = match value_end(&mut source.window, 0)? {
            Ok(size) => size,
            Err(problem) => return Err(self.skip_line(problem, &mut source.window)?),
        };
        let record = self.parse(source, size);
        self.consume_record(&mut source.window, size);
        record
    }

    fn consume_record(&mut self, window: &mut Window<'_>, size: usize) {
        let line = window.place().line;
        window.consume(size);
        self.has_lines = self.open.is_empty() && window.place().line == line;
    }

    fn parse(&mut self, source: &mut Source<'_>, size: usize) -> Result<Record, Problem> {
        let Source {
            window,
            charset,
            notes,
        } = source;
        let (bytes, place) = (&window.bytes()[..size], window.place());
        let bad = |why| Problem::new(place, why).only_in(bytes);
        charset
            .check(bytes, place, notes)
            .map_err(|problem| problem.only_in(bytes))?;
        let text = charset.decode(bytes);
        let members = Members::of(&text).map_err(bad)?;
        let fields = match &mut self.fields {
            Some(fields) => fields,
            none => none.insert(Fields::choose(&members.names, &self.options, place, notes)?),
        };
        fields.record(&members, notes).map_err(bad)
    }

    /// After malformed JSON, the next record can be found only if each has its own line.
    fn skip_line(&self, mut problem: Problem, window: &mut Window<'_>) -> Result<Problem, Problem> {
        if !self.open.is_empty() {
            return Ok(problem);
        }
        let end = window.line_end(0)?;
        if self.has_lines || matches!(window.first_visible(end)?, None | Some(b'{')) {
            let line = &window.bytes()[..end];
            if problem.place.line > window.place().line {
                problem = Problem::new(
                    window.place_of(end),
                    format!("the line ends within the record: {}", excerpt(line)),
                );
            }
            problem = problem.only_in(line);
            window.consume(end);
        }
        Ok(problem)
    }
}

/// Decides whether the first object is a record, a map, or holds the list of records.
fn examine_object(source: &mut Source<'_>, options: &mut Options) -> Result<(), Problem> {
    let Source {
        window,
        charset,
        notes,
    } = source;
    let as_map = |problem: Problem| problem.remedy("if each name is a key", &[("--map", "")]);
    let size = match value_end(window, 0) {
        Ok(Ok(size)) => size,
        // It is reported when the record is read.
        Ok(Err(_)) => return Ok(()),
        Err(problem) if problem.why == TOO_LONG => {
            let why = format!("{TOO_LONG}; if it has a list of records, name that with --records");
            return Err(as_map(Problem::new(problem.place, why)));
        }
        Err(problem) => return Err(problem),
    };
    let text = charset.decode(&window.bytes()[..size]).into_owned();
    let Ok(Members { names, values }) = Members::of(&text) else {
        return Ok(());
    };
    if has(&names, options.key_name()) || window.first_visible(size)?.is_some() {
        return Ok(());
    }
    let lists = names
        .iter()
        .zip(values)
        .filter(|(_, value)| value.starts_with('['));
    let lists =
        lists.filter_map(|(name, list)| Some((name, Members::of(members::parts(list).next()?).ok()?)));
    let lists: Vec<_> = lists.take(2).collect();
    let unclear = |or: &str| {
        as_map(Problem::new(
            window.place(),
            format!("the object may be a map or {or}: {}", listed(&names)),
        ))
    };
    let key = names.iter().find(|name| means_key(name));
    let has_value = names.len() <= 2 && names.iter().any(|name| means_value(name));
    match (&lists[..], key) {
        ([(name, first)], _) if has(&first.names, options.key_name()) => {
            notes.add(format!("records: the list {}", excerpt(name)));
            options.records = Some((*name).clone());
        }
        ([(name, _), ..], _) => {
            return Err(unclear("hold a list of records")
                .remedy("if the list has the records", &[("--records", name)]));
        }
        _ if options.key.is_some() || options.value.is_some() || has_value || has(&names, "value") => {}
        (_, Some(key)) => {
            return Err(
                unclear("one record").remedy("if it is one record", &[("--key", key), ("--value", "*")])
            );
        }
        (_, None) => {
            notes.add("records: the members of one object, with their names as keys");
            options.map = true;
        }
    }
    Ok(())
}

fn map_record(source: &mut Source<'_>) -> Result<Record, Problem> {
    let Source {
        window,
        charset,
        notes,
    } = source;
    let (name_end, start) = member_start(window)?;
    let end = value_end(window, start)??;
    let (bytes, place) = (&window.bytes()[..end], window.place());
    let record = charset.check(bytes, place, notes).and_then(|()| {
        let stored = |part: &[u8]| match part {
            b"null" => Err(format!("the value is null: {}", excerpt(bytes))),
            part => members::stored(&charset.decode(part)).map(String::into_bytes),
        };
        let record =
            stored(&bytes[..name_end]).and_then(|key| Record::checked(key, stored(&bytes[start..])?));
        record.map_err(|why| Problem::new(place, why))
    });
    let record = record.map_err(|problem| problem.only_in(&[b"{", bytes, b"}"].concat()));
    window.consume(end);
    record
}

/// Where the name of a member ends, and where its value begins.
fn member_start(window: &mut Window<'_>) -> Result<(usize, usize), Problem> {
    let is_visible = |byte: &u8| !byte.is_ascii_whitespace();
    let name_end = value_end(window, 0)??;
    if window.bytes().starts_with(b"\"")
        && let Some(colon) = window.find(name_end, is_visible)?
        && window.bytes()[colon] == b':'
        && let Some(start) = window.find(colon + 1, is_visible)?
    {
        return Ok((name_end, start));
    }
    Err(Problem::new(
        window.place(),
        format!("expected \"name\": value, found {}", excerpt(window.bytes())),
    ))
}

/// Consumes what may stand between records, and returns the byte after it. Files that were joined
/// have byte order marks there.
fn next_token(window: &mut Window<'_>) -> Result<Option<u8>, Problem> {
    loop {
        window.fill(1)?;
        match window.bytes().first().copied() {
            Some(byte) if byte.is_ascii_whitespace() || byte == b',' => window.consume(1),
            Some(0xef) => {
                window.fill(BYTE_ORDER_MARK.len())?;
                if !window.bytes().starts_with(BYTE_ORDER_MARK) {
                    return Ok(Some(0xef));
                }
                window.consume(BYTE_ORDER_MARK.len());
            }
            token => return Ok(token),
        }
    }
}

/// The end of the value that begins at `start`. The inner error is malformed JSON; the outer one is
/// input that cannot be read or held.
fn value_end(window: &mut Window<'_>, start: usize) -> Result<Result<usize, Problem>, Problem> {
    loop {
        let text = &window.bytes()[start..];
        // What reaches the end of the window may continue, for example a number.
        match members::value_size(text) {
            Ok(size) if size < text.len() || window.is_complete() => return Ok(Ok(start + size)),
            Ok(_) => {}
            Err(error) => {
                let above = text
                    .split_inclusive(|byte| *byte == b'\n')
                    .take(error.line().saturating_sub(1));
                let line: usize = above.map(<[u8]>::len).sum();
                let end = (line + error.column()).min(text.len());
                if window.is_complete() || !error.is_eof() && end < text.len() {
                    let at = end.saturating_sub(1);
                    let message = error.to_string();
                    let what = message.split(" at line ").next().unwrap_or_default();
                    let before = text[..at]
                        .iter()
                        .rev()
                        .take(20)
                        .take_while(|byte| !is_line_end(byte));
                    let found = excerpt(text[at - before.count()..].trim_ascii_start());
                    return Ok(Err(Problem::new(
                        window.place_of(start + at),
                        format!("not JSON ({what}): {found}"),
                    )));
                }
            }
        }
        if !window.grow()? {
            return Err(Problem::new(window.place(), TOO_LONG));
        }
    }
}
