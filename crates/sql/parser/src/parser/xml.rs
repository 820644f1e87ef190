//! The constructs of SQL/XML. They become calls, which [`Call::sql_syntax`] lists.

use meridian_sql_types::types::xml::names;
use meridian_sql_types::{SqlError, SqlResult};

use super::Parser;
use super::calls::built_in_call;
use super::names::built_in;
use super::primary::{cast, literal};
use crate::ast::*;

fn positional(value: Expr) -> Argument {
    Argument { name: None, value }
}

/// An argument that stands for keywords or a name, and is no value.
fn word(text: &str) -> Expr {
    literal(Literal::String(text.to_owned()), Location::NONE)
}

/// An argument that stands for a clause which was not written.
fn absent() -> Expr {
    Expr {
        kind: ExprKind::Default,
        location: Location::NONE,
    }
}

fn xml_call(name: &str, arguments: Vec<Argument>, location: Location) -> ExprKind {
    let mut call = built_in_call(name, Vec::new(), location);
    (call.arguments, call.sql_syntax) = (arguments, true);
    ExprKind::Call(call)
}

impl Parser<'_> {
    /// A construct whose keyword comes next.
    pub(super) fn xml_construct(&mut self) -> SqlResult<ExprKind> {
        let location = self.location();
        let name = self.advance();
        self.require(!matches!(name, "xmlattributes" | "xmlnamespaces" | "xmltable"))?;
        self.expect("(")?;
        let arguments = match name {
            "xmlelement" => self.xml_element()?,
            "xmlforest" => self.list(|parser| parser.xml_named("element"))?,
            _ => self.xml_values(name)?.into_iter().map(positional).collect(),
        };
        self.expect(")")?;
        Ok(xml_call(name, arguments, location))
    }

    fn xml_values(&mut self, construct: &str) -> SqlResult<Vec<Expr>> {
        Ok(match construct {
            "xmlexists" => self.xml_search()?.into(),
            "xmlparse" => {
                let (form, text) = (self.xml_form()?, self.expr()?);
                let spaces =
                    self.choice(&[("preserve whitespace", "PRESERVE"), ("strip whitespace", "STRIP")]);
                vec![form, text, word(spaces.unwrap_or("STRIP"))]
            }
            "xmlpi" => self.xml_instruction()?,
            "xmlroot" => self.xml_root()?,
            "xmlserialize" => self.xml_serialize()?,
            _ => self.list(Self::expr)?,
        })
    }

    fn xml_form(&mut self) -> SqlResult<Expr> {
        self.expect_choice(&[("document", "DOCUMENT"), ("content", "CONTENT")])
            .map(word)
    }

    /// `NAME label`
    fn xml_name(&mut self) -> SqlResult<String> {
        self.expect("name")?;
        Ok(names::from_identifier(&self.label()?.value, false))
    }

    /// `value [AS label]`, of an attribute or of an element of a forest.
    fn xml_named(&mut self, kind: &str) -> SqlResult<Argument> {
        let (location, value) = (self.location(), self.expr()?);
        let name = match (self.after("as", Self::label)?, &value.kind) {
            (Some(label), _) => {
                let rest = self.tokens.text.get(self.previous_end()..).unwrap_or_default();
                names::from_identifier(&label.value, rest.starts_with(names::COLUMN_MARK))
            }
            (None, ExprKind::Column(parts)) => {
                names::from_identifier(parts.last().map_or("", String::as_str), true)
            }
            (None, _) => {
                return Err(self.syntax_error(
                    location,
                    &format!("unnamed XML {kind} value must be a column reference"),
                ));
            }
        };
        Ok(Argument {
            name: Some(Ident {
                value: name,
                location,
            }),
            value,
        })
    }

    fn xml_element(&mut self) -> SqlResult<Vec<Argument>> {
        let mut arguments = vec![positional(word(&self.xml_name()?))];
        if self.peek(2) == "(" {
            arguments.extend(self.tuple_after(", xmlattributes", |parser| parser.xml_named("attribute"))?);
        }
        arguments.extend(self.list_after(",", Self::expr)?.into_iter().map(positional));
        Ok(arguments)
    }

    fn xml_instruction(&mut self) -> SqlResult<Vec<Expr>> {
        let target = self.xml_name()?;
        if target.eq_ignore_ascii_case("xml") {
            let detail = format!("XML processing instruction target name cannot be \"{target}\".");
            return Err(SqlError::syntax("invalid XML processing instruction").detail(detail));
        }
        Ok([word(&target)]
            .into_iter()
            .chain(self.after(",", Self::expr)?)
            .collect())
    }

    fn xml_root(&mut self) -> SqlResult<Vec<Expr>> {
        let mut arguments = vec![self.expr()?];
        self.expect(", version")?;
        arguments.push(if self.eat_phrase("no value") {
            absent()
        } else {
            self.expr()?
        });
        if self.eat(",") {
            self.expect("standalone")?;
            arguments.push(word(self.expect_choice(&[
                ("yes", "YES"),
                ("no value", "NO VALUE"),
                ("no", "NO"),
            ])?));
        }
        Ok(arguments)
    }

    fn xml_serialize(&mut self) -> SqlResult<Vec<Expr>> {
        let (form, value) = (self.xml_form()?, self.expr()?);
        self.expect("as")?;
        let (location, kind) = (self.location(), cast(absent(), self.type_name()?));
        let is_plain = self.eat("no");
        if self.at("indent") || self.at_plain_word("indent") {
            if !is_plain {
                return Err(SqlError::unsupported("XMLSERIALIZE with INDENT"));
            }
            self.advance();
        } else {
            self.require(!is_plain)?;
        }
        Ok(vec![form, value, Expr { kind, location }])
    }

    /// `path PASSING document`. BY REF and BY VALUE mean the same, as in PostgreSQL.
    fn xml_search(&mut self) -> SqlResult<[Expr; 2]> {
        const MANNERS: &[(&str, ())] = &[("by ref", ()), ("by value", ())];
        let path = self.nested(1, Self::primary)?;
        self.expect("passing")?;
        self.choice(MANNERS);
        let document = self.nested(1, Self::primary)?;
        self.choice(MANNERS);
        Ok([path, document])
    }

    /// `XMLTABLE(…)`, if it comes next.
    pub(super) fn xml_table(&mut self) -> SqlResult<Option<TableFunction>> {
        let location = self.location();
        if self.peek(1) != "(" || !self.eat_phrase("xmltable (") {
            return Ok(None);
        }
        let mut namespaces = Vec::new();
        if self.peek(1) == "(" && self.eat("xmlnamespaces") {
            namespaces = self.tuple(Self::xml_namespace)?;
            self.expect(",")?;
        }
        let mut arguments = Vec::from(self.xml_search()?.map(positional));
        self.expect("columns")?;
        let mut definitions = Vec::new();
        for (definition, clauses) in self.list(Self::xml_column)? {
            definitions.push(definition);
            arguments.extend(clauses.map(positional));
        }
        self.expect(")")?;
        arguments.extend(namespaces);
        let call = Expr {
            kind: xml_call("xmltable", arguments, location),
            location,
        };
        Ok(Some(TableFunction { call, definitions }))
    }

    fn xml_namespace(&mut self) -> SqlResult<Argument> {
        if self.at("default") {
            return Err(SqlError::no_feature("DEFAULT namespace is not supported").hint("Give it a prefix."));
        }
        let value = self.restricted_expr()?;
        self.expect("as")?;
        Ok(Argument {
            name: Some(self.label()?),
            value,
        })
    }

    /// A column of XMLTABLE, with its kind, its path and its default.
    fn xml_column(&mut self) -> SqlResult<(TypedColumn, [Expr; 3])> {
        let (name, location) = (self.name()?, self.location());
        let column = |type_name| TypedColumn {
            name,
            type_name,
            collation: None,
        };
        if self.eat_phrase("for ordinality") {
            let integer = TypeName::new(built_in("int4", location));
            return Ok((column(integer), [word("FOR ORDINALITY"), absent(), absent()]));
        }
        let column = column(self.type_name()?);
        let (mut kind, mut path, mut default) = (None, None, None);
        loop {
            let location = self.location();
            let repeated = if let Some(written) = self.choice(&[("not null", "NOT NULL"), ("null", "")]) {
                let name = &column.name.value;
                kind.replace(written).map(|_| {
                    format!("conflicting or redundant NULL / NOT NULL declarations for column \"{name}\"")
                })
            } else if self.eat("default") {
                default
                    .replace(self.restricted_expr()?)
                    .map(|_| "only one DEFAULT value is allowed".to_owned())
            } else if self.at("path") || self.at_plain_word("path") {
                self.advance();
                path.replace(self.restricted_expr()?)
                    .map(|_| "only one PATH value per column is allowed".to_owned())
            } else {
                let clauses = [
                    word(kind.unwrap_or_default()),
                    path.unwrap_or_else(absent),
                    default.unwrap_or_else(absent),
                ];
                return Ok((column, clauses));
            };
            if let Some(message) = repeated {
                return Err(self.syntax_error(location, &message));
            }
        }
    }
}
