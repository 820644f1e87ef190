//! The expressions of a program.
//!
//! They run in the task that also answers point reads. So they are limited in size, and call only
//! immutable functions whose time and memory are about linear in their arguments.

use std::cmp::Ordering;
use std::sync::LazyLock;

use meridian_sql_types::encoding::row;
use meridian_sql_types::types::numeric::Small;
use meridian_sql_types::{Datum, Oid, Type};
use serde::{Deserialize, Serialize};

use crate::expr::{Expr, Kind};
use crate::function::{Descriptor, FunctionId, Implementation, Registry, Volatility};

/// Of all expressions of a program.
const MAX_NODES: usize = 512;
const MAX_DEPTH: usize = 32;
/// A longer list of values is better searched by the executor.
const MAX_CONSTANT_BYTES: usize = 1 << 10;
const MAX_PATTERN_BYTES: usize = 256;
/// Decoding and comparing a value recurse once for each of its levels.
pub(super) const MAX_NESTING: usize = 128;

/// The functions and operators that a program may call, besides comparisons.
const LINEAR: &[&str] = &[
    "+",
    "-",
    "*",
    "/",
    "%",
    "&",
    "|",
    "->",
    "->>",
    "?",
    "^@",
    "~<~",
    "~<=~",
    "~>~",
    "~>=~",
    "abs",
    "btrim",
    "ceil",
    "char_length",
    "date_part",
    "date_trunc",
    "extract",
    "floor",
    "left",
    "length",
    "lower",
    "mod",
    "octet_length",
    "right",
    "sign",
    "starts_with",
    "substr",
    "upper",
];
/// These take as long as the product of their arguments' sizes, so the second one must be a short
/// constant.
const QUADRATIC: &[&str] = &["~~", "!~~", "~~*", "!~~*", "@>", "<@", "&&"];
/// The aggregates whose partial results can be combined.
const COMBINABLE: &[&str] = &[
    "count", "sum", "min", "max", "bool_and", "bool_or", "every", "bit_and", "bit_or", "bit_xor",
];

static BUILT_IN: LazyLock<Registry> = LazyLock::new(|| Registry::new(Vec::new()));

/// The built-in function, operator or aggregate with exactly this signature.
pub fn built_in(name: &str, args: &[Oid]) -> Option<&'static Descriptor> {
    BUILT_IN.exact(name, args)
}

/// Whether storage nodes can evaluate these lowered expressions, all in one program.
pub fn is_pushable<'a>(exprs: impl IntoIterator<Item = &'a Expr>) -> bool {
    let known = |expr: &Expr| match &expr.kind {
        Kind::Const(value) => Some(value.clone()),
        _ => Some(Datum::Null),
    };
    let mut writer = Writer::new(&known);
    exprs.into_iter().all(|expr| writer.node(expr).is_some())
}

/// Whether storage nodes can compute a partial aggregate. Not a sum of
/// floating-point numbers, whose rounding would depend on the pages.
pub fn is_combinable(function: &Descriptor) -> bool {
    let is_inexact = function.name == "sum"
        && (matches!(function.result, Oid::FLOAT4 | Oid::FLOAT8) || function.result.is_vector());
    let is_aggregate = matches!(function.implementation, Implementation::Aggregate(_));
    is_aggregate && COMBINABLE.contains(&function.name) && !is_inexact && is_built_in(function)
}

/// Whether a storage node finds the same function under its signature.
fn is_built_in(function: &Descriptor) -> bool {
    function.id != FunctionId::UNREGISTERED
        && function.id < FunctionId::FIRST_VARIANT
        && built_in(function.name, function.args).is_some_and(|found| found.schema == function.schema)
}

/// The name of a function and the types of its arguments, which all releases agree on.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Signature(String, Vec<u32>);

impl Signature {
    pub(super) fn of(function: &Descriptor) -> Self {
        Self(
            function.name.to_owned(),
            function.args.iter().map(|oid| oid.0).collect(),
        )
    }

    pub(super) fn find(&self) -> Option<&'static Descriptor> {
        built_in(&self.0, &self.1.iter().copied().map(Oid).collect::<Vec<_>>())
    }
}

/// An operation, the type and the typmod of its value, and its operands.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Node(Operation, u32, i32, Vec<Node>);

/// As in [`Kind`].
#[derive(Clone, Serialize, Deserialize)]
enum Operation {
    /// In the encoding of rows.
    Const(Vec<u8>),
    Column(usize),
    Call(Signature),
    Any(Signature),
    All(Signature),
    Cast(bool),
    And,
    Or,
    Not,
    IsNull,
    Is(bool),
    IsDistinct,
    Case,
    Coalesce,
    Greatest,
    Least,
}

impl Node {
    fn size(&self) -> usize {
        1 + self.3.iter().map(Self::size).sum::<usize>()
    }

    fn ty(&self) -> Type {
        Type {
            oid: Oid(self.1),
            modifier: self.2,
        }
    }

