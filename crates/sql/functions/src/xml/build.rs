//! The functions behind XMLELEMENT and the other constructs of SQL/XML.
//!
//! The binder calls them directly. Names arrive as valid names of XML.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::print::Escape;
use super::xml_text;
use crate::Accumulator;
use crate::args::{any, boolean, check_bytes, reserve, text};
use crate::json::build::write_json;
use meridian_sql_types::error::state;
use meridian_sql_types::interrupt::{Pace, spend};
use meridian_sql_types::memory::size;
use meridian_sql_types::types::text as text_form;
use meridian_sql_types::types::xml::{self, Declaration, Form};
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

/// The bytes in a line of Base64.
const LINE_BYTES: usize = 54;

/// Appends a value as SQL/XML maps it. `escape` applies to values that are not `xml` themselves.
fn write_value(value: &Datum, escape: Escape, context: &Context, out: &mut String) -> SqlResult<()> {
    spend(16 + value.steps())?;
    let shown = || text_form::to_string(value, value.type_of().into(), context);
    match value {
        Datum::Opaque(Oid::XML, _) => out.push_str(&shown()),
        Datum::Bool(value) => out.push_str(if *value { "true" } else { "false" }),
        Datum::Array(array) => {
            for element in array.values.iter().filter(|element| !element.is_null()) {
                out.push_str("<element>");
                write_value(element, Escape::Value, context, out)?;
                out.push_str("</element>");
            }
        }
        Datum::Date(_) | Datum::Timestamp(_) | Datum::TimestampTz(_) => {
            // JSON has the formats of XML Schema too.
            let mut quoted = String::new();
            write_json(value, value.type_of(), context, &mut quoted);
            if quoted.contains("infinity") {
                let kind = if matches!(value, Datum::Date(_)) {
                    "date"
                } else {
                    "timestamp"
                };
                return Err(SqlError::datetime_overflow(format!("{kind} out of range"))
                    .detail(format!("XML does not support infinite {kind} values.")));
            }
            out.push_str(quoted.trim_matches('"'));
        }
        Datum::Bytea(bytes) if context.settings.text("xmlbinary") == "hex" => {
            let digits = bytes.iter().paced().flat_map(|byte| [byte >> 4, byte & 15]);
            out.extend(digits.map(|digit| char::from(b"0123456789ABCDEF"[usize::from(digit)])));
        }
        Datum::Bytea(bytes) => {
            for (number, line) in bytes.chunks(LINE_BYTES).enumerate() {
                spend(LINE_BYTES)?;
                out.push_str(if number > 0 { "\r\n" } else { "" });
                STANDARD.encode_string(line, out);
            }
        }
        _ => escape.write(&shown(), context, out)?,
    }
    Ok(())
}

/// A value of any type as the content of an element.
pub fn content(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (value, mut out) = (any(args, 0)?, String::new());
    let _memory = reserve(context, size::written(value, 0))?;
    write_value(value, Escape::Value, context, &mut out)?;
    Ok(xml::datum(&out))
}

/// The text ` name="value"` for a name and a value of any type.
pub fn attribute(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let _memory = reserve(context, size::written(any(args, 1)?, 0))?;
    let (mut value, mut out) = (String::new(), format!(" {}=\"", text(args, 0)?));
    write_value(any(args, 1)?, Escape::Nothing, context, &mut value)?;
    Escape::Attribute.write(&value, context, &mut out)?;
    Ok(Datum::text(out + "\""))
}

/// An element of a name, the texts of its attributes, and its contents. NULLs are left out.
pub fn element(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let _memory = reserve(context, args.iter().map(Datum::steps).sum())?;
    let (name, mut out) = (text(args, 0)?, String::from("<"));
    out.extend(args.iter().filter_map(Datum::as_text));
    let contents = Vec::from_iter((1..args.len()).filter_map(|index| match &args[index] {
        Datum::Opaque(_, bytes) => Some(xml::stored(bytes)),
        _ => None,
    }));
    match contents.is_empty() {
        true => out.push_str("/>"),
        false => out.extend([">"].into_iter().chain(contents).chain(["</", name, ">"])),
    }
    Ok(xml::datum(&out))
}

