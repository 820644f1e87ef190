//! What is kept of the server's messages: as much as fits, and a word about the rest.

use serde::Serialize;

/// The size limit of all rows, columns and notices of an answer.
const ANSWER_BYTES: usize = 4 << 20;
/// What a value, a column or a row counts besides its text.
const OVERHEAD_BYTES: usize = 24;
const RESULTS: usize = 1_000;
const NOTICES: usize = 200;

/// The length of a text in JSON, in which an answer waits until the browser has read it.
fn json_bytes(text: &str) -> usize {
    let escaped = |byte: u8| match byte {
        b'"' | b'\\' | b'\n' | b'\r' | b'\t' | 0x08 | 0x0c => 2,
        _ if byte < b' ' => 6,
        _ => 1,
    };
    text.bytes().map(escaped).sum()
}

/// An error or a notice.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Note {
    pub(crate) severity: String,
    /// The SQLSTATE.
    pub(crate) code: String,
    pub(crate) message: String,
    pub(crate) detail: Option<String>,
    pub(crate) hint: Option<String>,
    /// The character of the text, from 1.
    pub(crate) position: Option<u32>,
    pub(crate) context: Option<String>,
}

impl Note {
    /// A remark of the console itself.
    pub(super) fn new(severity: &str, message: impl Into<String>) -> Self {
        Self {
            severity: severity.to_owned(),
            code: "00000".to_owned(),
            message: message.into(),
            ..Self::default()
        }
    }

    /// Reads the body of ErrorResponse or NoticeResponse, which may have been cut.
    pub(super) fn parse(body: &[u8]) -> Self {
        let mut note = Self::default();
        for (field, text) in body.split(|byte| *byte == 0).filter_map(<[u8]>::split_first) {
            let text = String::from_utf8_lossy(text).into_owned();
            match *field {
                b'S' => note.severity = text,
                b'C' => note.code = text,
                b'M' => note.message = text,
                b'D' => note.detail = Some(text),
                b'H' => note.hint = Some(text),
                b'P' => note.position = text.parse().ok(),
                b'W' => note.context = Some(text),
                _ => {}
            }
        }
        note
    }

    fn bytes(&self) -> usize {
        let further = [&self.detail, &self.hint, &self.context].into_iter().flatten();
        further.chain([&self.message]).map(|text| json_bytes(text)).sum()
    }
}

/// A column of a result.
#[derive(Debug, Serialize)]
pub(crate) struct Column {
    pub(super) name: String,
    #[serde(rename = "type")]
    pub(super) type_oid: u32,
}

/// The values of a row, as text.
pub(super) type Row = Vec<Option<String>>;

/// The result of a statement.
#[derive(Debug, Default, Serialize)]
pub(crate) struct ResultSet {
    /// `None`: the statement returns no rows.
    pub(super) columns: Option<Vec<Column>>,
    pub(super) rows: Vec<Row>,
    /// `None`: the statement has failed after it had begun to return rows.
    pub(super) tag: Option<String>,
    /// With those that are left out.
    pub(super) row_count: u64,
    /// Whether rows are left out, or values shortened.
    pub(super) is_cut: bool,
}

/// The state of a session's transaction block.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Transaction {
    #[default]
    Idle,
    Open,
    Failed,
}

/// The answer to a text with any number of statements.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Answer {
    pub(super) results: Vec<ResultSet>,
    pub(super) notices: Vec<Note>,
    pub(super) error: Option<Note>,
    pub(super) transaction: Transaction,
    /// Whether the session has ended.
    pub(super) is_ended: bool,
}

/// Collects an answer within the limits.
pub(super) struct Collector {
    answer: Answer,
    /// The result whose tag has not come yet.
    current: Option<ResultSet>,
    /// The row limit of each result.
    row_limit: usize,
    room_bytes: usize,
    omitted_results: u64,
    omitted_notices: u64,
}

impl Collector {
    pub(super) fn new(row_limit: usize) -> Self {
        Self {
            answer: Answer::default(),
            current: None,
            row_limit,
            room_bytes: ANSWER_BYTES,
            omitted_results: 0,
            omitted_notices: 0,
        }
    }

    /// Uses up room, unless there is not enough.
    fn fits(&mut self, bytes: usize) -> bool {
        let rest = self.room_bytes.checked_sub(bytes);
        self.room_bytes = rest.unwrap_or(self.room_bytes);
        rest.is_some()
    }

    /// Begins a result with rows.
    pub(super) fn begin(&mut self, mut columns: Vec<Column>) {
        let bytes = columns
            .iter()
            .map(|column| json_bytes(&column.name) + OVERHEAD_BYTES);
        let is_cut = !self.fits(bytes.sum());
        if is_cut {
            columns.clear();
            self.room_bytes = 0;
        }
        self.current = Some(ResultSet {
            columns: Some(columns),
            is_cut,
            ..ResultSet::default()
        });
    }

