//! Statements that the crate sqlparser does not know, parsed from its tokens.

use sqlparser::ast::{
    AlterColumnOperation, AlterTableOperation, GeneratedAs, Ident, ObjectName, SequenceOptions,
    Statement as Tree,
};
use sqlparser::dialect::PostgreSqlDialect;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::Token;

use super::access;
use super::database::{self, DatabaseOptions};
use super::missing::{self, Missing};

pub(super) type Parsed<T> = Result<T, ParserError>;

/// A statement that sqlparser does not know.
#[derive(Clone, Debug, PartialEq)]
pub enum Extension {
    /// The clauses of COPY. The rest of the statement is its tree.
    Copy(super::CopyClauses),
    /// FETCH and MOVE.
    Fetch {
        /// The cursor.
        cursor: Ident,
        /// Which rows.
        direction: Direction,
        /// Whether the rows are skipped instead of returned.
        is_move: bool,
    },
    /// SET CONSTRAINTS.
    SetConstraints {
        /// The constraints; empty for all.
        names: Vec<ObjectName>,
        /// DEFERRED instead of IMMEDIATE.
        is_deferred: bool,
    },
    /// ALTER SEQUENCE with options.
    AlterSequence {
        /// The sequence.
        name: ObjectName,
        /// Whether it may be missing.
        if_exists: bool,
        /// The options to change.
        options: Vec<SequenceOptions>,
        /// RESTART, with the next value if one is given.
        restart: Option<Option<i64>>,
    },
    /// ALTER of a table, view, sequence or type as a whole.
    AlterRelation {
        /// What the statement calls it, for example `VIEW`.
        kind: &'static str,
        /// The relation.
        name: ObjectName,
        /// Whether it may be missing.
        if_exists: bool,
        /// What changes.
        change: RelationChange,
    },
    /// ALTER TABLE with changes of which sqlparser does not know all.
    AlterTable {
        /// The table.
        name: ObjectName,
        /// Whether it may be missing.
        if_exists: bool,
        /// The changes, in their order.
        changes: Vec<TableChange>,
    },
    /// ALTER TABLE ASYNC … VALIDATE CONSTRAINT of Aurora DSQL.
    ValidateAsync {
        /// The table.
        table: ObjectName,
        /// The constraint.
        name: Ident,
    },
    /// COMMENT ON CONSTRAINT.
    CommentOnConstraint {
        /// The constraint.
        name: Ident,
        /// Its table.
        table: ObjectName,
        /// The text; `None` removes it.
        comment: Option<String>,
    },
    /// REINDEX.
    Reindex {
        /// What the name names.
        target: ReindexTarget,
        /// Its name.
        name: ObjectName,
        /// CONCURRENTLY
        is_concurrent: bool,
    },
    /// CREATE DATABASE.
    CreateDatabase(Ident, DatabaseOptions),
    /// ALTER DATABASE.
    AlterDatabase(Ident, DatabaseOptions),
    /// GRANT or REVOKE for types. The statement names them as if they were tables.
    OnTypes(Box<Tree>),
    /// CLUSTER for one table. Rows are always in the order of their primary key.
    Cluster(ObjectName),
    /// CHECKPOINT. Every commit is durable.
    Checkpoint,
    /// DROP DATABASE.
    DropDatabase {
        /// The database.
        name: Ident,
        /// Whether it may be missing.
        if_exists: bool,
    },
    /// DROP OWNED and REASSIGN OWNED.
    Owned {
        /// The owners.
        roles: Vec<Ident>,
        /// What becomes of their objects.
        change: super::OwnedChange,
    },
    /// A statement about a kind of object that does not exist here.
    Missing(Missing),
    /// A statement about storage or about objects that do not exist here: it has nothing to do.
    Nothing(&'static str),
}

/// Whose indexes REINDEX builds anew.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReindexTarget {
    /// One index.
    Index,
    /// All of a table.
    Table,
    /// All in a schema.
    Schema,
    /// All.
    Database,
    /// Those of the system's own relations, which have none.
    System,
}

