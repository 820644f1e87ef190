//! Names and simple constants. The class of a keyword decides which names it can be.

use meridian_sql_types::SqlResult;
use meridian_sql_types::error::state;
use meridian_sql_types::keywords::Category;

use super::Parser;
use crate::ast::*;
use crate::lexer::Kind;

impl Parser<'_> {
    /// Whether a lookahead token can name a column, a table or most other objects.
    pub(super) fn is_name(&self, ahead: usize) -> bool {
        match self.token(ahead).kind {
            Kind::Identifier | Kind::Keyword(Category::ColumnName) => true,
            Kind::Keyword(Category::Unreserved) => {
                self.peek(ahead) != "nulls" || !matches!(self.peek(ahead + 1), "first" | "last")
            }
            _ => false,
        }
    }

    /// Whether the next token can name a function, an argument or a type.
    pub(super) fn at_function_name(&self) -> bool {
        matches!(
            self.token(0).kind,
            Kind::Identifier | Kind::Keyword(Category::Unreserved | Category::TypeFunctionName)
        )
    }

    pub(super) fn at_non_reserved(&self) -> bool {
        self.is_name(0) || self.at_function_name()
    }

    /// Whether the next token is this word, which is no keyword of PostgreSQL.
    pub(super) fn at_plain_word(&self, word: &str) -> bool {
        self.token(0).source(self.tokens.text).eq_ignore_ascii_case(word)
    }

    /// Takes all words of a phrase, or none. They need not be keywords of PostgreSQL 15.
    pub(super) fn eat_words(&mut self, phrase: &str) -> bool {
        let is_next = |(ahead, word): (usize, &str)| {
            self.token(ahead)
                .source(self.tokens.text)
                .eq_ignore_ascii_case(word)
        };
        let is_whole = phrase.split(' ').enumerate().all(is_next);
        if is_whole {
            self.index += phrase.split(' ').count();
        }
        is_whole
    }

    /// Like [`Self::choice`], for such words.
    pub(super) fn word_choice<T: Copy>(&mut self, phrases: &[(&str, T)]) -> Option<T> {
        phrases
            .iter()
            .find(|(phrase, _)| self.eat_words(phrase))
            .map(|(_, value)| *value)
    }

    /// Takes the next token as a name if it is allowed to be one.
    pub(super) fn word(&mut self, is_allowed: bool) -> SqlResult<Ident> {
        self.require(is_allowed || self.is_legacy() && (self.token(0).is_word() || self.at_string()))?;
        Ok(Ident {
            location: self.location(),
            value: self.take_value(),
        })
    }

    pub(super) fn name(&mut self) -> SqlResult<Ident> {
        self.word(self.is_name(0))
    }

    pub(super) fn optional_name(&mut self) -> SqlResult<Option<Ident>> {
        self.when(self.is_name(0), Self::name)
    }

    pub(super) fn name_or_all(&mut self) -> SqlResult<Option<Ident>> {
        let is_all = self.eat("all");
        self.when(!is_all, Self::name)
    }

    /// Any word, as after `AS` or a dot.
    pub(super) fn label(&mut self) -> SqlResult<Ident> {
        self.word(self.token(0).is_word())
    }

    pub(super) fn word_or_string(&mut self) -> SqlResult<String> {
        Ok(self.word(self.at_non_reserved() || self.at_string())?.value)
    }

    /// The parts of a name that begins with `first`.
    pub(super) fn dotted(&mut self, first: Ident) -> SqlResult<Vec<String>> {
        let mut parts = vec![first.value];
        while self.eat(".") {
            parts.push(self.label()?.value);
        }
        Ok(parts)
    }

    pub(super) fn qualify(&self, mut parts: Vec<String>, location: Location) -> SqlResult<QualifiedName> {
        if self.is_legacy() {
            parts.drain(..parts.len().saturating_sub(2));
        }
        let name =
            QualifiedName::of_parts(parts).map_err(|error| self.syntax_error(location, &error.message))?;
        Ok(QualifiedName { location, ..name })
    }

    pub(super) fn qualified_from(&mut self, first: Ident) -> SqlResult<QualifiedName> {
        let location = first.location;
        let parts = self.dotted(first)?;
        self.qualify(parts, location)
    }

    pub(super) fn qualified_name(&mut self) -> SqlResult<QualifiedName> {
        let first = self.name()?;
        self.qualified_from(first)
    }

    /// The name of an object that is in no schema.
    pub(super) fn plain_name(&mut self) -> SqlResult<QualifiedName> {
        let Ident { value, location } = self.name()?;
        self.qualify(vec![value], location)
    }

    pub(super) fn function_name(&mut self) -> SqlResult<QualifiedName> {
        if self.is_name(0) {
            self.valid_until(1);
            if self.peek(1) == "." {
                return self.qualified_name();
            }
        }
        let Ident { value, location } = self.word(self.at_function_name())?;
        self.qualify(vec![value], location)
    }

    /// `relation.column`. `message` is the error for a column alone.
    pub(super) fn column_of_relation(&mut self, message: &str) -> SqlResult<(QualifiedName, Ident)> {
        let location = self.location();
        let first = self.name()?;
        let mut parts = self.dotted(first)?;
        let value = parts.pop().filter(|_| !parts.is_empty());
        let value = value.ok_or_else(|| self.syntax_error(location, message))?;
        Ok((self.qualify(parts, location)?, Ident { value, location }))
    }

    pub(super) fn relation(&mut self) -> SqlResult<Relation> {
        let only = self.eat("only");
        let name = if only && self.at("(") {
            self.enclosed(Self::qualified_name)?
        } else {
            self.qualified_name()?
        };
        if !only {
            self.eat("*");
        }
        Ok(Relation { name, only })
    }

    /// Undoes the truncation of the next token. Logins name users and databases in full, so a
    /// shorter name would be that of another one.
    pub(super) fn untruncated(&mut self) -> &mut Self {
        if let Some(token) = self.tokens.list.get_mut(self.index)
            && let Some((start, name)) = self.tokens.full_names.remove_entry(&(token.start as usize))
        {
            token.value = name;
            self.tokens.notices.retain(|(offset, _)| *offset != start);
        }
        self
    }

    pub(super) fn role(&mut self) -> SqlResult<Role> {
        self.untruncated();
        if self.eat_any(&["current_user", "current_role"]) {
            return Ok(Role::CurrentUser);
        }
        if self.eat("session_user") {
            return Ok(Role::SessionUser);
        }
        let name = self.word(self.at_non_reserved())?;
        match name.value.as_str() {
            "public" => Ok(Role::Public),
            "none" => Err(self.error(
                name.location,
                state::RESERVED_NAME,
                "role name \"none\" is reserved",
            )),
            _ => Ok(Role::Named(name)),
        }
    }

    pub(super) fn at_string(&self) -> bool {
        self.token(0).kind == Kind::String
    }

    pub(super) fn string(&mut self) -> SqlResult<String> {
        self.require(self.at_string())?;
        Ok(self.take_value())
    }

    /// Whether a number or its sign comes next.
    pub(super) fn at_number(&self) -> bool {
        self.token(0).kind == Kind::Number || matches!(self.peek(0), "+" | "-")
    }

    pub(super) fn integer(&mut self) -> SqlResult<i32> {
        self.require(self.token(0).kind == Kind::Number)?;
        let value = self.token(0).value.parse().map_err(|_| self.unexpected())?;
        self.advance();
        Ok(value)
    }

    pub(super) fn signed_integer(&mut self) -> SqlResult<i32> {
        let sign = self.choice(&[("-", -1), ("+", 1)]).unwrap_or(1);
        Ok(sign * self.integer()?)
    }

    /// `[( integer )]`
    pub(super) fn precision(&mut self) -> SqlResult<Option<i32>> {
        self.when(self.at("("), |parser| parser.enclosed(Self::integer))
    }

    /// `[CASCADE | RESTRICT]`
    pub(super) fn cascade(&mut self) -> bool {
        !self.eat("restrict") && self.eat("cascade")
    }
}

/// A name in `pg_catalog`.
pub(super) fn built_in(name: &str, location: Location) -> QualifiedName {
    QualifiedName {
        location,
        ..QualifiedName::new(Some("pg_catalog"), name)
    }
}
