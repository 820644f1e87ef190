//! The key words of PostgreSQL 15, and which of them can be names.

use std::sync::LazyLock;

/// Where a key word can be a name without quotes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Category {
    /// Everywhere.
    Unreserved,
    /// Not as the name of a function or type.
    ColumnName,
    /// Only as the name of a function or type.
    TypeFunctionName,
    /// Only as a column label.
    Reserved,
}

/// A key word.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keyword {
    /// In lower case.
    pub word: &'static str,
    /// Where it can be a name.
    pub category: Category,
    /// Whether it can be a column label without `AS`.
    pub is_bare_label: bool,
}

const UNRESERVED: &str = "
    abort absolute access action add admin after aggregate also alter always asensitive assertion
    assignment at atomic attach attribute backward before begin breadth by cache call called cascade
    cascaded catalog chain characteristics checkpoint class close cluster columns comment comments
    commit committed compression configuration conflict connection constraints content continue
    conversion copy cost csv cube current cursor cycle data database day deallocate declare defaults
    deferred definer delete delimiter delimiters depends depth detach dictionary disable discard
    document domain double drop each enable encoding encrypted enum escape event exclude excluding
    exclusive execute explain expression extension external family filter finalize first following
    force forward function functions generated global granted groups handler header hold hour
    identity if immediate immutable implicit import include including increment index indexes
    inherit inherits inline input insensitive insert instead invoker isolation key label language
    large last leakproof level listen load local location lock locked logged mapping match matched
    materialized maxvalue merge method minute minvalue mode month move name names new next nfc nfd
    nfkc nfkd no normalized nothing notify nowait nulls object of off oids old operator option
    options ordinality others over overriding owned owner parallel parameter parser partial
    partition passing password plans policy preceding prepare prepared preserve prior privileges
    procedural procedure procedures program publication quote range read reassign recheck recursive
    ref referencing refresh reindex relative release rename repeatable replace replica reset restart
    restrict return returns revoke role rollback rollup routine routines rows rule savepoint schema
    schemas scroll search second security sequence sequences serializable server session set sets
    share show simple skip snapshot sql stable standalone start statement statistics stdin stdout
    storage stored strict strip subscription support sysid system tables tablespace temp template
    temporary text ties transaction transform trigger truncate trusted type types uescape unbounded
    uncommitted unencrypted unknown unlisten unlogged until update vacuum valid validate validator
    value varying version view views volatile whitespace within without work wrapper write xml year
    yes zone";

const COLUMN_NAMES: &str = "
    between bigint bit boolean char character coalesce dec decimal exists extract float greatest
    grouping inout int integer interval least national nchar none normalize nullif numeric out
    overlay position precision real row setof smallint substring time timestamp treat trim values
    varchar xmlattributes xmlconcat xmlelement xmlexists xmlforest xmlnamespaces xmlparse xmlpi
    xmlroot xmlserialize xmltable";

const TYPE_FUNCTION_NAMES: &str = "
    authorization binary collation concurrently cross current_schema freeze full ilike inner is
    isnull join left like natural notnull outer overlaps right similar tablesample verbose";

const RESERVED: &str = "
    all analyse analyze and any array as asc asymmetric both case cast check collate column
    constraint create current_catalog current_date current_role current_time current_timestamp
    current_user default deferrable desc distinct do else end except false fetch for foreign from
    grant group having in initially intersect into lateral leading limit localtime localtimestamp
    not null offset on only or order placing primary references returning select session_user some
    symmetric table then to trailing true union unique user using variadic when where window with";

const REQUIRE_AS: &str = "
    array as char character create day except fetch filter for from grant group having hour
    intersect into isnull limit minute month notnull offset on order over overlaps precision
    returning second to union varying where window with within without year";

static KEYWORDS: LazyLock<Vec<Keyword>> = LazyLock::new(|| {
    let mut keywords = Vec::new();
    for (words, category) in [
        (UNRESERVED, Category::Unreserved),
        (COLUMN_NAMES, Category::ColumnName),
        (TYPE_FUNCTION_NAMES, Category::TypeFunctionName),
        (RESERVED, Category::Reserved),
    ] {
        keywords.extend(words.split_ascii_whitespace().map(|word| Keyword {
            word,
            category,
            is_bare_label: REQUIRE_AS.split_ascii_whitespace().all(|other| other != word),
        }));
    }
    keywords.sort_by_key(|keyword| keyword.word);
    keywords
});

/// A hash table of the key words, because the lexer looks up every word.
static BUCKETS: LazyLock<Vec<Vec<&'static Keyword>>> = LazyLock::new(|| {
    let mut buckets = vec![Vec::new(); BUCKET_COUNT];
    all().for_each(|keyword| buckets[bucket_of(keyword.word)].push(keyword));
    buckets
});
const BUCKET_COUNT: usize = 1_024;

fn bucket_of(word: &str) -> usize {
    let add = |hash: usize, byte: u8| hash.wrapping_mul(31).wrapping_add(usize::from(byte));
    word.bytes().take(16).fold(0, add) % BUCKET_COUNT
}

/// All key words, in alphabetical order.
pub fn all() -> impl Iterator<Item = &'static Keyword> {
    KEYWORDS.iter()
}

/// The key word that a word in lower case is.
pub fn lookup(word: &str) -> Option<&'static Keyword> {
    let bucket = BUCKETS.get(bucket_of(word))?;
    bucket.iter().copied().find(|keyword| keyword.word == word)
}

/// An identifier, with quotes only if it needs them.
pub fn quote_identifier(name: &str) -> String {
    let is_plain = name.starts_with(|first: char| first.is_ascii_lowercase() || first == '_')
        && name
            .bytes()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'))
        && lookup(name).is_none_or(|keyword| keyword.category == Category::Unreserved);
    if is_plain {
        name.to_owned()
    } else {
        format!("\"{}\"", name.replace('"', "\"\""))
    }
}
