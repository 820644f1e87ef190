//! Statements about the publications of logical replication.

use super::*;

#[derive(Debug, Clone, PartialEq)]
pub enum PublicationStatement {
    Create {
        name: Ident,
        has_all_tables: bool,
        objects: Vec<PublicationObject>,
        options: Vec<Parameter>,
    },
    Alter {
        name: Ident,
        action: PublicationAction,
    },
    /// Nothing depends on a publication, so `CASCADE` changes nothing.
    Drop {
        names: Vec<Ident>,
        if_exists: bool,
    },
    Comment {
        name: Ident,
        text: Option<String>,
    },
}

#[derive(Debug, Clone, PartialEq)]
pub enum PublicationAction {
    Members(MemberChange, Vec<PublicationObject>),
    Options(Vec<Parameter>),
    Rename(Ident),
    Owner(Role),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberChange {
    Add,
    Set,
    Drop,
}

#[derive(Debug, Clone, PartialEq)]
pub enum PublicationObject {
    Table(PublishedTable),
    /// `TABLES IN SCHEMA`. `None`: `CURRENT_SCHEMA`.
    Schema(Option<Ident>),
}

#[derive(Debug, Clone, PartialEq)]
pub struct PublishedTable {
    pub relation: Relation,
    /// Empty without a column list.
    pub columns: Vec<Ident>,
    pub filter: Option<Box<Expr>>,
}

impl PublishedTable {
    /// Whether it has a row filter or a column list.
    pub fn is_selective(&self) -> bool {
        self.filter.is_some() || !self.columns.is_empty()
    }
}

impl PublicationStatement {
    /// The command tag.
    pub fn tag(&self) -> &'static str {
        match self {
            Self::Create { .. } => "CREATE PUBLICATION",
            Self::Alter { .. } => "ALTER PUBLICATION",
            Self::Drop { .. } => "DROP PUBLICATION",
            Self::Comment { .. } => "COMMENT",
        }
    }
}
