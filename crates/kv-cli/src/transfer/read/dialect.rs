//! Finds the separator and the header in the beginning of a CSV file.
//!
//! A row with the names of the wanted columns settles both. Otherwise the separator is the one that
//! gives most rows the same width, and the first row is compared with those below it.

use super::Options;
use super::charset::Charset;
use super::columns::{REST, is_usual_name, means_key, named};
use super::problem::{Place, Problem, listed};
use super::row;
use super::window::is_line_end;

const DELIMITERS: [(u8, &str); 4] = [
    (b',', "comma"),
    (b';', "semicolon"),
    (b'\t', "tab"),
    (b'|', "bar"),
];
const SAMPLE_ROWS: usize = 100;

/// How a file is laid out.
pub(super) struct Dialect {
    pub(super) delimiter: u8,
    /// The offset of the header.
    pub(super) header: Option<usize>,
    /// Without a header, columns are called by their numbers, and empty ones have no name.
    pub(super) names: Vec<String>,
}

/// A row with content.
struct Line {
    offset: usize,
    place: Place,
    /// Trimmed, and without empty ones at the end. None if the row is malformed.
    cells: Vec<String>,
    width: usize,
}

impl Line {
    fn filled(&self) -> impl Iterator<Item = (usize, &str)> {
        self.cells
            .iter()
            .map(String::as_str)
            .enumerate()
            .filter(|(_, cell)| !cell.is_empty())
    }

    fn is_title(&self) -> bool {
        self.filled().count() < 2 || self.cells[0].starts_with("# ")
    }
}

/// The sample as one separator divides it.
struct Table {
    delimiter: u8,
    lines: Vec<Line>,
}

/// Parses `--delimiter`.
pub fn parse_delimiter(text: &str) -> Result<u8, String> {
    match (DELIMITERS.iter().find(|(_, name)| *name == text), text.as_bytes()) {
        (Some((delimiter, _)), _) => Ok(*delimiter),
        (None, b"\\t") => Ok(b'\t'),
        (None, [byte]) if !b"\"\r\n".contains(byte) => Ok(*byte),
        _ => Err("expected tab, or one ASCII character other than a quote".to_owned()),
    }
}

/// A separator as `--delimiter` takes it.
pub fn delimiter_name(delimiter: u8) -> String {
    let known = DELIMITERS.iter().find(|(known, _)| *known == delimiter);
    known.map_or(char::from(delimiter).to_string(), |(_, name)| (*name).to_owned())
}

fn tables(sample: &[u8], start: Place, options: &Options) -> Vec<Table> {
    let usual = DELIMITERS.map(|(delimiter, _)| delimiter).to_vec();
    let delimiters = options.delimiter.map_or(usual, |given| vec![given]);
    delimiters
        .into_iter()
        .map(|delimiter| Table::parse(sample, start, delimiter))
        .collect()
}

/// Whether this line is a header with the wanted names, so that no more has to be seen.
pub(super) fn is_plain_header(line: &[u8], options: &Options) -> bool {
    tables(line, Place::START, options)
        .iter()
        .any(|table| table.named_header(options).is_some())
}

/// `sample` consists of whole lines. With `--header-line` it begins at that line.
pub(super) fn detect(sample: &[u8], start: Place, options: &Options) -> Result<Dialect, Problem> {
    let tables = tables(sample, start, options);
    let by_name = tables
        .iter()
        .filter_map(|table| Some((table, table.named_header(options)?)));
    let (table, header) = match by_name.min_by_key(|(table, at)| table.lines[*at].offset) {
        Some((table, at)) => (table, Some(at)),
        None => {
            let table = most_regular(&tables, start, options)?;
            (table, table.guess_header(options)?)
        }
    };
    let names = match header {
        Some(at) => table
            .check_title(at, options)
            .map(|()| table.lines[at].cells.clone())?,
        None => table.numbered_columns(),
    };
    Ok(Dialect {
        delimiter: table.delimiter,
        header: header.map(|at| table.lines[at].offset),
        names,
    })
}

