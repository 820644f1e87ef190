//! `CREATE`, `ALTER`, `DROP` and `COMMENT ON PUBLICATION`. Each rule begins after that word.

use meridian_sql_types::SqlResult;

use super::Parser;
use super::statement::ddl;
use crate::ast::*;

impl Parser<'_> {
    pub(super) fn create_publication(&mut self) -> SqlResult<Statement> {
        let name = self.name()?;
        let has_all_tables = self.eat_phrase("for all tables");
        let has_objects = !has_all_tables && self.eat("for");
        let objects = self.when(has_objects, Self::publication_objects)?;
        Ok(ddl(Ddl::Publication(PublicationStatement::Create {
            name,
            has_all_tables,
            objects: objects.unwrap_or_default(),
            options: self.storage_parameters()?,
        })))
    }

    pub(super) fn alter_publication(&mut self) -> SqlResult<Statement> {
        let name = self.name()?;
        let action = if let Some(new) = self.after("rename to", Self::name)? {
            PublicationAction::Rename(new)
        } else if let Some(owner) = self.after("owner to", Self::role)? {
            PublicationAction::Owner(owner)
        } else {
            let change = self.expect_choice(&[
                ("add", MemberChange::Add),
                ("set", MemberChange::Set),
                ("drop", MemberChange::Drop),
            ])?;
            match change == MemberChange::Set && self.at("(") {
                true => PublicationAction::Options(self.tuple(Self::storage_parameter)?),
                false => PublicationAction::Members(change, self.publication_objects()?),
            }
        };
        Ok(ddl(Ddl::Publication(PublicationStatement::Alter {
            name,
            action,
        })))
    }

    pub(super) fn drop_publications(&mut self) -> SqlResult<Statement> {
        let if_exists = self.eat_phrase("if exists");
        let names = self.list(Self::name)?;
        self.cascade();
        Ok(ddl(Ddl::Publication(PublicationStatement::Drop {
            names,
            if_exists,
        })))
    }

    pub(super) fn comment_on_publication(&mut self) -> SqlResult<Statement> {
        Ok(ddl(Ddl::Publication(PublicationStatement::Comment {
            name: self.name()?,
            text: self.comment_text()?,
        })))
    }

    /// A name without a keyword is of the same kind as the one before it.
    fn publication_objects(&mut self) -> SqlResult<Vec<PublicationObject>> {
        let (mut objects, mut is_schema) = (Vec::new(), None);
        loop {
            is_schema = self
                .choice(&[("table", false), ("tables in schema", true)])
                .or(is_schema);
            objects.push(match is_schema {
                Some(true) if self.eat("current_schema") => PublicationObject::Schema(None),
                Some(true) => PublicationObject::Schema(Some(self.name()?)),
                Some(false) => PublicationObject::Table(self.published_table()?),
                None => {
                    let error = self.syntax_error(self.location(), "invalid publication object list");
                    return Err(error.detail(
                        "One of TABLE or TABLES IN SCHEMA must be specified before a standalone table or \
                         schema name.",
                    ));
                }
            });
            if !self.eat(",") {
                return Ok(objects);
            }
        }
    }

    fn published_table(&mut self) -> SqlResult<PublishedTable> {
        Ok(PublishedTable {
            relation: self.relation()?,
            columns: self.optional_tuple(Self::name)?,
            filter: self
                .after("where", |parser| parser.enclosed(Self::expr))?
                .map(Box::new),
        })
    }
}