    /// How many bytes the next row may have. `None`: it is only counted, because the limit is
    /// reached, or because a gap would hide that an earlier one is missing.
    pub(super) fn room_for_row(&self) -> Option<usize> {
        let result = self.current.as_ref()?;
        let is_whole = result.rows.len() as u64 == result.row_count;
        (is_whole && result.rows.len() < self.row_limit).then_some(self.room_bytes)
    }

    /// Adds a row, if it fits. `is_shortened`: one of its values is.
    pub(super) fn add_row(&mut self, row: Row, is_shortened: bool) {
        let texts: usize = row.iter().flatten().map(|text| json_bytes(text)).sum();
        if !self.fits(texts + (1 + row.len()) * OVERHEAD_BYTES) {
            return self.omit_row();
        }
        let result = self.current.get_or_insert_default();
        result.rows.push(row);
        result.row_count += 1;
        result.is_cut |= is_shortened;
    }

    pub(super) fn omit_row(&mut self) {
        let result = self.current.get_or_insert_default();
        result.row_count += 1;
        result.is_cut = true;
    }

    /// Ends a statement.
    pub(super) fn complete(&mut self, tag: String) {
        self.current.get_or_insert_default().tag = Some(tag);
        self.keep_current();
    }

    fn keep_current(&mut self) {
        match self.current.take() {
            Some(_) if self.answer.results.len() >= RESULTS => self.omitted_results += 1,
            result => self.answer.results.extend(result),
        }
    }

    pub(super) fn notice(&mut self, note: Note) {
        if self.answer.notices.len() < NOTICES && self.fits(note.bytes()) {
            self.answer.notices.push(note);
        } else {
            self.omitted_notices += 1;
        }
    }

    /// The first error is the cause of any other.
    pub(super) fn fail(&mut self, error: Note) {
        self.answer.error.get_or_insert(error);
    }

    /// `transaction`: `None` if the session has ended.
    pub(super) fn finish(mut self, transaction: Option<Transaction>) -> Answer {
        self.keep_current();
        for (count, what) in [
            (self.omitted_results, "results"),
            (self.omitted_notices, "notices"),
        ] {
            if count > 0 {
                let message = format!("{what} that are not shown: {count}");
                self.answer.notices.push(Note::new("WARNING", message));
            }
        }
        Answer {
            transaction: transaction.unwrap_or_default(),
            is_ended: transaction.is_none(),
            ..self.answer
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn collect(collector: &mut Collector, lengths: &[usize]) {
        collector.begin(Vec::new());
        for length in lengths {
            match collector.room_for_row() {
                Some(_) => collector.add_row(vec![Some("x".repeat(*length))], false),
                None => collector.omit_row(),
            }
        }
        collector.complete("SELECT".to_owned());
    }

    #[test]
    fn only_the_first_rows_are_kept_and_all_are_counted() {
        let mut collector = Collector::new(2);
        collect(&mut collector, &[1, 1, 1]);
        collect(&mut collector, &[1, 1]);
        collect(&mut collector, &[1, ANSWER_BYTES, 1]);
        let answer = collector.finish(Some(Transaction::Idle));
        let sizes = answer.results.iter();
        let sizes = sizes.map(|result| (result.rows.len(), result.row_count, result.is_cut));
        assert_eq!(Vec::from_iter(sizes), [(2, 3, true), (2, 2, false), (1, 3, true)]);
    }

    #[test]
    fn escapes_count_against_the_limit() {
        let text: String = (0..=u8::MAX).map(char::from).collect();
        assert_eq!(json_bytes(&text) + 2, serde_json::to_vec(&text).unwrap().len());
        let mut collector = Collector::new(100);
        collector.begin(Vec::new());
        for _ in 0..20 {
            collector.add_row(vec![Some("\u{1}".repeat(60_000))], false);
        }
        let answer = collector.finish(Some(Transaction::Idle));
        assert!(answer.results[0].is_cut && serde_json::to_vec(&answer).unwrap().len() <= ANSWER_BYTES);
    }

    #[test]
    fn omitted_results_and_notices_are_reported() {
        let mut collector = Collector::new(1);
        for _ in 0..RESULTS + 5 {
            collector.notice(Note::new("NOTICE", "again"));
            collector.complete("DO".to_owned());
        }
        let answer = collector.finish(None);
        assert!(answer.is_ended && answer.results.len() == RESULTS);
        let last = Vec::from_iter(answer.notices[NOTICES..].iter().map(|note| note.message.as_str()));
        assert_eq!(
            last,
            ["results that are not shown: 5", "notices that are not shown: 805"]
        );
    }

    #[test]
    fn a_cut_error_keeps_its_first_fields() {
        let note = Note::parse(b"SERROR\0C42601\0P8\0Msyntax err");
        assert_eq!((note.code.as_str(), note.position), ("42601", Some(8)));
        assert_eq!(note.message, "syntax err");
    }
}