fn most_regular<'a>(tables: &'a [Table], start: Place, options: &Options) -> Result<&'a Table, Problem> {
    let most = tables.iter().map(Table::regularity).max().unwrap_or_default();
    let best: Vec<_> = tables
        .iter()
        .filter(|table| most > 0 && table.regularity() == most)
        .collect();
    let expected = best
        .iter()
        .find(|table| options.is_tsv && table.delimiter == b'\t');
    match (expected, &best[..]) {
        (Some(table), _) | (None, [table]) => Ok(table),
        (None, []) => Err(Problem::new(
            start,
            "this is neither JSON nor a table with two columns; check its quotes, or name the \
             separator with --delimiter",
        )),
        (None, _) => {
            let names: Vec<_> = best.iter().map(|table| delimiter_name(table.delimiter)).collect();
            let problem = Problem::new(start, format!("the separator may be {}", names.join(" or ")));
            Err(names.iter().fold(problem, |problem, name| {
                problem.remedy(format!("if it is the {name}"), &[("--delimiter", name)])
            }))
        }
    }
}

impl Table {
    fn parse(sample: &[u8], start: Place, delimiter: u8) -> Self {
        let (mut lines, mut offset) = (Vec::<Line>::new(), 0);
        while offset < sample.len() && lines.len() < SAMPLE_ROWS {
            let rest = &sample[offset..];
            let (fields, size) = match row::parse(rest, delimiter) {
                Ok(row) => (row.fields, row.size),
                Err(_) => (
                    Vec::new(),
                    rest.iter().position(is_line_end).unwrap_or(rest.len()),
                ),
            };
            let cells = fields
                .iter()
                .map(|field| Charset::Undecided.decode(&field.text).trim().to_owned());
            let mut cells: Vec<String> = cells.collect();
            while cells.pop_if(|cell| cell.is_empty()).is_some() {}
            if !cells.is_empty() || fields.is_empty() {
                let (from, place) = lines.last().map_or((0, start), |line| (line.offset, line.place));
                lines.push(Line {
                    offset,
                    place: place.after(&sample[from..offset]),
                    cells,
                    width: fields.len(),
                });
            }
            offset += size + 1;
        }
        Self { delimiter, lines }
    }

    fn rows_of_width(&self, width: usize) -> usize {
        self.lines.iter().filter(|line| line.width == width).count()
    }

    /// The most frequent width above 1; the first of several.
    fn width(&self) -> Option<usize> {
        let widths = self
            .lines
            .iter()
            .rev()
            .map(|line| line.width)
            .filter(|width| *width > 1);
        widths.max_by_key(|width| self.rows_of_width(*width))
    }

    /// The percentage of rows with that width.
    fn regularity(&self) -> usize {
        self.width()
            .map_or(0, |width| 100 * self.rows_of_width(width) / self.lines.len())
    }

    fn named_header(&self, options: &Options) -> Option<usize> {
        let wanted = [options.key_name(), options.value_name()];
        // Numbers may be positions, and any record may contain them.
        if options.no_header || wanted.iter().all(|name| !is_name(name)) {
            return None;
        }
        let has = |line: &Line, name| name == REST || !named(&line.cells, name).is_empty();
        let is_wide = |line: &Line| line.width > 1 || wanted[0] == wanted[1];
        let found = self
            .lines
            .iter()
            .position(|line| is_wide(line) && wanted.iter().all(|name| has(line, name)));
        found.filter(|at| *at == 0 || options.header_line.is_none())
    }

