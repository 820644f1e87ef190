//! `xml`: a well-formed document or piece of content, which is stored as it was written.

mod declaration;
mod doctype;
pub mod names;
mod reader;
mod scanner;

pub use declaration::Declaration;
pub use reader::{Part, read};
pub use scanner::is_space;

use super::opaque::Codec;
use crate::error::state;
use crate::{Context, Datum, Oid, SqlError, SqlResult};

pub(super) const CODEC: Codec = Codec {
    input: |text| check(text, Form::Content).map(|()| text.into()),
    output,
    receive,
    send: |bytes, out| {
        let mut text = String::new();
        output(bytes, &mut text);
        out.extend(text.as_bytes());
    },
};

/// What a text has to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// One element, with nothing but comments, instructions and a document type around it.
    Document,
    /// A document, or whatever an element can contain.
    Content,
}

impl Form {
    /// The setting `xmloption`.
    pub fn of(context: &Context) -> Self {
        match context.settings.text("xmloption") {
            "document" => Self::Document,
            _ => Self::Content,
        }
    }

    /// The error for a text that is not well-formed.
    fn error(self) -> SqlError {
        match self {
            Self::Document => SqlError::new(state::INVALID_XML_DOCUMENT, "invalid XML document"),
            Self::Content => SqlError::new(state::INVALID_XML_CONTENT, "invalid XML content"),
        }
    }
}

/// The value of a text that is known to be well-formed.
pub fn datum(text: &str) -> Datum {
    Datum::Opaque(Oid::XML, text.as_bytes().into())
}

/// The text of stored bytes.
pub fn stored(bytes: &[u8]) -> &str {
    str::from_utf8(bytes).unwrap_or_default()
}

/// The value of a text, which must be well-formed.
pub fn parse(text: &str, form: Form) -> SqlResult<Datum> {
    check(text, form).map(|()| datum(text))
}

/// Whether a text is well-formed. It fails only if the statement is interrupted.
pub fn is_well_formed(text: &str, form: Form) -> SqlResult<bool> {
    match check(text, form) {
        Err(error) if error.code == form.error().code => Ok(false),
        result => result.map(|()| true),
    }
}

fn check(text: &str, form: Form) -> SqlResult<()> {
    read(text, form, &mut |_| Ok(()))
}

/// Clients get the text in their own encoding, so the declaration loses the one that it names.
fn output(bytes: &[u8], out: &mut String) {
    let (declaration, rest) = Declaration::split(stored(bytes));
    let shown = declaration.to_string();
    out.push_str(&shown);
    out.push_str(
        rest.strip_prefix('\n')
            .filter(|_| shown.is_empty())
            .unwrap_or(rest),
    );
}

/// The binary form is in the encoding that it declares, and otherwise in UTF-8.
fn receive(bytes: &[u8]) -> Option<Vec<u8>> {
    let start = bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    let text = match Declaration::split(start).0.encoding {
        Some(name) => encoding_rs::Encoding::for_label(name.as_bytes())?
            .decode_without_bom_handling_and_without_replacement(bytes)?,
        None => str::from_utf8(bytes).ok()?.into(),
    };
    (CODEC.input)(&text).ok()
}
