//! Writes identifiers and literals as they appear in SQL, and `format`.

use super::args::{any, boolean, grow, text};
use super::strings::write;
use super::{Function, Volatility};
use meridian_sql_types::interrupt::tick;
use meridian_sql_types::memory::Scratch;
use meridian_sql_types::scan::Scan;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};
use meridian_sql_types::{limits, types};

pub use meridian_sql_types::keywords::quote_identifier as identifier;

/// The names that PostgreSQL 18 quotes, and 15 does not. `json` is left out, because it is also the
/// name of a type, and needs no quotes as that of a column.
const NEWER_KEYWORDS: [&str; 12] = [
    "json_array",
    "json_arrayagg",
    "json_exists",
    "json_object",
    "json_objectagg",
    "json_query",
    "json_scalar",
    "json_serialize",
    "json_table",
    "json_value",
    "merge_action",
    "system_user",
];

/// An identifier under the session's version and `quote_all_identifiers`.
pub fn identifier_in(name: &str, context: &Context) -> String {
    let is_keyword = context.postgres_version.is_18() && NEWER_KEYWORDS.contains(&name);
    match is_keyword || context.settings.is_on("quote_all_identifiers") {
        true => format!("\"{}\"", name.replace('"', "\"\"")),
        false => identifier(name),
    }
}

/// A string literal. One with a backslash begins with E, so that it means the same under all
/// settings.
pub fn literal(value: &str) -> String {
    let escaped = value.replace('\'', "''");
    if escaped.contains('\\') {
        format!("E'{}'", escaped.replace('\\', "\\\\"))
    } else {
        format!("'{escaped}'")
    }
}

fn quote_nullable(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    Ok(Datum::text(match any(args, 0)? {
        Datum::Null => "NULL".to_owned(),
        value => literal(&write(value, context)),
    }))
}

/// The identifier at the start of a text, and the rest.
fn first_identifier(text: &str) -> Option<(String, &str)> {
    let Some(mut rest) = text.strip_prefix('"') else {
        let is_letter = |c: char| c.is_ascii_alphabetic() || c == '_' || !c.is_ascii();
        let end = text.find(|c: char| !(is_letter(c) || c.is_ascii_digit() || c == '$'));
        let (name, rest) = text.split_at(end.unwrap_or(text.len()));
        return name
            .starts_with(is_letter)
            .then(|| (name.to_ascii_lowercase(), rest));
    };
    let mut name = String::new();
    loop {
        let (part, after) = rest.split_once('"')?;
        name += part;
        match after.strip_prefix('"') {
            Some(after) => rest = after,
            None => return (!name.is_empty()).then_some((name, after)),
        }
        name.push('"');
    }
}

fn parse_ident(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let whole = text(args, 0)?;
    let malformed = || SqlError::invalid_value(format!("string is not a valid identifier: \"{whole}\""));
    let (mut names, mut rest, mut scratch) = (Vec::new(), whole, context.memory.scratch());
    loop {
        let (name, after) = first_identifier(rest.trim_ascii()).ok_or_else(malformed)?;
        names.push(Datum::text(name));
        grow(&mut scratch, size_of_val(names.as_slice()))?;
        match after.trim_ascii().strip_prefix('.') {
            Some(after) => rest = after,
            None if !after.is_empty() && boolean(args, 1)? => return Err(malformed()),
            None => return Ok(Datum::array(Oid::TEXT, names)),
        }
    }
}

/// A format specifier: `%[position$][-][width]type`.
#[derive(Default)]
struct Specifier {
    /// The argument, from 1; the next one if it is not given.
    position: Option<usize>,
    /// Whether spaces follow the value instead of preceding it.
    is_left: bool,
    width: Width,
}

/// The minimum number of characters of an inserted value.
enum Width {
    Fixed(i32),
    /// The value of an argument; of the next one if it is not given.
    Argument(Option<usize>),
}

impl Default for Width {
    fn default() -> Self {
        Self::Fixed(0)
    }
}

/// Reads a format from left to right.
struct Reader<'a> {
    rest: &'a str,
}

impl Reader<'_> {
    fn peek(&self) -> SqlResult<char> {
        tick(4);
        self.rest.chars().next().ok_or_else(|| {
            SqlError::invalid_value("unterminated format() type specifier")
                .hint("For a single \"%\" use \"%%\".")
        })
    }

    fn take_if(&mut self, wanted: char) -> SqlResult<bool> {
        Ok(self.peek()? == wanted && self.rest.take_char().is_some())
    }

    fn number(&mut self) -> SqlResult<Option<i32>> {
        let digits = self.rest.digits();
        if digits.is_empty() {
            return Ok(None);
        }
        let number = digits
            .parse()
            .map_err(|_| SqlError::out_of_range("number is out of range"))?;
        self.peek()?;
        Ok(Some(number))
    }

    fn specifier(&mut self) -> SqlResult<Specifier> {
        let position = |number: i32| match usize::try_from(number) {
            Ok(0) | Err(_) => Err(SqlError::invalid_value(
                "format specifies argument 0, but arguments are numbered from 1",
            )),
            Ok(position) => Ok(Some(position)),
        };
        let mut specifier = Specifier::default();
        if let Some(number) = self.number()? {
            if !self.take_if('$')? {
                specifier.width = Width::Fixed(number);
                return Ok(specifier);
            }
            specifier.position = position(number)?;
        }
        while self.take_if('-')? {
            specifier.is_left = true;
        }
        if self.take_if('*')? {
            specifier.width = Width::Argument(None);
            if let Some(number) = self.number()? {
                if !self.take_if('$')? {
                    return Err(SqlError::invalid_value(
                        "width argument position must be ended by \"$\"",
                    ));
                }
                specifier.width = Width::Argument(position(number)?);
            }
        } else if let Some(number) = self.number()? {
            specifier.width = Width::Fixed(number);
        }
        self.peek()?;
        Ok(specifier)
    }
}

