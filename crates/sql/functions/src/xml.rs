//! The functions of the type `xml`.
//!
//! | module | purpose |
//! |---|---|
//! | [`build`] | XMLELEMENT and the other constructs that make values |
//! | [`table`] | XMLTABLE |
//! | `tree`, `print` | a parsed document, and the text of its nodes |
//! | `path` | XPath 1.0 |

pub mod build;
mod path;
mod print;
pub mod table;
mod tree;

use crate::aggregates::strict;
use crate::args::{elements, grow, opaque, text};
use crate::{Aggregate, Function, Volatility};
use meridian_sql_types::error::state;
use meridian_sql_types::interrupt::spend;
use meridian_sql_types::types::xml::{self, Form};
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};
use path::{Namespaces, Path, Value};
use tree::{ROOT, Tree};

const BOOL: Oid = Oid::BOOL;
const TEXT: Oid = Oid::TEXT;
const TEXTS: Oid = Oid(1_009);
const XML: Oid = Oid::XML;
const XMLS: Oid = Oid(143);

/// The text of an argument of type `xml`.
fn xml_text(args: &[Datum], index: usize) -> SqlResult<&str> {
    opaque(args, index).map(xml::stored)
}

/// The prefixes and URIs in an array of pairs.
fn namespaces(pairs: Option<&Datum>) -> SqlResult<Namespaces<'_>> {
    let mut namespaces = Namespaces::new();
    let Some(Datum::Array(array)) = pairs else {
        return Ok(namespaces);
    };
    if !matches!(array.dimensions.as_slice(), [] | [_, (_, 2)]) {
        return Err(
            SqlError::new(state::DATA_EXCEPTION, "invalid array for XML namespace mapping")
                .detail("The array must be two-dimensional with length of the second axis equal to 2."),
        );
    }
    for [prefix, uri] in array.values.as_chunks::<2>().0 {
        let pair = prefix.as_text().zip(uri.as_text());
        let (prefix, uri) =
            pair.ok_or_else(|| SqlError::null_value("neither namespace name nor URI may be null"))?;
        if prefix.is_empty() {
            return Err(SqlError::internal(format!(
                "could not register XML namespace with name \"\" and URI \"{uri}\""
            ))
            .hint("XPath has no default namespace. Give it a prefix."));
        }
        spend(64)?;
        namespaces.insert(prefix, uri);
    }
    Ok(namespaces)
}

/// Evaluates a path for a document, with the namespaces of an optional third argument.
fn search(
    context: &Context,
    args: &[Datum],
    result: impl FnOnce(&Tree<'_>, Value) -> SqlResult<Datum>,
) -> SqlResult<Datum> {
    let (written, namespaces) = (text(args, 0)?, namespaces(args.get(2))?);
    if written.is_empty() {
        return Err(SqlError::new(state::DATA_EXCEPTION, "empty XPath expression"));
    }
    let tree = Tree::parse(xml_text(args, 1)?, context)?;
    let value = Path::parse(written, state::INTERNAL_ERROR)?.evaluate(&tree, ROOT, &namespaces, context)?;
    result(&tree, value)
}

fn xpath(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    search(context, args, |tree, value| {
        let scalar = match value {
            Value::Nodes(nodes) => {
                let (mut memory, mut bytes, mut values) = (context.memory.scratch(), 0, Vec::new());
                for node in nodes {
                    let printed = print::node(tree, node, context)?;
                    bytes += elements(2) + printed.len();
                    grow(&mut memory, bytes)?;
                    values.push(xml::datum(&printed));
                }
                return Ok(Datum::array(XML, values));
            }
            Value::Boolean(value) => Datum::Bool(value),
            Value::Number(value) => Datum::Float8(value),
            Value::String(value) => Datum::text(value),
        };
        Ok(Datum::array(XML, vec![build::content(context, &[scalar])?]))
    })
}

/// As in PostgreSQL, any result but an empty node-set exists, even `false`.
fn exists(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    search(context, args, |_, value| {
        Ok(Datum::Bool(
            !matches!(value, Value::Nodes(nodes) if nodes.is_empty()),
        ))
    })
}

fn is_well_formed(args: &[Datum], form: Form) -> SqlResult<Datum> {
    xml::is_well_formed(text(args, 0)?, form).map(Datum::Bool)
}

fn comment(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    match text(args, 0)? {
        text if text.contains("--") || text.ends_with('-') => {
            Err(SqlError::new(state::INVALID_XML_COMMENT, "invalid XML comment")
                .hint("A comment cannot contain two hyphens in a row, or end with one."))
        }
        text => Ok(xml::datum(&format!("<!--{text}-->"))),
    }
}

/// The functions that are called by their names.
pub const FUNCTIONS: &[Function] = &[
    Function::new("xpath", &[TEXT, XML], XMLS, xpath),
    Function::new("xpath", &[TEXT, XML, TEXTS], XMLS, xpath),
    Function::new("xpath_exists", &[TEXT, XML], BOOL, exists),
    Function::new("xpath_exists", &[TEXT, XML, TEXTS], BOOL, exists),
    Function::new("xmlexists", &[TEXT, XML], BOOL, exists),
    Function::new("xml_is_well_formed", &[TEXT], BOOL, |context, args| {
        is_well_formed(args, Form::of(context))
    })
    .volatility(Volatility::Stable),
    Function::new("xml_is_well_formed_content", &[TEXT], BOOL, |_, args| {
        is_well_formed(args, Form::Content)
    }),
    Function::new("xml_is_well_formed_document", &[TEXT], BOOL, |_, args| {
        is_well_formed(args, Form::Document)
    }),
    Function::new("xmlcomment", &[TEXT], XML, comment),
    Function::new("xmlconcat2", &[XML, XML], XML, build::concatenate).with_nulls(),
];

/// `xmlagg`
pub const AGGREGATES: &[Aggregate] = &[strict("xmlagg", &[XML], XML, |_| {
    Box::new(build::Concatenation::default())
})];