/// Which rows of a cursor are meant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// So many after the current one, or before it if negative.
    By(i64),
    /// All that follow.
    AllForward,
    /// All before, in reverse.
    AllBackward,
    /// The one at a place, from 1; from the end if negative.
    Absolute(i64),
    /// The one at a distance.
    Relative(i64),
}

/// A change of a relation as a whole.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RelationChange {
    /// RENAME TO
    Name(Ident),
    /// SET SCHEMA
    Schema(Ident),
    /// OWNER TO
    Owner(Ident),
}

/// A change of ALTER TABLE.
#[derive(Clone, Debug, PartialEq)]
pub enum TableChange {
    /// One that sqlparser knows.
    Known(Box<AlterTableOperation>),
    /// ALTER COLUMN … ADD GENERATED with SEQUENCE NAME: the column, that name, and the rest.
    AddNamedIdentity(Ident, ObjectName, Box<AlterTableOperation>),
    /// ALTER COLUMN … DROP IDENTITY
    DropIdentity(Ident, bool),
    /// ALTER COLUMN … SET GENERATED
    SetGenerated(Ident, GeneratedAs),
    /// ALTER COLUMN … RESTART
    Restart(Ident, Option<i64>),
    /// One about storage.
    Nothing,
}

/// Parses a statement if it is one of these.
pub(super) fn parse(parser: &mut Parser<'_>) -> Parsed<Option<Extension>> {
    let (first, second) = (word(parser, 0), word(parser, 1));
    Ok(Some(match (first.as_str(), second.as_str()) {
        ("FETCH" | "MOVE", _) => fetch(parser)?,
        ("SET", "CONSTRAINTS") => set_constraints(parser)?,
        ("ALTER", "SEQUENCE") => match parser.maybe_parse(alter_relation)? {
            Some(found) => found,
            None => alter_sequence(parser)?,
        },
        ("ALTER", "VIEW") => return parser.maybe_parse(alter_relation),
        ("ALTER", "TYPE") => {
            return parser.maybe_parse(|parser| match alter_relation(parser)? {
                Extension::AlterRelation {
                    change: RelationChange::Name(_),
                    ..
                } => Err(other()),
                found => Ok(found),
            });
        }
        ("ALTER", "TABLE") => {
            if let Some(found) = parser.maybe_parse(validate_async)? {
                return Ok(Some(found));
            }
            // Others may follow.
            let relation = parser.maybe_parse(|parser| match alter_relation(parser)? {
                found if is_end(parser) => Ok(found),
                _ => Err(other()),
            })?;
            match relation {
                Some(found) => found,
                None => return parser.maybe_parse(alter_table),
            }
        }
        ("GRANT" | "REVOKE", _) => return access::on_types(parser),
        ("REINDEX", _) => reindex(parser)?,
        ("CREATE", "DATABASE") => database::create(parser)?,
        ("DROP", "DATABASE") => database::drop(parser)?,
        ("ALTER", "DATABASE") => database::alter(parser)?,
        ("DROP" | "REASSIGN", "OWNED") => super::owned::parse(parser)?,
        ("CHECKPOINT", _) => {
            skip(parser, 1);
            Extension::Checkpoint
        }
        ("CLUSTER", _) => cluster(parser)?,
        ("VACUUM", _) => nothing(parser, "VACUUM"),
        ("ANALYZE", _) => nothing(parser, "ANALYZE"),
        ("COMMENT", "ON") if word(parser, 2) == "CONSTRAINT" && word(parser, 5) != "DOMAIN" => {
            comment_on_constraint(parser)?
        }
        ("COMMENT", "ON") if ["CONSTRAINT", "CAST"].contains(&word(parser, 2).as_str()) => {
            nothing(parser, "COMMENT")
        }
        _ => return Ok(missing::parse(parser)?.map(Extension::Missing)),
    }))
}

/// Gives a statement back to sqlparser.
fn other() -> ParserError {
    ParserError::ParserError(String::new())
}

