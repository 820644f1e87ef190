//! The rows of XMLTABLE. The binder converts their texts to the types of the columns.

use super::path::{Namespaces, Path, Value};
use super::print::{self, Escape};
use super::tree::{NodeId, ROOT, Tree};
use super::xml_text;
use crate::Rows;
use crate::args::{any, array, elements, grow, int, text};
use meridian_sql_types::error::state;
use meridian_sql_types::types::{Category, xml};
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

/// A column that has a path.
struct Column<'a> {
    path: Path<'a>,
    ty: Oid,
}

/// The arguments are the path of the rows, the document, an array of prefixes and URIs in turn,
/// and arrays of the names, paths and types of the columns. Each row is an array of texts: its
/// number, and then the value of each column.
pub fn rows(context: &Context, args: &[Datum]) -> SqlResult<Rows> {
    if any(args, 1)?.is_null() {
        return Ok(Box::new(std::iter::empty()));
    }
    let tree = Tree::parse(xml_text(args, 1)?, context)?;
    let mut namespaces = Namespaces::new();
    for pair in array(args, 2)?.values.chunks(2) {
        let uri = any(pair, 1)?
            .as_text()
            .ok_or_else(|| SqlError::null_value("namespace URI must not be null"))?;
        namespaces.insert(text(pair, 0)?, uri);
    }
    let (row_path, columns) = (path(any(args, 0)?, "row", state::SYNTAX_ERROR)?, columns(args)?);
    let nodes = match row_path.evaluate(&tree, ROOT, &namespaces, context)? {
        Value::Nodes(nodes) => nodes,
        _ => Vec::new(),
    };
    let (mut memory, mut bytes, mut rows) = (context.memory.scratch(), 0, Vec::new());
    for (node, number) in nodes.into_iter().zip(1_u64..) {
        let mut cells = vec![Datum::text(number.to_string())];
        for column in &columns {
            let cell = column.value(&tree, node, &namespaces, context)?;
            bytes += elements(2) + cell.as_ref().map_or(0, String::len);
            grow(&mut memory, bytes)?;
            cells.push(cell.map_or(Datum::Null, Datum::text));
        }
        rows.push(Ok(vec![Datum::array(Oid::TEXT, cells)]));
    }
    Ok(Box::new(rows.into_iter()))
}

/// `code`: the SQLSTATE of a syntax error.
fn path<'a>(written: &'a Datum, kind: &str, code: &'static str) -> SqlResult<Path<'a>> {
    match written.as_text() {
        None => Err(SqlError::null_value(format!(
            "{kind} filter expression must not be null"
        ))),
        Some("") => Err(SqlError::new(
            state::DATA_EXCEPTION,
            format!("{kind} path filter must not be empty string"),
        )),
        Some(written) => Path::parse(written, code),
    }
}

fn columns(args: &[Datum]) -> SqlResult<Vec<Column<'_>>> {
    let (names, types) = (&array(args, 3)?.values, &array(args, 5)?.values);
    let mut columns = Vec::new();
    for (index, written) in array(args, 4)?.values.iter().enumerate() {
        let (name, Datum::Oid(ty)) = (text(names, index)?, any(types, index)?) else {
            return Err(SqlError::internal("a column of XMLTABLE has no type"));
        };
        let path =
            path(written, "column", state::DATA_EXCEPTION).map_err(|error| match written.is_null() {
                true => error.detail(format!("Filter for column \"{name}\" is null.")),
                false => error,
            })?;
        columns.push(Column { path, ty: *ty });
    }
    Ok(columns)
}

impl Column<'_> {
    fn value(
        &self,
        tree: &Tree<'_>,
        row: NodeId,
        namespaces: &Namespaces<'_>,
        context: &Context,
    ) -> SqlResult<Option<String>> {
        let mut out = String::new();
        match self.path.evaluate(tree, row, namespaces, context)? {
            Value::Nodes(nodes) if nodes.is_empty() => return Ok(None),
            Value::Nodes(nodes) if self.ty == Oid::XML => {
                let mut memory = context.memory.scratch();
                for node in nodes {
                    out.push_str(&print::node(tree, node, context)?);
                    grow(&mut memory, out.len())?;
                }
            }
            Value::Nodes(nodes) if nodes.len() > 1 => {
                let what = "more than one value returned by column XPath expression";
                return Err(SqlError::new(state::CARDINALITY_VIOLATION, what));
            }
            Value::String(text) if self.ty == Oid::XML => Escape::Value.write(&text, context, &mut out)?,
            Value::Boolean(value) if self.ty.category() == Category::Numeric => {
                out = u8::from(value).to_string()
            }
            value => out = value.into_string(tree),
        }
        Ok(Some(out))
    }
}

/// The text with an index in a row.
pub fn cell(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    any(&array(args, 0)?.values, int(args, 1)? as usize).cloned()
}

/// The same as `xml`, whatever `xmloption` says.
pub fn xml_cell(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    Ok(cell(context, args)?.as_text().map_or(Datum::Null, xml::datum))
}

/// The value of a column that is NOT NULL, whose name is the second argument.
pub fn required(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    match any(args, 0)? {
        Datum::Null => Err(SqlError::null_value(format!(
            "null is not allowed in column \"{}\"",
            text(args, 1)?
        ))),
        value => Ok(value.clone()),
    }
}