    /// Whether a program may have it, given that it may have its operands.
    fn is_allowed(&self) -> bool {
        match (&self.0, self.3.as_slice()) {
            (Operation::Const(bytes), _) => {
                bytes.len() <= MAX_CONSTANT_BYTES && row::max_nesting(bytes) <= MAX_NESTING
            }
            (Operation::Call(function) | Operation::Any(function) | Operation::All(function), args) => {
                function.find().is_some_and(|function| is_cheap(function, args))
            }
            (Operation::Cast(_), [input]) => is_cheap_cast(input.ty().oid, self.ty()),
            _ => true,
        }
    }
}

fn is_cheap(function: &Descriptor, args: &[Node]) -> bool {
    let is_linear = function.comparison.is_some() || LINEAR.contains(&function.name);
    let has_pattern =
        matches!(args, [_, Node(Operation::Const(bytes), ..)] if bytes.len() <= MAX_PATTERN_BYTES);
    function.volatility == Volatility::Immutable
        && matches!(function.implementation, Implementation::Pure(_))
        && function.args.len() == args.len()
        && if is_quadratic(function.name, args) {
            has_pattern
        } else {
            is_linear
        }
}

fn is_quadratic(name: &str, args: &[Node]) -> bool {
    // With a second argument, `btrim` searches it for each character.
    QUADRATIC.contains(&name) || name == "btrim" && args.len() > 1
}

/// Arithmetic on such a value is not linear in the bytes that store it.
pub(super) fn is_long_number(value: &Datum) -> bool {
    matches!(value, Datum::Numeric(number) if Small::of(number).is_none())
}

/// Other casts depend on settings or on the catalog, or pad their result.
fn is_cheap_cast(from: Oid, to: Type) -> bool {
    let is_number = |oid| {
        matches!(
            oid,
            Oid::INT2 | Oid::INT4 | Oid::INT8 | Oid::FLOAT4 | Oid::FLOAT8 | Oid::NUMERIC
        )
    };
    let is_string = |oid| matches!(oid, Oid::TEXT | Oid::VARCHAR | Oid::BPCHAR | Oid::NAME);
    let is_local_time = |oid| matches!(oid, Oid::DATE | Oid::TIMESTAMP);
    // A few bytes like 1e65000 would become a huge numeric.
    let may_grow = to.oid == Oid::NUMERIC && (is_string(from) || matches!(from, Oid::FLOAT4 | Oid::FLOAT8));
    !may_grow && is_number(to.oid) && (is_number(from) || is_string(from) || from == Oid::BOOL)
        || is_string(from) && is_string(to.oid) && to.modifier < 0
        || is_local_time(from) && is_local_time(to.oid)
}

/// Turns expressions into nodes. What is the same for all rows is folded to a constant.
pub(super) struct Writer<'a> {
    evaluate: &'a dyn Fn(&Expr) -> Option<Datum>,
    nodes: usize,
    columns: Vec<usize>,
}

impl<'a> Writer<'a> {
    pub(super) fn new(evaluate: &'a dyn Fn(&Expr) -> Option<Datum>) -> Self {
        Self {
            evaluate,
            nodes: 0,
            columns: Vec::new(),
        }
    }

    /// Whether a node so far has used this column.
    pub(super) fn uses(&self, position: usize) -> bool {
        self.columns.contains(&position)
    }

    /// `None`: a program cannot have it.
    pub(super) fn node(&mut self, expr: &Expr) -> Option<Node> {
        self.nested(expr, None, 0)
    }

    pub(super) fn nodes(&mut self, exprs: &[Expr]) -> Option<Vec<Node>> {
        exprs.iter().map(|expr| self.node(expr)).collect()
    }

    pub(super) fn optional(&mut self, expr: Option<&Expr>) -> Option<Option<Node>> {
        expr.map_or(Some(None), |expr| self.node(expr).map(Some))
    }

    fn nested(&mut self, expr: &Expr, operand: Option<&Node>, depth: usize) -> Option<Node> {
        self.nodes += match expr.kind {
            Kind::Operand => operand?.size(),
            _ => 1,
        };
        // The names and types of a record's fields are not encoded.
        let is_record = expr.ty.oid.element().unwrap_or(expr.ty.oid).is_row();
        if self.nodes > MAX_NODES || depth > MAX_DEPTH || is_record {
            return None;
        }
        let (operation, children) = match &expr.kind {
            _ if is_same_for_all_rows(expr) => {
                let mut bytes = Vec::new();
                row::encode(&[(0, &(self.evaluate)(expr)?)], &mut bytes);
                (Operation::Const(bytes), Vec::new())
            }
            Kind::Operand => return operand.cloned(),
            Kind::Collate(input, _) => return self.nested(input, operand, depth + 1),
            Kind::Let { value, body } => {
                let value = self.nested(value, operand, depth + 1)?;
                return self.nested(body, Some(&value), depth + 1);
            }
            kind => (self.operation(kind)?, expr.children()),
        };
        let operands = children
            .into_iter()
            .map(|child| self.nested(child, operand, depth + 1));
        let node = Node(
            operation,
            expr.ty.oid.0,
            expr.ty.modifier,
            operands.collect::<Option<_>>()?,
        );
        node.is_allowed().then_some(node)
    }