/// The word at a place from here, in capitals. Empty if there is a quoted name or no word.
pub(super) fn word(parser: &Parser<'_>, place: usize) -> String {
    match &parser.peek_nth_token_ref(place).token {
        Token::Word(word) if word.quote_style.is_none() => word.value.to_uppercase(),
        _ => String::new(),
    }
}

/// Takes these words if they come next.
pub(super) fn accept(parser: &mut Parser<'_>, words: &[&str]) -> bool {
    let is_next = words
        .iter()
        .enumerate()
        .all(|(place, wanted)| word(parser, place) == *wanted);
    if is_next {
        skip(parser, words.len());
    }
    is_next
}

fn expect(parser: &mut Parser<'_>, words: &[&str]) -> Parsed<()> {
    match accept(parser, words) {
        true => Ok(()),
        false => parser.expected(&words.join(" "), parser.peek_token()),
    }
}

pub(super) fn skip(parser: &mut Parser<'_>, count: usize) {
    for _ in 0..count {
        parser.next_token();
    }
}

pub(super) fn is_end(parser: &Parser<'_>) -> bool {
    matches!(parser.peek_nth_token_ref(0).token, Token::SemiColon | Token::EOF)
}

pub(super) fn nothing(parser: &mut Parser<'_>, tag: &'static str) -> Extension {
    while !is_end(parser) {
        parser.next_token();
    }
    Extension::Nothing(tag)
}

fn cluster(parser: &mut Parser<'_>) -> Parsed<Extension> {
    skip(parser, 1);
    accept(parser, &["VERBOSE"]);
    if parser.consume_token(&Token::LParen) {
        while !is_end(parser) && parser.next_token().token != Token::RParen {}
    }
    if is_end(parser) {
        return Ok(Extension::Nothing("CLUSTER"));
    }
    let mut table = parser.parse_object_name(false)?;
    if accept(parser, &["ON"]) {
        table = parser.parse_object_name(false)?;
    } else if accept(parser, &["USING"]) {
        parser.parse_identifier()?;
    }
    Ok(Extension::Cluster(table))
}

fn reindex(parser: &mut Parser<'_>) -> Parsed<Extension> {
    skip(parser, 1);
    let mut is_concurrent = false;
    if parser.consume_token(&Token::LParen) {
        let options = parser.parse_comma_separated(|parser| {
            let name = parser.parse_identifier()?.value.to_uppercase();
            let is_alone = matches!(parser.peek_token_ref().token, Token::Comma | Token::RParen);
            let value = match is_alone {
                true => String::new(),
                false => parser.next_token().token.to_string().to_uppercase(),
            };
            Ok((name, !["FALSE", "OFF", "0"].contains(&value.as_str())))
        })?;
        parser.expect_token(&Token::RParen)?;
        for (name, is_on) in options {
            match name.as_str() {
                "CONCURRENTLY" => is_concurrent = is_on,
                "VERBOSE" | "TABLESPACE" => {}
                _ => return parser.expected("an option of REINDEX", parser.peek_token()),
            }
        }
    }
    let target = match word(parser, 0).as_str() {
        "INDEX" => ReindexTarget::Index,
        "TABLE" => ReindexTarget::Table,
        "SCHEMA" => ReindexTarget::Schema,
        "DATABASE" => ReindexTarget::Database,
        "SYSTEM" => ReindexTarget::System,
        _ => return parser.expected("INDEX, TABLE, SCHEMA or DATABASE", parser.peek_token()),
    };
    skip(parser, 1);
    is_concurrent |= accept(parser, &["CONCURRENTLY"]);
    Ok(Extension::Reindex {
        target,
        name: parser.parse_object_name(false)?,
        is_concurrent,
    })
}

fn validate_async(parser: &mut Parser<'_>) -> Parsed<Extension> {
    expect(parser, &["ALTER", "TABLE", "ASYNC"])?;
    accept(parser, &["ONLY"]);
    let table = parser.parse_object_name(false)?;
    expect(parser, &["VALIDATE", "CONSTRAINT"])?;
    let name = parser.parse_identifier()?;
    Ok(Extension::ValidateAsync { table, name })
}

