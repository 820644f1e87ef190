//! `lquery`: a pattern for a whole path, such as `top.*{1,2}.!a|b*`.

use std::fmt;

use super::{MAX_LABELS, Scanner, Word, check_count, is_in_label, received, send};
use crate::interrupt::tick;
use crate::scan::Scan;
use crate::types::opaque::Codec;
use crate::{SqlError, SqlResult};

pub(in crate::types) const CODEC: Codec = Codec {
    input,
    output: super::as_stored,
    receive: |bytes| input(received(bytes)?).ok(),
    send: |bytes, out| send(bytes, super::as_stored, out),
};

/// A pattern's items, which dots separate.
#[derive(Debug)]
pub struct Pattern<'a>(pub Vec<Item<'a>>);

/// What matches some labels in a row.
#[derive(Debug)]
pub struct Item<'a> {
    /// The alternatives. `*` has none, and matches any label.
    pub words: Vec<Word<'a>>,
    /// Whether it matches the labels that no alternative matches.
    pub is_negated: bool,
    /// The least and the most labels, if they are written.
    quantifier: Option<(usize, usize)>,
}

fn input(text: &str) -> SqlResult<Vec<u8>> {
    let pattern = Pattern::parse(text)?;
    Ok(Vec::from_iter(pattern.0.iter().map(Item::to_string))
        .join(".")
        .into())
}

impl<'a> Pattern<'a> {
    /// Reads a written or a stored pattern.
    pub fn parse(text: &'a str) -> SqlResult<Self> {
        check_count(text, "lquery items")?;
        let mut scanner = Scanner::new("lquery", text);
        let mut items = vec![Item::read(&mut scanner)?];
        while scanner.has_next_item()? {
            items.push(Item::read(&mut scanner)?);
        }
        Ok(Self(items))
    }

    /// Whether it matches a path. It follows all ways of matching at once, so each item tests a
    /// label at most twice.
    pub fn matches(&self, labels: &[&str]) -> bool {
        // The numbers of labels that the items so far can match, in ascending order.
        let (mut reached, mut next) = (vec![0], Vec::new());
        for item in &self.0 {
            let (least, most) = item.counts();
            // The item matches all labels from the current start up to here.
            let mut end = 0;
            for start in reached.drain(..) {
                tick(8);
                end = end.max(start);
                while end - start < most && labels.get(end).is_some_and(|label| item.matches(label)) {
                    end += 1;
                }
                let unknown = next.last().map_or(0, |last| last + 1);
                next.extend((start + least).max(unknown)..=end);
            }
            std::mem::swap(&mut reached, &mut next);
        }
        reached.last() == Some(&labels.len())
    }
}

impl<'a> Item<'a> {
    fn read(scanner: &mut Scanner<'a>) -> SqlResult<Self> {
        let is_negated = scanner.rest.eat("!");
        if is_negated && !scanner.rest.starts_with(is_in_label) {
            let is_empty =
                scanner.rest.is_empty() || scanner.rest.starts_with(['.', '|', '{', '%', '@', '*']);
            let error = scanner.error_here();
            return Err(if is_empty {
                error.detail("Empty labels are not allowed.")
            } else {
                error
            });
        }
        let mut words = Vec::new();
        let mut has_more = !scanner.rest.eat("*");
        while has_more {
            if words.len() == MAX_LABELS {
                return Err(SqlError::over_limit("lquery level has too many variants")
                    .detail(format!("An item can have {MAX_LABELS} alternatives.")));
            }
            words.push(scanner.word()?);
            has_more = scanner.rest.eat("|");
        }
        let quantifier = scanner.rest.eat("{").then(|| quantifier(scanner)).transpose()?;
        Ok(Self {
            words,
            is_negated,
            quantifier,
        })
    }

    /// The least and the most labels that it matches.
    pub fn counts(&self) -> (usize, usize) {
        let implied = if self.words.is_empty() {
            (0, MAX_LABELS)
        } else {
            (1, 1)
        };
        self.quantifier.unwrap_or(implied)
    }

    fn matches(&self, label: &str) -> bool {
        self.words.is_empty() || self.words.iter().any(|word| word.matches(label)) != self.is_negated
    }
}

/// What follows `{`.
fn quantifier(scanner: &mut Scanner<'_>) -> SqlResult<(usize, usize)> {
    let least = limit(scanner, "Low", 0)?;
    let most = match scanner.rest.eat(",") {
        true => limit(scanner, "High", least.unwrap_or(0))?.or(Some(MAX_LABELS)),
        false => least,
    };
    let most = most.filter(|_| scanner.rest.eat("}"));
    Ok((least.unwrap_or(0), most.ok_or_else(|| scanner.unexpected())?))
}

fn limit(scanner: &mut Scanner<'_>, which: &str, least: usize) -> SqlResult<Option<usize>> {
    let digits = scanner.rest.digits();
    let position = || scanner.position() - digits.len();
    match digits.parse() {
        _ if digits.is_empty() => Ok(None),
        Ok(most) if most < least => Err(SqlError::syntax("lquery syntax error").detail(format!(
            "Low limit ({least}) is greater than high limit ({most}), at character {}.",
            position()
        ))),
        Ok(limit @ ..=MAX_LABELS) => Ok(Some(limit)),
        _ => Err(SqlError::over_limit("lquery syntax error").detail(format!(
            "{which} limit ({digits}) exceeds the maximum allowed ({MAX_LABELS}), at character {}.",
            position()
        ))),
    }
}

impl fmt::Display for Item<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.words.is_empty() {
            f.write_str("*")?;
        }
        let mut before = if self.is_negated { "!" } else { "" };
        for word in &self.words {
            tick(16);
            write!(f, "{before}{word}")?;
            before = "|";
        }
        match self.quantifier {
            None => Ok(()),
            Some((least, most)) if least == most => write!(f, "{{{least}}}"),
            Some((0, MAX_LABELS)) if self.words.is_empty() => Ok(()),
            Some((0, MAX_LABELS)) => f.write_str("{,}"),
            Some((0, most)) => write!(f, "{{,{most}}}"),
            Some((least, MAX_LABELS)) => write!(f, "{{{least},}}"),
            Some((least, most)) => write!(f, "{{{least},{most}}}"),
        }
    }
}
