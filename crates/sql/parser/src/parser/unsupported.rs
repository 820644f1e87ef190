//! Statements of features that Meridian lacks. Dumps and migrations contain them, and each must
//! fail alone and by its name. So the name of the object is parsed, and the end of the statement is
//! found. Of a definition in between, only the tokens and the brackets are checked.

use meridian_sql_types::SqlResult;

use super::Parser;
use crate::ast::*;
use crate::lexer::Kind;

/// How the objects of a kind are named.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Naming {
    Plain,
    Qualified,
    /// `name ON table`
    OnTable,
    /// `name USING method`
    WithMethod,
    /// The statement is refused whatever it names.
    Unread,
}

/// Longer phrases come before their beginnings.
const KINDS: &[(&str, Naming)] = &[
    ("access method", Naming::Plain),
    ("conversion", Naming::Qualified),
    ("event trigger", Naming::Plain),
    ("foreign data wrapper", Naming::Plain),
    ("foreign table", Naming::Qualified),
    ("language", Naming::Plain),
    ("operator class", Naming::WithMethod),
    ("operator family", Naming::WithMethod),
    ("rule", Naming::OnTable),
    ("server", Naming::Plain),
    ("statistics", Naming::Qualified),
    // Only COMMENT gets here.
    ("subscription", Naming::Unread),
    ("tablespace", Naming::Unread),
    ("text search configuration", Naming::Qualified),
    ("text search dictionary", Naming::Qualified),
    ("text search parser", Naming::Qualified),
    ("text search template", Naming::Qualified),
    ("transform", Naming::Unread),
    ("user mapping", Naming::Unread),
];

/// A statement that is refused with the name of its feature.
pub(super) fn feature(name: &str) -> Statement {
    Statement::Unsupported(Box::new(Unsupported {
        tag: name.to_owned(),
        object: None,
    }))
}

/// A statement that is refused with the name of its object.
pub(super) fn about(tag: &str, kind: &'static str, name: String) -> Statement {
    with_object(
        tag.to_owned(),
        UnsupportedObject {
            kind,
            name,
            table: None,
            if_exists: false,
        },
    )
}

fn with_object(tag: String, object: UnsupportedObject) -> Statement {
    Statement::Unsupported(Box::new(Unsupported {
        tag,
        object: Some(object),
    }))
}

fn tag(verb: &str, kind: &str) -> String {
    format!("{verb} {}", kind.to_ascii_uppercase())
}

