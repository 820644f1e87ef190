//! Value expressions.

use super::{Exclude, FrameUnit, Ident, Location, QualifiedName, Query, TypeName};

#[derive(Debug)]
pub struct Expr {
    pub kind: ExprKind,
    /// Of the operator if there is one, otherwise of the first token. See also [`Expr::start`].
    pub location: Location,
}

#[derive(Debug, Clone, PartialEq)]
pub enum ExprKind {
    Literal(Literal),
    /// `$n`, with the number as written.
    Parameter(u32),
    /// `a`, `t.a`, `s.t.a` and so on: one part or more.
    Column(Vec<String>),
    /// `t.*` with its qualifiers. There are none only for `*` as an item of a select list.
    Star(Vec<String>),
    /// `DEFAULT`, which the grammar allows wherever an expression may stand.
    Default,
    /// `a[1][2:3]`, `(a).f`, `(a).*`
    Indirection {
        base: Box<Expr>,
        path: Vec<Indirection>,
    },
    /// A prefix operator. A minus before a number is part of the literal instead.
    Unary {
        operator: Operator,
        operand: Box<Expr>,
    },
    /// Also `[NOT] LIKE`, `ILIKE` and `SIMILAR TO`, as `~~`, `!~~`, `~~*`, `!~~*`, `~` and `!~`.
    /// With `ESCAPE` the pattern is a call of `pg_catalog.like_escape`, and that of `SIMILAR TO`
    /// always is a call of `pg_catalog.similar_to_escape`.
    Binary {
        left: Box<Expr>,
        operator: Operator,
        right: Box<Expr>,
    },
    /// Two operands or more.
    And(Vec<Expr>),
    /// Two operands or more.
    Or(Vec<Expr>),
    Not(Box<Expr>),
    /// `IS [NOT] NULL`, `TRUE`, `FALSE` or `UNKNOWN`
    Is {
        operand: Box<Expr>,
        negated: bool,
        test: IsTest,
    },
    IsDistinct {
        left: Box<Expr>,
        negated: bool,
        right: Box<Expr>,
    },
    Between {
        operand: Box<Expr>,
        negated: bool,
        symmetric: bool,
        low: Box<Expr>,
        high: Box<Expr>,
    },
    InList {
        operand: Box<Expr>,
        negated: bool,
        list: Vec<Expr>,
    },
    InSubquery {
        operand: Box<Expr>,
        negated: bool,
        query: Box<Query>,
    },
    /// `left operator ANY (array)`
    QuantifiedArray {
        left: Box<Expr>,
        operator: Operator,
        quantifier: Quantifier,
        array: Box<Expr>,
    },
    /// `left operator ANY (query)`
    QuantifiedSubquery {
        left: Box<Expr>,
        operator: Operator,
        quantifier: Quantifier,
        query: Box<Query>,
    },
    Exists(Box<Query>),
    Subquery(Box<Query>),
    /// `ARRAY(query)`
    ArraySubquery(Box<Query>),
    /// `ARRAY[…]`, and the `[…]` within it.
    Array(Vec<Expr>),
    /// `ROW(a, b)`, which is explicit, or `(a, b)`.
    Row {
        fields: Vec<Expr>,
        explicit: bool,
    },
    /// `CAST(a AS t)`, `a::t` and `t 'literal'`
    Cast {
        operand: Box<Expr>,
        type_name: Box<TypeName>,
    },
    Collate {
        operand: Box<Expr>,
        collation: Box<QualifiedName>,
    },
    Case {
        operand: Option<Box<Expr>>,
        branches: Vec<When>,
        otherwise: Option<Box<Expr>>,
    },
    Call(Box<Call>),
    Coalesce(Vec<Expr>),
    Greatest(Vec<Expr>),
    Least(Vec<Expr>),
    NullIf(Box<Expr>, Box<Expr>),
    Grouping(Vec<Expr>),
    /// `CURRENT_USER`, `CURRENT_TIME(3)` and the like.
    ValueFunction {
        function: ValueFunction,
        precision: Option<i32>,
    },
    /// `CURRENT OF cursor`, which is always the whole `WHERE` of `UPDATE` or `DELETE`.
    CurrentOf(Ident),
}

