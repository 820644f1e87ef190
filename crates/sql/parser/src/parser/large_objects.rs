//! `ALTER` and `COMMENT ON LARGE OBJECT`. Each rule begins after these words.

use meridian_sql_types::SqlResult;

use super::Parser;
use super::statement::ddl;
use crate::ast::*;

impl Parser<'_> {
    pub(super) fn alter_large_object(&mut self) -> SqlResult<Statement> {
        let object = self.signed_number()?;
        self.expect("owner to")?;
        Ok(ddl(Ddl::AlterLargeObject {
            object,
            owner: self.role()?,
        }))
    }

    pub(super) fn comment_on_large_object(&mut self) -> SqlResult<Statement> {
        Ok(ddl(Ddl::Comment(Comment {
            target: CommentTarget::LargeObject(self.signed_number()?),
            text: self.comment_text()?,
        })))
    }
}