impl Parser<'_> {
    pub(super) fn unsupported_statement(&mut self) -> SqlResult<Statement> {
        let verbs = ["load", "security label", "import foreign schema"];
        let verb = verbs
            .into_iter()
            .find(|verb| self.eat_phrase(verb))
            .ok_or_else(|| self.unexpected())?;
        match verb {
            "load" => drop(self.string()?),
            _ => self.skip_statement()?,
        }
        Ok(feature(&verb.to_ascii_uppercase()))
    }

    fn unsupported_kind(&mut self) -> SqlResult<(&'static str, Naming)> {
        if self.eat("procedural") {
            self.require(self.at("language"))?;
        }
        let found = KINDS.iter().find(|(phrase, _)| self.eat_phrase(phrase));
        found.copied().ok_or_else(|| self.unexpected())
    }

    fn unread(&mut self, tag: &str) -> SqlResult<Statement> {
        self.skip_statement().map(|()| feature(tag))
    }

    pub(super) fn create_unsupported(&mut self) -> SqlResult<Statement> {
        if matches!(
            (self.peek(0), self.peek(1)),
            ("default", "conversion") | ("trusted", "language" | "procedural")
        ) {
            self.advance();
        }
        let (kind, naming) = self.unsupported_kind()?;
        let tag = tag("CREATE", kind);
        self.eat_phrase("if not exists");
        let name = match naming {
            Naming::Unread => return self.unread(&tag),
            Naming::Plain | Naming::OnTable => self.name()?.value,
            Naming::Qualified | Naming::WithMethod => self.qualified_name()?.dotted(),
        };
        let may_end = naming == Naming::Plain;
        self.when(!may_end || !self.at(";"), Self::skip_statement)?;
        Ok(about(&tag, kind, name))
    }

    pub(super) fn alter_unsupported(&mut self) -> SqlResult<Statement> {
        if self.eat("system") {
            return self.unread("ALTER SYSTEM");
        }
        let (kind, naming) = self.unsupported_kind()?;
        if naming == Naming::Unread || kind == "language" || self.at("all") {
            return self.unread(&tag("ALTER", kind));
        }
        let if_exists = self.eat_phrase("if exists");
        let object = self.unsupported_object(kind, naming, if_exists)?;
        self.skip_statement()?;
        Ok(with_object(tag("ALTER", kind), object))
    }

    pub(super) fn drop_unsupported(&mut self) -> SqlResult<Statement> {
        let (kind, naming) = self.unsupported_kind()?;
        if naming == Naming::Unread {
            return self.unread(&tag("DROP", kind));
        }
        let if_exists = self.eat_phrase("if exists");
        let object = self.unsupported_object(kind, naming, if_exists)?;
        while !matches!(naming, Naming::OnTable | Naming::WithMethod) && self.eat(",") {
            self.unsupported_object(kind, naming, if_exists)?;
        }
        self.cascade();
        Ok(with_object(tag("DROP", kind), object))
    }

    pub(super) fn comment_on_unsupported(&mut self) -> SqlResult<Statement> {
        let (kind, naming) = self.unsupported_kind()?;
        if naming == Naming::Unread || kind == "language" {
            return self.unread(&tag("COMMENT ON", kind));
        }
        let object = self.unsupported_object(kind, naming, false)?;
        self.comment_text()?;
        Ok(with_object("COMMENT".to_owned(), object))
    }

    /// A reference to an existing object.
    fn unsupported_object(
        &mut self,
        kind: &'static str,
        naming: Naming,
        if_exists: bool,
    ) -> SqlResult<UnsupportedObject> {
        let name = match naming {
            Naming::Plain | Naming::OnTable | Naming::Unread => self.name()?.value,
            Naming::Qualified | Naming::WithMethod => self.qualified_name()?.dotted(),
        };
        let mut table = None;
        if naming == Naming::OnTable {
            self.expect("on")?;
            table = Some(self.qualified_name()?.dotted());
        } else if naming == Naming::WithMethod {
            self.expect("using")?;
            let method = self.name()?.value;
            // IF EXISTS does not cover the method, and none can be created.
            if !matches!(&*method, "btree" | "hash" | "gist" | "spgist" | "gin" | "brin") {
                return Ok(UnsupportedObject {
                    kind: "access method",
                    name: method,
                    table,
                    if_exists: false,
                });
            }
        }
        Ok(UnsupportedObject {
            kind,
            name,
            table,
            if_exists,
        })
    }

    fn skip_token(&mut self) -> SqlResult<&str> {
        self.require(!matches!(self.token(0).kind, Kind::End | Kind::Invalid))?;
        Ok(self.advance())
    }

    pub(super) fn skip_parentheses(&mut self) -> SqlResult<()> {
        self.expect("(")?;
        let mut depth = 1_usize;
        while depth > 0 {
            match self.skip_token()? {
                "(" => depth += 1,
                ")" => depth -= 1,
                _ => {}
            }
        }
        Ok(())
    }

    /// Skips one token or more, up to the end of the statement. There can be semicolons before it:
    /// in the parentheses around the actions of a rule, and within `BEGIN ATOMIC … END`.
    pub(super) fn skip_statement(&mut self) -> SqlResult<()> {
        self.require(!self.at(";"))?;
        let mut is_in_body = false;
        while is_in_body || !self.at(";") {
            self.require(self.token(0).kind != Kind::End)?;
            if self.at("(") {
                self.skip_parentheses()?;
            } else if !is_in_body && self.eat_phrase("begin atomic") || self.eat(";") {
                // Any other END belongs to a CASE, or is a label.
                is_in_body = !self.eat("end");
            } else {
                self.require(!self.at(")"))?;
                self.skip_token()?;
            }
        }
        Ok(())
    }
}