impl Expr {
    /// The location of the leftmost token, where errors about the whole expression point.
    pub fn start(&self) -> Location {
        let mut start = self.location.0;
        let mut next = Some(self);
        while let Some(expr) = next {
            start = start.min(expr.location.0);
            next = match &expr.kind {
                ExprKind::Indirection { base: first, .. }
                | ExprKind::Binary { left: first, .. }
                | ExprKind::Is { operand: first, .. }
                | ExprKind::IsDistinct { left: first, .. }
                | ExprKind::Between { operand: first, .. }
                | ExprKind::InList { operand: first, .. }
                | ExprKind::InSubquery { operand: first, .. }
                | ExprKind::QuantifiedArray { left: first, .. }
                | ExprKind::QuantifiedSubquery { left: first, .. }
                | ExprKind::Cast { operand: first, .. }
                | ExprKind::Collate { operand: first, .. } => Some(first),
                ExprKind::And(operands) | ExprKind::Or(operands) => operands.first(),
                _ => None,
            };
        }
        Location(start)
    }
}

#[derive(Debug, Clone, PartialEq)]
pub enum Literal {
    Null,
    Boolean(bool),
    /// Digits that fit 64 bits, with their sign.
    Integer(i64),
    /// Any other number as written, with its sign.
    Numeric(String),
    String(String),
    /// `B'01'` is `b01`, and `X'1F'` is `x1F`. The digits are not checked.
    BitString(String),
}

/// `+` or `OPERATOR(schema.+)`. The name of `!=` is `<>`.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Operator {
    pub schema: Option<String>,
    pub name: String,
}