fn comment_on_constraint(parser: &mut Parser<'_>) -> Parsed<Extension> {
    skip(parser, 3);
    let name = parser.parse_identifier()?;
    expect(parser, &["ON"])?;
    let table = parser.parse_object_name(false)?;
    expect(parser, &["IS"])?;
    let comment = match accept(parser, &["NULL"]) {
        true => None,
        false => Some(parser.parse_literal_string()?),
    };
    Ok(Extension::CommentOnConstraint { name, table, comment })
}

/// A whole number with its sign.
pub(super) fn number(parser: &mut Parser<'_>) -> Parsed<i64> {
    let sign = if parser.consume_token(&Token::Minus) {
        "-"
    } else {
        let _ = parser.consume_token(&Token::Plus);
        ""
    };
    let found = match &parser.peek_nth_token_ref(0).token {
        Token::Number(digits, _) => format!("{sign}{digits}").parse().ok(),
        _ => None,
    };
    match found {
        Some(number) => {
            parser.next_token();
            Ok(number)
        }
        None => parser.expected("a whole number", parser.peek_token()),
    }
}

fn is_number(parser: &Parser<'_>) -> bool {
    matches!(
        parser.peek_nth_token_ref(0).token,
        Token::Number(..) | Token::Minus | Token::Plus
    )
}

fn fetch(parser: &mut Parser<'_>) -> Parsed<Extension> {
    let is_move = word(parser, 0) == "MOVE";
    parser.next_token();
    // A cursor may have the name of a direction.
    let is_name = matches!(parser.peek_nth_token_ref(1).token, Token::SemiColon | Token::EOF);
    let direction = if is_name {
        Direction::By(1)
    } else {
        direction(parser)?
    };
    if !accept(parser, &["FROM"]) {
        accept(parser, &["IN"]);
    }
    Ok(Extension::Fetch {
        cursor: parser.parse_identifier()?,
        direction,
        is_move,
    })
}

fn direction(parser: &mut Parser<'_>) -> Parsed<Direction> {
    if is_number(parser) {
        return Ok(Direction::By(number(parser)?));
    }
    let first = word(parser, 0);
    let known = [
        "NEXT", "PRIOR", "FIRST", "LAST", "ALL", "ABSOLUTE", "RELATIVE", "FORWARD", "BACKWARD",
    ];
    if !known.contains(&first.as_str()) {
        return Ok(Direction::By(1));
    }
    parser.next_token();
    Ok(match first.as_str() {
        "PRIOR" => Direction::By(-1),
        "FIRST" => Direction::Absolute(1),
        "LAST" => Direction::Absolute(-1),
        "ALL" => Direction::AllForward,
        "ABSOLUTE" => Direction::Absolute(number(parser)?),
        "RELATIVE" => Direction::Relative(number(parser)?),
        "FORWARD" if accept(parser, &["ALL"]) => Direction::AllForward,
        "BACKWARD" if accept(parser, &["ALL"]) => Direction::AllBackward,
        "FORWARD" if is_number(parser) => Direction::By(number(parser)?),
        "BACKWARD" if is_number(parser) => Direction::By(number(parser)?.saturating_neg()),
        "BACKWARD" => Direction::By(-1),
        _ => Direction::By(1),
    })
}

fn set_constraints(parser: &mut Parser<'_>) -> Parsed<Extension> {
    skip(parser, 2);
    let names = if accept(parser, &["ALL"]) {
        Vec::new()
    } else {
        parser.parse_comma_separated(|parser| parser.parse_object_name(false))?
    };
    let is_deferred = accept(parser, &["DEFERRED"]);
    if !is_deferred {
        expect(parser, &["IMMEDIATE"])?;
    }
    Ok(Extension::SetConstraints { names, is_deferred })
}