    fn operation(&mut self, kind: &Kind) -> Option<Operation> {
        let signature = |function| is_built_in(function).then(|| Signature::of(function));
        Some(match kind {
            Kind::Column(position) => {
                self.columns.push(*position);
                Operation::Column(*position)
            }
            Kind::Call { function, .. } => Operation::Call(signature(function)?),
            Kind::Quantified { function, is_all, .. } => match is_all {
                true => Operation::All(signature(function)?),
                false => Operation::Any(signature(function)?),
            },
            Kind::Cast { is_explicit, .. } => Operation::Cast(*is_explicit),
            Kind::And(_) => Operation::And,
            Kind::Or(_) => Operation::Or,
            Kind::Not(_) => Operation::Not,
            Kind::IsNull(_) => Operation::IsNull,
            Kind::Is(_, value) => Operation::Is(*value),
            Kind::IsDistinct(..) => Operation::IsDistinct,
            Kind::Case(..) => Operation::Case,
            Kind::Coalesce(_) => Operation::Coalesce,
            Kind::Extreme(_, Ordering::Greater) => Operation::Greatest,
            Kind::Extreme(_, Ordering::Less) => Operation::Least,
            _ => return None,
        })
    }
}

fn is_same_for_all_rows(expr: &Expr) -> bool {
    let varies = &mut |node: &Expr| {
        matches!(node.kind, Kind::Column(_) | Kind::Operand) || node.own_volatility() == Volatility::Volatile
    };
    !expr.any(varies) && !expr.can_wait()
}

/// Turns nodes into expressions, and trusts none of them.
#[derive(Default)]
pub(super) struct Reader {
    nodes: usize,
    /// About how many steps it takes to evaluate all expressions so far for a short row.
    pub(super) work: usize,
    /// The bytes of the patterns that may be compared at each byte of a row.
    pub(super) pattern_bytes: usize,
}

impl Reader {
    /// `None`: a program cannot have it.
    pub(super) fn expr(&mut self, node: Node) -> Option<Expr> {
        self.nodes += 1;
        if self.nodes > MAX_NODES || !node.is_allowed() {
            return None;
        }
        let ty = node.ty();
        let Node(operation, _, _, operands) = node;
        if let Operation::Call(function) | Operation::Any(function) | Operation::All(function) = &operation
            && let [_, Node(Operation::Const(pattern), ..)] = operands.as_slice()
            && is_quadratic(&function.0, &operands)
        {
            self.pattern_bytes += pattern.len();
        }
        self.work += match &operation {
            Operation::Const(bytes) => bytes.len() / 2,
            Operation::Column(_) => 1,
            _ => 2,
        };
        Some(Expr::new(kind(operation, self.exprs(operands)?)?, ty))
    }

    pub(super) fn exprs(&mut self, nodes: Vec<Node>) -> Option<Vec<Expr>> {
        nodes.into_iter().map(|node| self.expr(node)).collect()
    }

    pub(super) fn optional(&mut self, node: Option<Node>) -> Option<Option<Expr>> {
        node.map_or(Some(None), |node| self.expr(node).map(Some))
    }
}

fn kind(operation: Operation, mut args: Vec<Expr>) -> Option<Kind> {
    let is_all = matches!(operation, Operation::All(_));
    let count = args.len();
    let mut last = || args.pop().map(Box::new);
    Some(match (operation, count) {
        (Operation::Const(bytes), 0) => Kind::Const(
            row::Reader::new(&bytes)
                .ok()?
                .take()
                .ok()
                .filter(|value| !is_long_number(value))?,
        ),
        (Operation::Column(position), 0) => Kind::Column(position),
        (Operation::Call(function), _) => Kind::Call {
            function: function.find()?,
            args,
        },
        (Operation::Any(function) | Operation::All(function), 2) => Kind::Quantified {
            array: last()?,
            left: last()?,
            function: function.find()?,
            is_all,
        },
        (Operation::Cast(is_explicit), 1) => Kind::Cast {
            input: last()?,
            is_explicit,
        },
        (Operation::And, _) => Kind::And(args),
        (Operation::Or, _) => Kind::Or(args),
        (Operation::Not, 1) => Kind::Not(last()?),
        (Operation::IsNull, 1) => Kind::IsNull(last()?),
        (Operation::Is(value), 1) => Kind::Is(last()?, value),
        (Operation::IsDistinct, 2) => {
            let right = last()?;
            Kind::IsDistinct(last()?, right)
        }
        (Operation::Case, _) if count % 2 == 1 => {
            let otherwise = last()?;
            let mut parts = args.into_iter();
            Kind::Case(
                std::iter::from_fn(|| parts.next().zip(parts.next())).collect(),
                otherwise,
            )
        }
        (Operation::Coalesce, _) => Kind::Coalesce(args),
        (Operation::Greatest, _) => Kind::Extreme(args, Ordering::Greater),
        (Operation::Least, _) => Kind::Extreme(args, Ordering::Less),
        _ => return None,
    })
}