    fn guess_header(&self, options: &Options) -> Result<Option<usize>, Problem> {
        if options.no_header || options.header_line.is_some() {
            return Ok(options.header_line.map(|_| 0));
        }
        let width = self.width().unwrap_or_default();
        let is_usual = |line: &Line| line.filled().all(|(_, cell)| is_usual_name(cell));
        let is_row = |line: &Line| !line.is_title() && (line.width >= width || is_usual(line));
        let Some(at) = self.lines.iter().position(is_row) else {
            return Ok(None);
        };
        let (first, below) = (&self.lines[at], &self.lines[at + 1..]);
        let holds_data = |column: usize| {
            let cells = below.iter().filter_map(|line| line.cells.get(column));
            let mut cells = cells.filter(|cell| !cell.is_empty()).peekable();
            cells.peek().is_some() && cells.all(|cell| looks_like_data(cell))
        };
        let stands_out = |(column, cell)| !looks_like_data(cell) && holds_data(column);
        let has_data = first.filled().any(|(_, cell)| looks_like_data(cell));
        let is_header = names_columns(options)
            || is_usual(first)
            || !has_data && first.filled().any(|cell| means_key(cell.1) && stands_out(cell))
            || below.len() > 1 && first.filled().all(stands_out);
        if is_header {
            return Ok(Some(at));
        }
        // What looks like a record may be a part of the title: `Saved,2026-12-01`.
        if let Some(later) = below.iter().take(5).find(|line| is_row(line) && is_usual(line)) {
            return Err(header_or_record(later, options));
        }
        if has_data
            && !first
                .filled()
                .any(|cell| is_usual_name(cell.1) || stands_out(cell))
        {
            return if at == 0 || self.lines[0].cells.is_empty() {
                Ok(None)
            } else {
                Err(title_or_record(&self.lines[0], at))
            };
        }
        Err(header_or_record(first, options))
    }

    /// Refuses to take for a title what may be records, as in a file that was sorted with its
    /// header.
    fn check_title(&self, at: usize, options: &Options) -> Result<(), Problem> {
        let header = &self.lines[at];
        let may_be_record = |above: &Line| {
            !above.is_title()
                && above.cells.len() == header.cells.len()
                && above.place.line + 1 == header.place.line
        };
        match self.lines[..at].last().is_some_and(may_be_record) {
            true => Err(header_or_record(header, options)),
            false => Ok(()),
        }
    }

    fn numbered_columns(&self) -> Vec<String> {
        let width = self.width().unwrap_or_default();
        let mut names = vec![String::new(); width];
        for line in self.lines.iter().filter(|line| line.width == width) {
            for (column, _) in line.filled() {
                names[column] = (column + 1).to_string();
            }
        }
        while names.pop_if(|name| name.is_empty()).is_some() {}
        if names.len() <= 2 {
            return vec!["1".to_owned(), "2".to_owned()];
        }
        names
    }
}

/// Whether `--key` or `--value` refers to a header.
fn is_name(option: &str) -> bool {
    option != REST && option.parse::<usize>().is_err()
}

fn looks_like_data(cell: &str) -> bool {
    cell.contains(|letter: char| letter.is_ascii_digit() || "@/:{".contains(letter))
}

fn names_columns(options: &Options) -> bool {
    [&options.key, &options.value]
        .into_iter()
        .flatten()
        .any(|name| is_name(name))
}

fn header_or_record(line: &Line, options: &Options) -> Problem {
    let why = format!("this may be the header or a record: {}", listed(&line.cells));
    let mut problem = Problem::new(line.place, why).remedy(
        "if the records begin below it",
        &[("--header-line", &line.place.line.to_string())],
    );
    if names_columns(options) {
        problem
            .why
            .push_str("; if the lines above it are records, move it to the top");
        return problem;
    }
    problem.remedy("if all lines are records", &[("--no-header", "")])
}

/// For a file without a header whose first `rows` rows are incomplete.
fn title_or_record(first: &Line, rows: usize) -> Problem {
    let why = format!("this may be a title or a record: {}", listed(&first.cells));
    Problem::new(first.place, why)
        .remedy(
            "if it is a title",
            &[("--no-header", ""), ("--skip", &rows.to_string())],
        )
        .remedy("if all lines are records", &[("--no-header", "")])
}