fn alter_relation(parser: &mut Parser<'_>) -> Parsed<Extension> {
    let kind = match word(parser, 1).as_str() {
        "SEQUENCE" => "SEQUENCE",
        "VIEW" => "VIEW",
        "TYPE" => "TYPE",
        _ => "TABLE",
    };
    skip(parser, 2);
    let if_exists = accept(parser, &["IF", "EXISTS"]);
    let name = parser.parse_object_name(false)?;
    let change = if accept(parser, &["RENAME", "TO"]) {
        RelationChange::Name(parser.parse_identifier()?)
    } else if accept(parser, &["SET", "SCHEMA"]) {
        RelationChange::Schema(parser.parse_identifier()?)
    } else if accept(parser, &["OWNER", "TO"]) {
        RelationChange::Owner(parser.parse_identifier()?)
    } else {
        return Err(other());
    };
    Ok(Extension::AlterRelation {
        kind,
        name,
        if_exists,
        change,
    })
}

fn alter_sequence(parser: &mut Parser<'_>) -> Parsed<Extension> {
    skip(parser, 2);
    let if_exists = accept(parser, &["IF", "EXISTS"]);
    // RESTART is the only option that CREATE SEQUENCE does not have.
    let mut restart = None;
    let mut tokens = Vec::new();
    while !is_end(parser) {
        if word(parser, 0) == "RESTART" && !tokens.is_empty() {
            parser.next_token();
            restart = Some(restart_value(parser)?);
        } else {
            tokens.push(parser.next_token());
        }
    }
    let dialect = PostgreSqlDialect {};
    let mut options = Parser::new(&dialect).with_tokens_with_locations(tokens);
    let created = options.parse_create_sequence(false)?;
    if !is_end(&options) {
        return parser.expected("an option of a sequence", options.peek_token());
    }
    match created {
        Tree::CreateSequence {
            name,
            sequence_options,
            ..
        } => Ok(Extension::AlterSequence {
            name,
            if_exists,
            options: sequence_options,
            restart,
        }),
        _ => Err(other()),
    }
}

/// The value after RESTART.
fn restart_value(parser: &mut Parser<'_>) -> Parsed<Option<i64>> {
    let has_value = accept(parser, &["WITH"]) || is_number(parser);
    has_value.then(|| number(parser)).transpose()
}

fn alter_table(parser: &mut Parser<'_>) -> Parsed<Extension> {
    skip(parser, 2);
    let if_exists = accept(parser, &["IF", "EXISTS"]);
    accept(parser, &["ONLY"]);
    let name = parser.parse_object_name(false)?;
    let changes = parser.parse_comma_separated(table_change)?;
    if changes
        .iter()
        .all(|change| matches!(change, TableChange::Known(_)))
    {
        return Err(other());
    }
    Ok(Extension::AlterTable {
        name,
        if_exists,
        changes,
    })
}

fn table_change(parser: &mut Parser<'_>) -> Parsed<TableChange> {
    if accept(parser, &["CLUSTER", "ON"]) || accept(parser, &["SET", "TABLESPACE"]) {
        parser.parse_identifier()?;
        return Ok(TableChange::Nothing);
    }
    if accept(parser, &["SET", "WITHOUT", "CLUSTER"]) || accept(parser, &["SET", "WITHOUT", "OIDS"]) {
        return Ok(TableChange::Nothing);
    }
    if word(parser, 0) == "ALTER"
        && let Some(change) = parser.maybe_parse(column_change)?
    {
        return Ok(change);
    }
    Ok(TableChange::Known(Box::new(
        parser.parse_alter_table_operation()?,
    )))
}