impl Operator {
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            schema: None,
            name: name.into(),
        }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub enum Indirection {
    Field(Ident),
    /// `.*`, which is always the last step.
    Star,
    Index(Expr),
    Slice {
        lower: Option<Expr>,
        upper: Option<Expr>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IsTest {
    Null,
    True,
    False,
    Unknown,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quantifier {
    Any,
    All,
}

#[derive(Debug, Clone, PartialEq)]
pub struct When {
    pub condition: Expr,
    pub result: Expr,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValueFunction {
    CurrentDate,
    CurrentTime,
    CurrentTimestamp,
    LocalTime,
    LocalTimestamp,
    CurrentRole,
    CurrentUser,
    SessionUser,
    User,
    CurrentCatalog,
    CurrentSchema,
}

impl ValueFunction {
    /// The keyword in lower case, which is also the name of the output column.
    pub fn name(self) -> &'static str {
        match self {
            Self::CurrentDate => "current_date",
            Self::CurrentTime => "current_time",
            Self::CurrentTimestamp => "current_timestamp",
            Self::LocalTime => "localtime",
            Self::LocalTimestamp => "localtimestamp",
            Self::CurrentRole => "current_role",
            Self::CurrentUser => "current_user",
            Self::SessionUser => "session_user",
            Self::User => "user",
            Self::CurrentCatalog => "current_catalog",
            Self::CurrentSchema => "current_schema",
        }
    }
}

/// A call of a function, an aggregate, a window function or a procedure.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Call {
    pub name: QualifiedName,
    pub arguments: Vec<Argument>,
    /// `f(*)`
    pub star: bool,
    pub distinct: bool,
    /// The last argument has `VARIADIC`.
    pub variadic: bool,
    pub order_by: Vec<OrderBy>,
    /// `order_by` was written in `WITHIN GROUP`.
    pub within_group: bool,
    pub filter: Option<Expr>,
    pub over: Option<Over>,
    /// The call was written with keywords, which matters only for printing. These forms call
    /// functions of `pg_catalog`:
    ///
    /// | written | call |
    /// |---|---|
    /// | `EXTRACT(f FROM a)` | `extract('f', a)` |
    /// | `POSITION(a IN b)` | `position(b, a)` |
    /// | `SUBSTRING(a FROM b FOR c)`, `SUBSTRING(a SIMILAR b ESCAPE c)` | `substring(a, b, c)` |
    /// | `OVERLAY(a PLACING b FROM c FOR d)` | `overlay(a, b, c, d)` |
    /// | `TRIM(BOTH a FROM b)` | `btrim(b, a)`, or `ltrim`, `rtrim` |
    /// | `a AT TIME ZONE b` | `timezone(b, a)` |
    /// | `(a, b) OVERLAPS (c, d)` | `overlaps(a, b, c, d)` |
    /// | `NORMALIZE(a, NFC)`, `a IS NFC NORMALIZED` | `normalize(a, 'NFC')`, `is_normalized(…)` |
    /// | `COLLATION FOR (a)` | `pg_collation_for(a)` |
    ///
    /// The constructs of SQL/XML are no functions. Their names are already those of XML, and
    /// `DEFAULT` without a location stands for what is not written:
    ///
    /// | written | call |
    /// |---|---|
    /// | `XMLELEMENT(NAME e, XMLATTRIBUTES(a AS n), b)` | `xmlelement('e', n => a, b)` |
    /// | `XMLFOREST(a AS n)`, `XMLPI(NAME p, a)` | `xmlforest(n => a)`, `xmlpi('p', a)` |
    /// | `XMLPARSE(CONTENT a)` | `xmlparse('CONTENT', a, 'STRIP')` |
    /// | `XMLSERIALIZE(CONTENT a AS t)` | `xmlserialize('CONTENT', a, DEFAULT::t)` |
    /// | `XMLROOT(a, VERSION b, STANDALONE YES)` | `xmlroot(a, b, 'YES')` |
    /// | `XMLEXISTS(a PASSING b)`, `a IS DOCUMENT` | `xmlexists(a, b)`, `is_document(a)` |
    /// | `XMLTABLE(XMLNAMESPACES(u AS n), a PASSING b …)` | `xmltable(a, b, …, n => u)` |
    ///
    /// Each column of XMLTABLE has a definition, and three arguments: `'FOR ORDINALITY'`,
    /// `'NOT NULL'` or `''`, its path, and its default.
    pub sql_syntax: bool,
    /// The clauses of SQL/JSON, if it has any.
    pub json: Option<Box<super::JsonClauses>>,
}

impl Call {
    /// A call with positional arguments and no clauses.
    pub fn new(name: QualifiedName, arguments: Vec<Expr>) -> Self {
        Self {
            name,
            arguments: arguments
                .into_iter()
                .map(|value| Argument { name: None, value })
                .collect(),
            ..Self::default()
        }
    }
}

/// `[name =>] value`
#[derive(Debug, Clone, PartialEq)]
pub struct Argument {
    pub name: Option<Ident>,
    pub value: Expr,
}

#[derive(Debug, Clone, PartialEq)]
pub struct OrderBy {
    pub expr: Expr,
    pub direction: Option<SortDirection>,
    pub nulls_first: Option<bool>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum SortDirection {
    Ascending,
    Descending,
    Using(Operator),
}

#[derive(Debug, Clone, PartialEq)]
pub enum Over {
    /// `OVER name`
    Named(Ident),
    /// `OVER (…)`
    Window(Box<Window>),
}

#[derive(Debug, Clone, PartialEq)]
pub struct Window {
    /// The existing window that this one extends.
    pub base: Option<Ident>,
    pub partition_by: Vec<Expr>,
    pub order_by: Vec<OrderBy>,
    pub frame: Option<Frame>,
    pub location: Location,
}

/// A window frame. The parser has checked that the bounds are in a possible order.
#[derive(Debug, Clone, PartialEq)]
pub struct Frame {
    pub units: FrameUnit,
    pub start: FrameBound,
    /// Without `BETWEEN` there is none, which means the current row.
    pub end: Option<FrameBound>,
    pub exclusion: Option<Exclude>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum FrameBound {
    UnboundedPreceding,
    Preceding(Expr),
    CurrentRow,
    Following(Expr),
    UnboundedFollowing,
}
