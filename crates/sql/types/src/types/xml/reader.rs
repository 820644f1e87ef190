//! Checks that a text is well-formed, and reports its parts.
//!
//! `quick-xml` finds the markup and pairs the tags. The rules for names, characters, entities and
//! the top level are checked here. Namespaces are not: a value may use an undeclared prefix.

use std::borrow::Cow;
use std::rc::Rc;

use quick_xml::events::Event;

use super::doctype::Entities;
use super::scanner::{Scanner, is_character, is_space, numbered_character};
use super::{Declaration, Form};
use crate::interrupt::{Pace, spend};
use crate::scan::Scan;
use crate::stack::with_stack;
use crate::{SqlError, SqlResult};

/// The most levels of elements, as in PostgreSQL.
const MAX_DEPTH: usize = 256;
pub(super) const MAX_ENTITY_DEPTH: usize = 20;
const MAX_ATTRIBUTES: usize = 65_535;
/// Entities may add so many bytes, and [`EXPANSION_FACTOR`] times the size of the text.
const EXPANSION_BYTES: usize = 1 << 20;
const EXPANSION_FACTOR: usize = 5;
const BYTE_ORDER_MARK: char = '\u{feff}';

/// A part of a value, with its references replaced.
#[derive(Clone, Copy, Debug)]
pub enum Part<'a> {
    /// The start of an element, with its name and attributes.
    Start(&'a str, &'a [(&'a str, String)]),
    /// The end of the innermost element.
    End,
    /// Characters. Several such parts can follow each other.
    Text(&'a str),
    /// The content of a CDATA section.
    Section(&'a str),
    /// The content of a comment.
    Comment(&'a str),
    /// A processing instruction, with its target and its data.
    Instruction(&'a str, &'a str),
    /// The whole document type declaration.
    Doctype(&'a str),
}

/// Gives the parts of a text to `take`. It fails with 2200M or 2200N where the text is malformed.
pub fn read(text: &str, form: Form, take: &mut dyn FnMut(Part<'_>) -> SqlResult<()>) -> SqlResult<()> {
    let text = match text.contains('\r') {
        true => Cow::Owned(text.replace("\r\n", "\n").replace('\r', "\n")),
        false => Cow::Borrowed(text),
    };
    let (_, body) = Declaration::split(text.trim_start_matches(BYTE_ORDER_MARK));
    let mut reader = Reader {
        text: &text,
        offset: text.len() - body.len(),
        form,
        top: Top::Prolog,
        is_document: form == Form::Document,
        depth: 0,
        entities: None,
        expansion_left: EXPANSION_BYTES + EXPANSION_FACTOR * text.len(),
        take,
    };
    if let Some((offset, c)) = text.char_indices().paced().find(|(_, c)| !is_character(*c)) {
        reader.offset = offset;
        return Err(reader.error(&format!("the character U+{:04X} is not allowed", u32::from(c))));
    }
    reader.content(body, 0)?;
    reader.require(
        !reader.is_document || reader.top == Top::AfterContent,
        "a document needs an element",
    )
}

/// What the top level has had so far.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Top {
    /// Neither an element nor text.
    Prolog,
    AfterContent,
}

/// What a reference stands for.
enum Referent {
    Character(char),
    Entity(Rc<str>),
}

struct Reader<'a> {
    text: &'a str,
    /// Where in `text` the current part begins, for errors.
    offset: usize,
    form: Form,
    top: Top,
    /// Content that declares a document type is a document too.
    is_document: bool,
    depth: usize,
    entities: Option<Entities>,
    expansion_left: usize,
    take: &'a mut dyn FnMut(Part<'_>) -> SqlResult<()>,
}

impl Reader<'_> {
    fn error(&self, why: &str) -> SqlError {
        let line = self
            .text
            .bytes()
            .take(self.offset)
            .filter(|byte| *byte == b'\n')
            .count()
            + 1;
        self.form.error().detail(format!("line {line}: {why:.200}"))
    }

    fn require(&self, is_valid: bool, why: &str) -> SqlResult<()> {
        is_valid.ok_or_else(|| self.error(why))
    }

    /// Reads the body of the text, or the replacement text of an entity within `level` others.
    fn content(&mut self, text: &str, level: usize) -> SqlResult<()> {
        let (text, depth) = (text.trim_start_matches(BYTE_ORDER_MARK), self.depth);
        let mut markup = quick_xml::Reader::from_str(text);
        markup.config_mut().check_comments = true;
        loop {
            let start = markup.buffer_position() as usize;
            if level == 0 {
                self.offset = self.text.len() - text.len() + start;
            }
            let event = markup
                .read_event()
                .map_err(|error| self.error(&error.to_string()))?;
            let written = text
                .get(start..markup.buffer_position() as usize)
                .unwrap_or_default();
            spend(64 + written.len())?;
            match event {
                Event::Start(tag) => self.start(&tag, level)?,
                Event::Empty(tag) => self.start(&tag, level).and_then(|()| self.end())?,
                Event::End(_) => self.end()?,
                Event::Text(text) => self.characters(&text)?,
                Event::CData(text) => self
                    .allow_text()
                    .and_then(|()| (self.take)(Part::Section(&text)))?,
                Event::GeneralRef(name) => self.reference(&name, level)?,
                Event::Comment(text) => (self.take)(Part::Comment(&text))?,
                Event::PI(text) => self.instruction(&text)?,
                Event::Decl(_) => {
                    return Err(self.error("the XML declaration is malformed, or not at the start"));
                }
                Event::DocType(_) => self.doctype(written)?,
                Event::Eof => return self.require(self.depth == depth, "an element is not closed"),
            }
        }
    }

    fn start(&mut self, tag: &str, level: usize) -> SqlResult<()> {
        let is_second_root = self.is_document && self.depth == 0 && self.top == Top::AfterContent;
        self.require(!is_second_root, "a document can have only one element at its top")?;
        if self.depth == MAX_DEPTH {
            return Err(self.error(&format!("elements are nested more than {MAX_DEPTH} deep")));
        }
        let (mut scanner, mut attributes) = (Scanner(tag), Vec::new());
        let name = scanner
            .name()
            .ok_or_else(|| self.error("an element has no valid name"))?;
        while let Some((name, written)) = scanner.attribute() {
            self.require(
                attributes.len() < MAX_ATTRIBUTES,
                "an element has too many attributes",
            )?;
            let mut value = String::new();
            self.attribute_value(written, level, &mut value)?;
            attributes.push((name, value));
        }
        scanner.spaces();
        self.require(scanner.0.is_empty(), "a name or an attribute is malformed")?;
        let mut names = Vec::from_iter(attributes.iter().map(|(name, _)| *name));
        names.sort_unstable();
        self.require(names.is_sorted_by(|a, b| a < b), "an attribute is repeated")?;
        (self.depth, self.top) = (self.depth + 1, Top::AfterContent);
        (self.take)(Part::Start(name, &attributes))
    }

    fn end(&mut self) -> SqlResult<()> {
        self.depth = self.depth.saturating_sub(1);
        (self.take)(Part::End)
    }

    fn attribute_value(&mut self, written: &str, level: usize, value: &mut String) -> SqlResult<()> {
        let mut scanner = Scanner(written);
        loop {
            let plain = scanner.0.take_while(|c| !matches!(c, '&' | '<'));
            value.extend(plain.chars().paced().map(|c| if is_space(c) { ' ' } else { c }));
            if scanner.0.is_empty() {
                return Ok(());
            }
            let name = scanner.0.eat("&").then(|| scanner.until(";")).flatten();
            let name = name.ok_or_else(|| self.error("an attribute has an unescaped < or &"))?;
            match self.resolve(name, level)? {
                Referent::Character(c) => value.push(c),
                Referent::Entity(text) => self.attribute_value(&text, level + 1, value)?,
            }
        }
    }

    fn characters(&mut self, text: &str) -> SqlResult<()> {
        if self.depth == 0 && text.chars().paced().all(is_space) {
            return if self.is_document {
                Ok(())
            } else {
                (self.take)(Part::Text(text))
            };
        }
        self.allow_text()?;
        self.require(!text.contains("]]>"), "text cannot contain ]]>")?;
        (self.take)(Part::Text(text))
    }

    fn allow_text(&mut self) -> SqlResult<()> {
        self.top = Top::AfterContent;
        self.require(
            self.depth > 0 || !self.is_document,
            "a document can have text only within its element",
        )
    }

    fn reference(&mut self, name: &str, level: usize) -> SqlResult<()> {
        self.allow_text()?;
        match self.resolve(name, level)? {
            Referent::Character(c) => (self.take)(Part::Text(c.encode_utf8(&mut [0; 4]))),
            Referent::Entity(text) => with_stack(|| self.content(&text, level + 1)),
        }
    }

    fn resolve(&mut self, name: &str, level: usize) -> SqlResult<Referent> {
        let character = match name {
            "lt" => Some('<'),
            "gt" => Some('>'),
            "amp" => Some('&'),
            "apos" => Some('\''),
            "quot" => Some('"'),
            _ => name.strip_prefix('#').and_then(numbered_character),
        };
        if let Some(c) = character {
            return Ok(Referent::Character(c));
        }
        let entities = self
            .entities
            .as_ref()
            .filter(|_| Scanner(name).name() == Some(name));
        let text = entities.and_then(|entities| entities.get(name));
        let text = text.ok_or_else(|| self.error(&format!("&{name:.100}; is not defined")))?;
        let is_bounded = level < MAX_ENTITY_DEPTH && text.len() <= self.expansion_left;
        self.require(
            is_bounded,
            "entities are nested too deeply, or expand to too much text",
        )?;
        self.expansion_left -= text.len();
        Ok(Referent::Entity(text))
    }

    fn instruction(&mut self, text: &str) -> SqlResult<()> {
        let mut scanner = Scanner(text);
        let target = scanner.name().filter(|name| !name.eq_ignore_ascii_case("xml"));
        let target = target.filter(|_| scanner.spaces() || scanner.0.is_empty());
        let target = target.ok_or_else(|| self.error("a processing instruction has no valid target"))?;
        (self.take)(Part::Instruction(target, scanner.0))
    }

    fn doctype(&mut self, written: &str) -> SqlResult<()> {
        let is_in_place = self.top == Top::Prolog && self.entities.is_none();
        self.require(
            is_in_place,
            "the document type must be declared once, at the start",
        )?;
        let entities = Entities::of(written).ok_or_else(|| self.error("the document type is malformed"))?;
        (self.entities, self.is_document) = (Some(entities), true);
        (self.take)(Part::Doctype(written))
    }
}