/// Hands out the arguments of `format`.
struct Arguments<'a> {
    values: &'a [Datum],
    next: usize,
}

impl<'a> Arguments<'a> {
    /// The argument with this position, from 1, or the next one.
    fn take(&mut self, position: Option<usize>) -> SqlResult<&'a Datum> {
        let position = position.unwrap_or(self.next);
        self.next = position + 1;
        self.values
            .get(position)
            .ok_or_else(|| SqlError::invalid_value("too few arguments for format()"))
    }
}

fn width_of(value: &Datum, context: &Context) -> SqlResult<i32> {
    if value.is_null() {
        return Ok(0);
    }
    let written = write(value, context);
    tick(written.len());
    written
        .trim()
        .parse()
        .map_err(|_| types::text::invalid("integer", &written))
}

/// Appends a value, with spaces up to the width. A negative width puts them behind it.
fn push_padded(
    result: &mut String,
    value: &str,
    width: i32,
    is_left: bool,
    scratch: &mut Scratch<'_>,
) -> SqlResult<()> {
    let spaces = (width.unsigned_abs() as usize).saturating_sub(value.chars().count());
    grow(scratch, result.len() + value.len() + spaces)?;
    let spaces = " ".repeat(spaces);
    if is_left || width < 0 {
        *result += value;
        *result += &spaces;
    } else {
        *result += &spaces;
        *result += value;
    }
    Ok(())
}

fn format(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    if any(args, 0)?.is_null() {
        return Ok(Datum::Null);
    }
    let mut reader = Reader {
        rest: limits::FORMAT.check(text(args, 0)?)?,
    };
    let mut arguments = Arguments {
        values: args,
        next: 1,
    };
    let (mut result, mut scratch) = (String::new(), context.memory.scratch());
    while let Some((before, rest)) = reader.rest.split_once('%') {
        result += before;
        reader.rest = rest;
        if reader.take_if('%')? {
            result.push('%');
            continue;
        }
        let specifier = reader.specifier()?;
        let kind = reader.peek()?;
        if !matches!(kind, 's' | 'I' | 'L') {
            return Err(
                SqlError::invalid_value(format!("unrecognized format() type specifier \"{kind}\""))
                    .hint("For a single \"%\" use \"%%\"."),
            );
        }
        reader.rest.take_char();
        let width = match specifier.width {
            Width::Fixed(width) => width,
            Width::Argument(position) => width_of(arguments.take(position)?, context)?,
        };
        let value = match (arguments.take(specifier.position)?, kind) {
            (Datum::Null, 's') => String::new(),
            (Datum::Null, 'L') => "NULL".to_owned(),
            (Datum::Null, _) => {
                return Err(SqlError::null_value(
                    "null values cannot be formatted as an SQL identifier",
                ));
            }
            (value, 'I') => identifier_in(&write(value, context), context),
            (value, 'L') => literal(&write(value, context)),
            (value, _) => write(value, context),
        };
        push_padded(&mut result, &value, width, specifier.is_left, &mut scratch)?;
    }
    result += reader.rest;
    Ok(Datum::text(result))
}

/// Functions that quote, and `format`.
pub const FUNCTIONS: &[Function] = &[
    Function::new("parse_ident", &[Oid::TEXT, Oid::BOOL], Oid(1009), parse_ident)
        .named(&["str", "strict"], &["true"]),
    Function::new("quote_ident", &[Oid::TEXT], Oid::TEXT, |context, args| {
        Ok(Datum::text(identifier_in(text(args, 0)?, context)))
    }),
    Function::new("quote_literal", &[Oid::TEXT], Oid::TEXT, quote_nullable),
    Function::new("quote_literal", &[Oid::ANYELEMENT], Oid::TEXT, quote_nullable)
        .volatility(Volatility::Stable),
    Function::new("quote_nullable", &[Oid::TEXT], Oid::TEXT, quote_nullable).with_nulls(),
    Function::new("quote_nullable", &[Oid::ANYELEMENT], Oid::TEXT, quote_nullable)
        .with_nulls()
        .volatility(Volatility::Stable),
    Function::new("format", &[Oid::TEXT], Oid::TEXT, format)
        .with_nulls()
        .volatility(Volatility::Stable),
    Function::new("format", &[Oid::TEXT, Oid::ANY], Oid::TEXT, format)
        .variadic()
        .with_nulls()
        .volatility(Volatility::Stable),
];