/// Joined values. Their declaration keeps what all of them declare.
#[derive(Default)]
pub(super) struct Concatenation {
    /// `None` before the first value.
    body: Option<String>,
    version: Option<String>,
    is_standalone: Option<bool>,
}

impl Accumulator for Concatenation {
    fn add(&mut self, args: &[Datum]) -> SqlResult<()> {
        let (declaration, rest) = Declaration::split(xml_text(args, 0)?);
        if self.body.is_none() {
            self.version = declaration.version.map(str::to_owned);
            self.is_standalone = declaration.is_standalone;
        }
        self.version
            .take_if(|version| Some(version.as_str()) != declaration.version);
        self.is_standalone = self
            .is_standalone
            .zip(declaration.is_standalone)
            .map(|(a, b)| a && b);
        let body = self.body.get_or_insert_default();
        check_bytes(body.len() + rest.len())?;
        body.push_str(rest);
        Ok(())
    }

    fn result(&self, _: &Context) -> SqlResult<Datum> {
        let declaration = Declaration {
            version: self.version.as_deref(),
            encoding: None,
            is_standalone: self.is_standalone,
        };
        Ok(self
            .body
            .as_ref()
            .map_or(Datum::Null, |body| xml::datum(&format!("{declaration}{body}"))))
    }

    fn bytes(&self) -> usize {
        64 + size::COPIES * self.body.as_ref().map_or(0, String::len)
    }
}

/// XMLCONCAT. NULLs are left out.
pub fn concatenate(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let _memory = reserve(context, args.iter().map(Datum::steps).sum())?;
    let mut all = Concatenation::default();
    for value in args.iter().filter(|value| !value.is_null()) {
        all.add(std::slice::from_ref(value))?;
    }
    all.result(context)
}

/// XMLPARSE of a text, which has to be a document if the second argument says so.
pub fn parse(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    xml::parse(
        text(args, 0)?,
        if boolean(args, 1)? {
            Form::Document
        } else {
            Form::Content
        },
    )
}

/// IS DOCUMENT
pub fn is_document(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    xml::is_well_formed(xml_text(args, 0)?, Form::Document).map(Datum::Bool)
}

/// The text for XMLSERIALIZE, which has to be a document if the second argument says so.
pub fn serialize(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let text = xml_text(args, 0)?;
    if boolean(args, 1)? && !xml::is_well_formed(text, Form::Document)? {
        return Err(SqlError::new(state::NOT_AN_XML_DOCUMENT, "not an XML document"));
    }
    Ok(Datum::text(text))
}

/// XMLPI of a target and perhaps a text.
pub fn instruction(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let target = text(args, 0)?;
    match args.get(1).and_then(Datum::as_text) {
        None => Ok(xml::datum(&format!("<?{target}?>"))),
        Some(data) if data.contains("?>") => Err(SqlError::new(
            state::INVALID_XML_PROCESSING_INSTRUCTION,
            "invalid XML processing instruction",
        )
        .detail("XML processing instruction cannot contain \"?>\".")),
        Some(data) => Ok(xml::datum(&format!(
            "<?{target} {}?>",
            data.trim_start_matches(' ')
        ))),
    }
}

/// XMLROOT of a value, a version, and perhaps whether it is standalone. NULL means NO VALUE.
pub fn root(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    if any(args, 0)?.is_null() {
        return Ok(Datum::Null);
    }
    let (old, rest) = Declaration::split(xml_text(args, 0)?);
    let declaration = Declaration {
        version: any(args, 1)?.as_text(),
        encoding: None,
        is_standalone: args.get(2).map_or(old.is_standalone, Datum::as_bool),
    };
    Ok(xml::datum(&format!("{declaration}{rest}")))
}
