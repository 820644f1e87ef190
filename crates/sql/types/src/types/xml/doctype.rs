//! The document type declaration. Only its entities matter, and nothing external is ever read.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::reader::MAX_ENTITY_DEPTH;
use super::scanner::{Scanner, numbered_character};
use crate::scan::Scan;

/// The general entities of a document.
#[derive(Default)]
pub(super) struct Entities {
    /// The replacement texts. That of an external entity is empty.
    declared: BTreeMap<String, Rc<str>>,
    /// The texts of the parameter entities. Each is emptied when it is read, which bounds the work:
    /// a repeated declaration has no effect.
    parameters: BTreeMap<String, String>,
    /// Whether declarations may have been left unread, so that any name may be an entity.
    is_incomplete: bool,
}

impl Entities {
    /// Reads `<!DOCTYPE …>`; `None` if it is malformed.
    pub(super) fn of(doctype: &str) -> Option<Self> {
        let mut scanner = Scanner(doctype.strip_prefix("<!DOCTYPE")?);
        scanner.spaces();
        scanner.name()?;
        scanner.spaces();
        let mut entities = Self {
            is_incomplete: skip_external_id(&mut scanner)?,
            ..Self::default()
        };
        if scanner.0.eat("[") {
            entities.declarations(&mut scanner, 0)?;
            scanner.0.eat("]").then(|| scanner.spaces())?;
        }
        (scanner.0 == ">").then_some(entities)
    }

    /// The replacement text of an entity; `None` if there is no such entity.
    pub(super) fn get(&self, name: &str) -> Option<Rc<str>> {
        let unknown = || self.is_incomplete.then(Rc::default);
        self.declared.get(name).cloned().or_else(unknown)
    }

    /// Reads up to `]` or the end, within `level` parameter entities.
    fn declarations(&mut self, scanner: &mut Scanner<'_>, level: usize) -> Option<()> {
        scanner.spaces();
        while !scanner.0.is_empty() && !scanner.0.starts_with(']') {
            self.declaration(scanner, level)?;
            scanner.spaces();
        }
        Some(())
    }

    fn declaration(&mut self, scanner: &mut Scanner<'_>, level: usize) -> Option<()> {
        if scanner.0.eat("<!--") {
            scanner.until("--")?;
            scanner.0.eat(">").then_some(())
        } else if scanner.0.eat("<?") {
            scanner.until("?>").map(drop)
        } else if scanner.0.eat("%") {
            self.is_incomplete = true;
            let name = scanner.name().filter(|_| level < MAX_ENTITY_DEPTH)?;
            let text = self.parameters.get_mut(name).map(std::mem::take);
            let mut inner = Scanner(text.as_deref().unwrap_or_default());
            self.declarations(&mut inner, level + 1)?;
            (inner.0.is_empty() && scanner.0.eat(";")).then_some(())
        } else if scanner.0.eat("<!ENTITY") {
            self.entity(scanner)
        } else {
            let keywords = ["<!ELEMENT", "<!ATTLIST", "<!NOTATION"];
            keywords.into_iter().find(|keyword| scanner.0.eat(keyword))?;
            skip_to_end(scanner)
        }
    }

    fn entity(&mut self, scanner: &mut Scanner<'_>) -> Option<()> {
        let is_parameter = scanner.spaces().then(|| scanner.0.eat("%"))?;
        scanner.spaces();
        let name = scanner.name()?;
        scanner.spaces();
        let text = match skip_external_id(scanner)? {
            true => skip_to_end(scanner).map(|()| String::new())?,
            false => {
                let literal = scanner.quoted()?;
                scanner.spaces();
                replacement_text(literal).filter(|_| scanner.0.eat(">"))?
            }
        };
        if is_parameter {
            self.parameters.entry(name.to_owned()).or_insert(text);
        } else {
            self.declared
                .entry(name.to_owned())
                .or_insert_with(|| text.into());
        }
        Some(())
    }
}

/// Whether `SYSTEM "…"` or `PUBLIC "…" "…"` came next; `None` if it is malformed.
fn skip_external_id(scanner: &mut Scanner<'_>) -> Option<bool> {
    let forms = [("SYSTEM", 1), ("PUBLIC", 2)];
    let literals = forms
        .into_iter()
        .find(|(word, _)| scanner.0.eat(word))
        .map_or(0, |(_, count)| count);
    for _ in 0..literals {
        scanner.spaces().then(|| scanner.quoted())??;
    }
    scanner.spaces();
    Some(literals > 0)
}

fn skip_to_end(scanner: &mut Scanner<'_>) -> Option<()> {
    loop {
        scanner.0.take_while(|c| !matches!(c, '"' | '\'' | '<' | '>'));
        if scanner.0.eat(">") {
            return Some(());
        }
        scanner.quoted()?;
    }
}

/// References to characters are replaced at the declaration, and those to entities at each use.
fn replacement_text(literal: &str) -> Option<String> {
    let (mut scanner, mut text) = (Scanner(literal), String::new());
    while let Some(before) = scanner.until("&") {
        text.push_str(before);
        if scanner.0.eat("#") {
            text.push(numbered_character(scanner.until(";")?)?);
        } else {
            let name = scanner.name()?;
            scanner.0.eat(";").then(|| text.extend(["&", name, ";"]))?;
        }
    }
    Some(text + scanner.0)
}
