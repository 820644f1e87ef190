//! Writes identifiers and literals as they appear in SQL, and `format`.

use super::args::{any, grow, text};
use super::strings::write;
use super::{Function, Volatility};
use meridian_sql_types::error::state;
use meridian_sql_types::memory::Scratch;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

/// The words that an identifier may not be without quotes. Sorted.
#[rustfmt::skip]
const RESERVED: &[&str] = &[
    "all", "analyse", "analyze", "and", "any", "array", "as", "asc", "asymmetric", "authorization",
    "between", "bigint", "binary", "bit", "boolean", "both", "case", "cast", "char", "character", "check",
    "coalesce", "collate", "collation", "column", "concurrently", "constraint", "create", "cross",
    "current_catalog", "current_date", "current_role", "current_schema", "current_time",
    "current_timestamp", "current_user", "dec", "decimal", "default", "deferrable", "desc", "distinct",
    "do", "else", "end", "except", "exists", "extract", "false", "fetch", "float", "for", "foreign",
    "freeze", "from", "full", "grant", "greatest", "group", "grouping", "having", "ilike", "in",
    "initially", "inner", "inout", "int", "integer", "intersect", "interval", "into", "is", "isnull",
    "join", "lateral", "leading", "least", "left", "like", "limit", "localtime", "localtimestamp",
    "national", "natural", "nchar", "none", "normalize", "not", "notnull", "null", "nullif", "numeric",
    "offset", "on", "only", "or", "order", "out", "outer", "overlaps", "overlay", "placing", "position",
    "precision", "primary", "real", "references", "returning", "right", "row", "select", "session_user",
    "setof", "similar", "smallint", "some", "substring", "symmetric", "table", "tablesample", "then",
    "time", "timestamp", "to", "trailing", "treat", "trim", "true", "union", "unique", "user", "using",
    "values", "varchar", "variadic", "verbose", "when", "where", "window", "with", "xmlattributes",
    "xmlconcat", "xmlelement", "xmlexists", "xmlforest", "xmlnamespaces", "xmlparse", "xmlpi", "xmlroot",
    "xmlserialize", "xmltable",
];

/// An identifier, with quotes only if it needs them.
pub fn identifier(name: &str) -> String {
    let is_plain = name.starts_with(|first: char| first.is_ascii_lowercase() || first == '_')
        && name
            .bytes()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'))
        && RESERVED.binary_search(&name).is_err();
    if is_plain {
        name.to_owned()
    } else {
        format!("\"{}\"", name.replace('"', "\"\""))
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

fn invalid(message: impl Into<String>) -> SqlError {
    SqlError::new(state::INVALID_PARAMETER_VALUE, message)
}

/// A place in the format where a value is inserted: `%[position$][-][width]type`.
#[derive(Default)]
struct Specifier {
    /// The argument, from 1; the next one if it is not given.
    position: Option<usize>,
    /// Whether spaces follow the value instead of preceding it.
    is_left: bool,
    width: Width,
}

/// The least number of characters of an inserted value.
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
        self.rest.chars().next().ok_or_else(|| {
            invalid("unterminated format() type specifier").hint("For a single \"%\" use \"%%\".")
        })
    }

    fn skip(&mut self, character: char) {
        self.rest = self.rest.get(character.len_utf8()..).unwrap_or_default();
    }

    fn take_if(&mut self, wanted: char) -> SqlResult<bool> {
        let is_next = self.peek()? == wanted;
        if is_next {
            self.skip(wanted);
        }
        Ok(is_next)
    }

    fn number(&mut self) -> SqlResult<Option<i32>> {
        let end = self
            .rest
            .find(|character: char| !character.is_ascii_digit())
            .unwrap_or(self.rest.len());
        if end == 0 {
            return Ok(None);
        }
        let (digits, rest) = self.rest.split_at(end);
        self.rest = rest;
        let number = digits
            .parse()
            .map_err(|_| SqlError::new(state::NUMERIC_VALUE_OUT_OF_RANGE, "number is out of range"))?;
        self.peek()?;
        Ok(Some(number))
    }

    fn specifier(&mut self) -> SqlResult<Specifier> {
        let position = |number: i32| match usize::try_from(number) {
            Ok(0) | Err(_) => Err(invalid(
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
                    return Err(invalid("width argument position must be ended by \"$\""));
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
            .ok_or_else(|| invalid("too few arguments for format()"))
    }
}

fn width_of(value: &Datum, context: &Context) -> SqlResult<i32> {
    if value.is_null() {
        return Ok(0);
    }
    let written = write(value, context);
    written.trim().parse().map_err(|_| {
        SqlError::new(
            state::INVALID_TEXT_REPRESENTATION,
            format!("invalid input syntax for type integer: \"{written}\""),
        )
    })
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
    let mut reader = Reader { rest: text(args, 0)? };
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
                invalid(format!("unrecognized format() type specifier \"{kind}\""))
                    .hint("For a single \"%\" use \"%%\"."),
            );
        }
        reader.skip(kind);
        let width = match specifier.width {
            Width::Fixed(width) => width,
            Width::Argument(position) => width_of(arguments.take(position)?, context)?,
        };
        let value = match (arguments.take(specifier.position)?, kind) {
            (Datum::Null, 's') => String::new(),
            (Datum::Null, 'L') => "NULL".to_owned(),
            (Datum::Null, _) => {
                return Err(SqlError::new(
                    state::NULL_VALUE_NOT_ALLOWED,
                    "null values cannot be formatted as an SQL identifier",
                ));
            }
            (value, 'I') => identifier(&write(value, context)),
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
    Function::new("quote_ident", &[Oid::TEXT], Oid::TEXT, |_, args| {
        Ok(Datum::text(identifier(text(args, 0)?)))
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