fn column_change(parser: &mut Parser<'_>) -> Parsed<TableChange> {
    expect(parser, &["ALTER"])?;
    accept(parser, &["COLUMN"]);
    let column = parser.parse_identifier()?;
    if accept(parser, &["ADD", "GENERATED"]) {
        return named_identity(parser, column);
    }
    if accept(parser, &["DROP", "IDENTITY"]) {
        return Ok(TableChange::DropIdentity(
            column,
            accept(parser, &["IF", "EXISTS"]),
        ));
    }
    if accept(parser, &["SET", "GENERATED", "ALWAYS"]) {
        return Ok(TableChange::SetGenerated(column, GeneratedAs::Always));
    }
    if accept(parser, &["SET", "GENERATED", "BY", "DEFAULT"]) {
        return Ok(TableChange::SetGenerated(column, GeneratedAs::ByDefault));
    }
    if accept(parser, &["RESTART"]) {
        return Ok(TableChange::Restart(column, restart_value(parser)?));
    }
    if accept(parser, &["SET", "STATISTICS"]) {
        number(parser)?;
        return Ok(TableChange::Nothing);
    }
    if accept(parser, &["SET", "STORAGE"]) || accept(parser, &["SET", "COMPRESSION"]) {
        parser.parse_identifier()?;
        return Ok(TableChange::Nothing);
    }
    Err(other())
}

/// What follows ADD GENERATED in dumps.
fn named_identity(parser: &mut Parser<'_>, column: Ident) -> Parsed<TableChange> {
    let generated_as = match accept(parser, &["ALWAYS"]) {
        true => GeneratedAs::Always,
        false => expect(parser, &["BY", "DEFAULT"]).map(|()| GeneratedAs::ByDefault)?,
    };
    expect(parser, &["AS", "IDENTITY"])?;
    parser.expect_token(&Token::LParen)?;
    expect(parser, &["SEQUENCE", "NAME"])?;
    let Tree::CreateSequence {
        name,
        sequence_options,
        ..
    } = parser.parse_create_sequence(false)?
    else {
        return Err(other());
    };
    parser.expect_token(&Token::RParen)?;
    let operation = AlterTableOperation::AlterColumn {
        column_name: column.clone(),
        op: AlterColumnOperation::AddGenerated {
            generated_as: Some(generated_as),
            sequence_options: Some(sequence_options),
        },
    };
    Ok(TableChange::AddNamedIdentity(column, name, Box::new(operation)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Option<Extension> {
        let statements = crate::syntax::parse(text).unwrap_or_default();
        statements.first().and_then(|found| found.extension.clone())
    }

    #[test]
    fn cursors() {
        let direction = |text: &str| match parsed(text) {
            Some(Extension::Fetch {
                cursor,
                direction,
                is_move,
            }) => (cursor.value, direction, is_move),
            other => panic!("{text}: {other:?}"),
        };
        let c = || "c".to_owned();
        assert_eq!(direction("fetch c"), (c(), Direction::By(1), false));
        assert_eq!(direction("fetch next from c"), (c(), Direction::By(1), false));
        assert_eq!(
            direction("FETCH FORWARD 100 FROM \"c\""),
            (c(), Direction::By(100), false)
        );
        assert_eq!(direction("fetch all c"), (c(), Direction::AllForward, false));
        assert_eq!(
            direction("fetch relative -2 in c"),
            (c(), Direction::Relative(-2), false)
        );
        assert_eq!(direction("move backward 3 c"), (c(), Direction::By(-3), true));
        assert_eq!(
            direction("fetch last"),
            ("last".to_owned(), Direction::By(1), false)
        );
    }

    #[test]
    fn sequences() {
        let Some(Extension::AlterSequence { options, restart, .. }) =
            parsed("alter sequence if exists s.q increment by 2 restart with -5 owned by none")
        else {
            panic!("ALTER SEQUENCE");
        };
        assert_eq!((options.len(), restart), (2, Some(Some(-5))));
        assert!(parsed("alter sequence q nonsense").is_none());
    }

    #[test]
    fn tables() {
        let Some(Extension::AlterTable { changes, .. }) =
            parsed("alter table t alter column a drop identity if exists, alter column a type text")
        else {
            panic!("ALTER TABLE");
        };
        assert!(matches!(
            changes.as_slice(),
            [TableChange::DropIdentity(_, true), TableChange::Known(_)]
        ));
        assert_eq!(parsed("alter table t add column a int"), None);
        assert!(matches!(
            parsed("alter table t set schema s"),
            Some(Extension::AlterRelation { .. })
        ));
    }
}
