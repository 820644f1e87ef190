//! XMLTABLE: a function that returns rows of texts, and a conversion for each column.

use meridian_sql_functions::SetFunction;
use meridian_sql_functions::xml::table;
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::Descriptor;
use meridian_sql_parser::ast::{self, Argument};
use meridian_sql_types::error::state;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult, Type};

use super::Functions;
use crate::Binder;
use crate::expr::{oid_constant, text_constant};
use crate::xml::{clause, word};

const CONSTRUCT: &str = "XMLTABLE";
const TEXT: Oid = Oid::TEXT;
const TEXTS: Oid = Oid(1_009);
const OIDS: Oid = Oid(1_028);

static ROWS_FUNCTION: SetFunction = SetFunction::new(
    "xmltable",
    &[TEXT, Oid::XML, TEXTS, TEXTS, TEXTS, OIDS],
    &[("", TEXTS)],
    table::rows,
)
.with_nulls();
static ROWS: Descriptor = Descriptor::of_set(&ROWS_FUNCTION);
static CELL: Descriptor = Descriptor::pure("xmltable text", &[TEXTS, Oid::INT8], TEXT, table::cell);
static XML_CELL: Descriptor =
    Descriptor::pure("xmltable xml", &[TEXTS, Oid::INT8], Oid::XML, table::xml_cell);
static REQUIRED: Descriptor =
    Descriptor::pure("xmltable not null", &[Oid::ANY, TEXT], Oid::ANY, table::required).with_nulls();

/// The parts of XMLTABLE.
pub(crate) struct XmlTable<'e> {
    pub(crate) rows: &'e ast::Expr,
    pub(crate) document: &'e ast::Expr,
    pub(crate) columns: Vec<XmlColumn<'e>>,
    /// The URIs, named by their prefixes.
    pub(crate) namespaces: &'e [Argument],
}

/// A column of XMLTABLE.
pub(crate) struct XmlColumn<'e> {
    pub(crate) definition: &'e ast::TypedColumn,
    pub(crate) is_ordinality: bool,
    pub(crate) is_not_null: bool,
    pub(crate) path: Option<&'e ast::Expr>,
    pub(crate) default: Option<&'e ast::Expr>,
}

impl<'e> XmlTable<'e> {
    /// `None`: it is another function.
    pub(crate) fn of(function: &'e ast::TableFunction) -> Option<Self> {
        let ast::ExprKind::Call(call) = &function.call.kind else {
            return None;
        };
        let is_table = call.sql_syntax && call.name.name == "xmltable";
        let ([rows, document], rest) = call.arguments.split_first_chunk().filter(|_| is_table)?;
        let (clauses, namespaces) = rest.split_at_checked(3 * function.definitions.len())?;
        let columns = function.definitions.iter().zip(clauses.as_chunks().0);
        let columns = columns.map(|(definition, [kind, path, default])| XmlColumn {
            definition,
            is_ordinality: word(kind) == "FOR ORDINALITY",
            is_not_null: word(kind) == "NOT NULL",
            path: clause(path),
            default: clause(default),
        });
        Some(Self {
            rows: &rows.value,
            document: &document.value,
            columns: columns.collect(),
            namespaces,
        })
    }
}

impl Binder<'_> {
    pub(super) fn add_xml_table(&mut self, table: &XmlTable<'_>, all: &mut Functions) -> SqlResult<()> {
        self.check_xml_names(table)?;
        let mut args = vec![
            self.xml_argument(table.rows, TEXT, CONSTRUCT)?,
            self.xml_argument(table.document, Oid::XML, CONSTRUCT)?,
        ];
        let [mut namespaces, mut names, mut paths, mut oids] = [const { Vec::new() }; 4];
        for Argument { name, value } in table.namespaces {
            namespaces.extend(name.iter().map(|name| text_constant(&name.value)));
            namespaces.push(self.xml_argument(value, TEXT, CONSTRUCT)?);
        }
        let mut cells = Vec::new();
        for column in &table.columns {
            let ty = self.data_type(&column.definition.type_name)?;
            if !column.is_ordinality {
                let name = text_constant(&column.definition.name.value);
                let path = column.path.map(|path| self.xml_argument(path, TEXT, CONSTRUCT));
                paths.push(path.transpose()?.unwrap_or_else(|| name.clone()));
                names.push(name);
                // As in PostgreSQL, a domain over `xml` gets the text of its node.
                let base = self.base_of(ty.oid);
                oids.push(oid_constant(if base == Oid::XML { ty.oid } else { base }));
            }
            cells.push((column, ty, if column.is_ordinality { 0 } else { paths.len() }));
        }
        let arrays = [(namespaces, TEXTS), (names, TEXTS), (paths, TEXTS), (oids, OIDS)];
        args.extend(arrays.map(|(elements, ty)| Expr::new(Kind::Array(elements), ty)));
        let row = self.add_call(Expr::call(&ROWS, args, TEXTS), all)?;
        for (column, ty, index) in cells {
            let index = Expr::constant(Datum::Int8(index as i64), Oid::INT8);
            let value = self.xml_column(column, ty, vec![row.clone(), index])?;
            self.add_field(column.definition, value, all)?;
        }
        Ok(())
    }

    fn check_xml_names(&self, table: &XmlTable<'_>) -> SqlResult<()> {
        let columns = Vec::from_iter(table.columns.iter().map(|column| &column.definition.name));
        let prefixes = Vec::from_iter(
            table
                .namespaces
                .iter()
                .filter_map(|namespace| namespace.name.as_ref()),
        );
        for (kind, names) in [("column", columns), ("namespace", prefixes)] {
            let mut known = std::collections::BTreeSet::new();
            if let Some(name) = names.into_iter().find(|name| !known.insert(name.value.clone())) {
                let what = format!("{kind} name \"{}\" is not unique", name.value);
                return Err(self.error_at(state::SYNTAX_ERROR, what, name.location));
            }
        }
        match table.columns.iter().filter(|column| column.is_ordinality).count() {
            0 | 1 => Ok(()),
            _ => Err(SqlError::syntax("only one FOR ORDINALITY column is allowed")),
        }
    }

    /// `cell`: a row, and the index of the column's text in it.
    fn xml_column(&mut self, column: &XmlColumn<'_>, ty: Type, cell: Vec<Expr>) -> SqlResult<Expr> {
        let base = self.base_of(ty.oid);
        let function = if ty.oid == Oid::XML { &XML_CELL } else { &CELL };
        // An explicit cast to the length would cut a value that is too long.
        let mut value = self.coerce(
            Expr::call(function, cell, function.result),
            base.into(),
            CastContext::Explicit,
        )?;
        if let Some(default) = column.default {
            value = Expr::new(
                Kind::Coalesce(vec![value, self.xml_argument(default, base, CONSTRUCT)?]),
                base,
            );
        }
        if column.is_not_null {
            value = Expr::call(
                &REQUIRED,
                vec![value, text_constant(&column.definition.name.value)],
                base,
            );
        }
        self.coerce(value, ty, CastContext::Assignment)
    }
}
