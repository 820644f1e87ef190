//! Names of types.

use meridian_sql_types::SqlResult;
use meridian_sql_types::error::state;

use super::Parser;
use super::names::built_in;
use super::primary::literal;
use crate::ast::*;

const FIELDS: [(&str, IntervalField); 6] = [
    ("year", IntervalField::Year),
    ("month", IntervalField::Month),
    ("day", IntervalField::Day),
    ("hour", IntervalField::Hour),
    ("minute", IntervalField::Minute),
    ("second", IntervalField::Second),
];

impl Parser<'_> {
    pub(crate) fn type_name(&mut self) -> SqlResult<TypeName> {
        let setof = self.eat("setof");
        let is_interval = self.at("interval");
        let mut type_name = if self.at_standard_type() {
            self.standard_type(true)?
        } else {
            let first = self.word(self.at_function_name())?;
            let name = self.qualified_from(first)?;
            let mut type_name = TypeName {
                modifiers: self.optional_tuple(Self::number_or_expr)?,
                ..TypeName::new(name)
            };
            if self.is_legacy() {
                crate::legacy::translate_type(&mut type_name);
            }
            type_name
        };
        if is_interval {
            self.interval_fields(&mut type_name)?;
        }
        type_name.setof = setof;
        if self.eat("array") {
            let bound = self.after("[", Self::integer)?;
            if bound.is_some() {
                self.expect("]")?;
            }
            type_name.array_bounds.push(bound);
            return Ok(type_name);
        }
        while self.eat("[") {
            type_name
                .array_bounds
                .push(self.when(!self.at("]"), Self::integer)?);
            self.expect("]")?;
        }
        Ok(type_name)
    }

    /// Whether a type comes next that is spelled with keywords.
    pub(super) fn at_standard_type(&self) -> bool {
        match self.peek(0) {
            "int" | "integer" | "smallint" | "bigint" | "real" | "float" | "decimal" | "dec" | "numeric"
            | "boolean" | "bit" | "character" | "char" | "varchar" | "national" | "nchar" | "time"
            | "timestamp" | "interval" => true,
            "double" => self.peek(1) == "precision",
            _ => false,
        }
    }

    /// `char` and `bit` have a default length of 1, except before a literal.
    pub(super) fn standard_type(&mut self, has_default_length: bool) -> SqlResult<TypeName> {
        let location = self.location();
        let first = self.advance();
        if first == "national" {
            self.expect_any(&["character", "char"])?;
        }
        let mut name = match first {
            "int" | "integer" => "int4",
            "smallint" => "int2",
            "bigint" => "int8",
            "real" => "float4",
            "double" => self.expect("precision").map(|()| "float8")?,
            "float" => self.float_type()?,
            "decimal" | "dec" => "numeric",
            "boolean" => "bool",
            "bit" if self.eat("varying") => "varbit",
            "character" | "char" | "national" | "nchar" => {
                if self.eat("varying") {
                    "varchar"
                } else {
                    "bpchar"
                }
            }
            same => same,
        };
        let mut modifiers = match name {
            "numeric" | "bit" | "varbit" => self.optional_tuple(Self::number_or_expr)?,
            "varchar" | "bpchar" | "time" | "timestamp" | "interval" => self.integer_modifier()?,
            // A display width, as in `INT(11)`, had no effect.
            _ if self.is_legacy() => self.precision().map(|_| Vec::new())?,
            _ => Vec::new(),
        };
        if matches!(name, "bit" | "bpchar") && has_default_length && modifiers.is_empty() {
            modifiers.push(literal(Literal::Integer(1), Location::NONE));
        }
        if matches!(name, "time" | "timestamp")
            && !self.eat_phrase("without time zone")
            && self.peek(1) == "time"
            && self.eat("with")
        {
            self.expect("time zone")?;
            name = if name == "time" { "timetz" } else { "timestamptz" };
        }
        Ok(TypeName {
            modifiers,
            ..TypeName::new(built_in(name, location))
        })
    }

    fn integer_modifier(&mut self) -> SqlResult<Vec<Expr>> {
        let location = Location(self.token(1).start);
        Ok(Vec::from_iter(
            self.precision()?
                .map(|value| literal(Literal::Integer(value.into()), location)),
        ))
    }

    fn float_type(&mut self) -> SqlResult<&'static str> {
        let location = Location(self.token(1).start);
        let message = match self.precision()? {
            Some(0) if !self.is_legacy() => "precision for type float must be at least 1 bit",
            Some(54..) if !self.is_legacy() => "precision for type float must be less than 54 bits",
            Some(..=24) => return Ok("float4"),
            _ => return Ok("float8"),
        };
        Err(self.error(location, state::INVALID_PARAMETER_VALUE, message))
    }

    /// `[DAY [TO SECOND [(3)]]]` and the like, which cannot follow `INTERVAL(3)`.
    pub(super) fn interval_fields(&mut self, type_name: &mut TypeName) -> SqlResult<()> {
        if !type_name.modifiers.is_empty() {
            return Ok(());
        }
        let Some(first) = self.choice(&FIELDS) else {
            return Ok(());
        };
        let later = match first {
            IntervalField::Year => &FIELDS[1..2],
            IntervalField::Month => &[],
            _ => &FIELDS[first as usize + 1..],
        };
        let last = if !later.is_empty() && self.eat("to") {
            self.expect_choice(later)?
        } else {
            first
        };
        if last == IntervalField::Second {
            type_name.modifiers = self.integer_modifier()?;
        }
        type_name.interval_fields = Some((first, last));
        Ok(())
    }
}
