//! The system column `ctid`. It is the primary key, as an opaque text in the order of the key. So
//! unlike PostgreSQL's, it stays the same when the row changes, and names no page.

use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_types::encoding::key;
use meridian_sql_types::types::text::bytes::write_hexadecimal;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

use crate::Binder;
use crate::scope::Range;

pub(crate) static CTID: Descriptor = Descriptor::pure("ctid", &[Oid::ANY], Oid::TEXT, ctid).variadic();

/// Returns its argument, a text or an array of texts, unless that names a page.
static AS_CTID: Descriptor = Descriptor::pure("as_ctid", &[Oid::ANY], Oid::ANY, |_, args| {
    // `(0,0)` precedes all rows here, too, so a loop over batches may begin with it.
    refuse_locations(args, |text| is_location(text) && text.replace(' ', "") != "(0,0)")
});

/// The same for patterns of LIKE.
static AS_PATTERN: Descriptor = Descriptor::pure("as_ctid_pattern", &[Oid::ANY], Oid::ANY, |_, args| {
    refuse_locations(args, |pattern| is_for_locations(pattern, "%_"))
});

/// The same for regular expressions, in which only an escaped parenthesis stands for itself.
static AS_REGEX: Descriptor = Descriptor::pure("as_ctid_regex", &[Oid::ANY], Oid::ANY, |_, args| {
    refuse_locations(args, |pattern| {
        (pattern.contains(r"\(") || pattern.contains(r"\)")) && is_for_locations(pattern, r"\^$.*+?:|[-]{}d")
    })
});

fn refuse_locations(args: &[Datum], names_page: fn(&str) -> bool) -> SqlResult<Datum> {
    let values = match args {
        [Datum::Array(array)] => array.values.as_slice(),
        single => single,
    };
    let mut texts = values.iter().filter_map(Datum::as_text).map(str::trim);
    match texts.find(|text| names_page(text)) {
        Some(location) => Err(SqlError::unsupported(format!(
            "comparing ctid with the physical location {location}"
        ))
        .detail("Rows are stored by their primary key, not in pages.")
        .hint("Use ranges of the primary key, or values of ctid that a query has returned.")),
        None => Ok(args.first().cloned().unwrap_or_default()),
    }
}

/// Whether a pattern has a parenthesis, and besides its wildcards only what `(page,item)` has.
fn is_for_locations(pattern: &str, wildcards: &str) -> bool {
    let fits = |c: char| c.is_ascii_digit() || "(,)".contains(c) || wildcards.contains(c);
    pattern.contains(['(', ')']) && pattern.chars().all(fits)
}

/// Whether a text has the form `(page,item)`.
fn is_location(text: &str) -> bool {
    let parts = text
        .strip_prefix('(')
        .and_then(|rest| rest.strip_suffix(')')?.split_once(','));
    parts.is_some_and(|(page, item)| [page, item].iter().all(|part| part.trim().parse::<i64>().is_ok()))
}

impl Binder<'_> {
    pub(crate) fn ctid_of(&mut self, range: &Range) -> Expr {
        self.exprs.has_ctid = true;
        Expr::call(&CTID, range.key.clone(), Oid::TEXT)
    }

    /// Makes a comparison of a `ctid` fail if the other operand is a physical location, with which
    /// it would silently select the wrong rows.
    pub(crate) fn guard_ctid(&self, operator: &Descriptor, [left, right]: &mut [Expr; 2]) {
        if !self.exprs.has_ctid {
            return;
        }
        let guard = match operator.name {
            _ if operator.comparison.is_some() => &AS_CTID,
            "~~" | "!~~" | "~~*" | "!~~*" | "^@" => &AS_PATTERN,
            "~" | "!~" | "~*" | "!~*" => &AS_REGEX,
            _ => return,
        };
        let other = match (self.properties(left).is_ctid, self.properties(right).is_ctid) {
            (true, false) => right,
            (false, true) => left,
            _ => return,
        };
        let ty = other.ty;
        *other = Expr::call(guard, vec![other.take()], ty);
    }
}

fn ctid(_: &Context, key: &[Datum]) -> SqlResult<Datum> {
    let mut bytes = Vec::new();
    for value in key {
        key::append(value, false, &mut bytes);
    }
    let mut text = String::new();
    write_hexadecimal(&bytes, &mut text);
    Ok(Datum::text(text))
}
