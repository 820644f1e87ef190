//! The constructs of SQL/XML, which the parser has turned into calls.

use std::collections::BTreeSet;

use meridian_sql_functions::xml::build;
use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_parser::ast::{self, Argument, ExprKind, Literal};
use meridian_sql_types::error::state;
use meridian_sql_types::types::cast::{self, CastContext};
use meridian_sql_types::{Oid, SqlError, SqlResult};

use crate::Binder;
use crate::expr::text_constant;

const ANY: Oid = Oid::ANY;
const BOOL: Oid = Oid::BOOL;
const TEXT: Oid = Oid::TEXT;
const XML: Oid = Oid::XML;

// The second of each pair is for values whose text depends on settings.
static CONTENT: [Descriptor; 2] = [
    Descriptor::pure("xml content", &[ANY], XML, build::content),
    Descriptor::pure("styled xml content", &[ANY], XML, build::content).stable(),
];
static ATTRIBUTE: [Descriptor; 2] = [
    Descriptor::pure("xml attribute", &[TEXT, ANY], TEXT, build::attribute),
    Descriptor::pure("styled xml attribute", &[TEXT, ANY], TEXT, build::attribute).stable(),
];
static ELEMENT: Descriptor = Descriptor::pure("xmlelement", &[ANY], XML, build::element)
    .variadic()
    .with_nulls();
static FOREST_ELEMENT: Descriptor = Descriptor::pure("xmlforest", &[TEXT, XML], XML, build::element);
static CONCAT: Descriptor = Descriptor::pure("xmlconcat", &[XML], XML, build::concatenate)
    .variadic()
    .with_nulls();
static PARSE: Descriptor = Descriptor::pure("xmlparse", &[TEXT, BOOL], XML, build::parse);
static INSTRUCTION: Descriptor = Descriptor::pure("xmlpi", &[TEXT], XML, build::instruction).variadic();
static ROOT: Descriptor = Descriptor::pure("xmlroot", &[ANY], XML, build::root)
    .variadic()
    .with_nulls();
static SERIALIZE: Descriptor = Descriptor::pure("xmlserialize", &[XML, BOOL], TEXT, build::serialize);
static IS_DOCUMENT: Descriptor = Descriptor::pure("is document", &[XML], BOOL, build::is_document);

/// The keywords or the name for which an argument stands.
pub(crate) fn word(argument: &Argument) -> &str {
    match &argument.value.kind {
        ExprKind::Literal(Literal::String(word)) => word,
        _ => "",
    }
}

/// The expression of a clause, if that was written.
pub(crate) fn clause(argument: &Argument) -> Option<&ast::Expr> {
    Some(&argument.value).filter(|value| value.location.0 != ast::Location::NONE.0)
}

fn call(function: &'static Descriptor, args: Vec<Expr>) -> Expr {
    Expr::call(function, args, function.result)
}

impl Binder<'_> {
    /// Binds a call that was written with keywords, if it is such a construct.
    pub(crate) fn xml_construct(&mut self, name: &str, arguments: &[Argument]) -> SqlResult<Option<Expr>> {
        let is_document = |form| Expr::boolean(word(form) == "DOCUMENT");
        Ok(Some(match (name, arguments) {
            ("xmlelement", [name, parts @ ..]) => self.xml_element(word(name), parts)?,
            ("xmlforest", parts) => {
                let mut elements = Vec::new();
                for Argument { name, value } in parts {
                    let name = text_constant(name.as_ref().map_or("", |name| &name.value));
                    elements.push(call(
                        &FOREST_ELEMENT,
                        vec![name, self.xml_mapped(&CONTENT, None, value)?],
                    ));
                }
                call(&CONCAT, elements)
            }
            ("xmlconcat", parts) => {
                let values = parts
                    .iter()
                    .map(|part| self.xml_argument(&part.value, XML, "XMLCONCAT"));
                call(&CONCAT, values.collect::<SqlResult<_>>()?)
            }
            // As in PostgreSQL, the value keeps its white space in any case.
            ("xmlparse", [form, text, _spaces]) => call(
                &PARSE,
                vec![
                    self.xml_argument(&text.value, TEXT, "XMLPARSE")?,
                    is_document(form),
                ],
            ),
            ("xmlpi", [target, data @ ..]) => {
                let data = data
                    .iter()
                    .map(|data| self.xml_argument(&data.value, TEXT, "XMLPI"));
                let args = [Ok(text_constant(word(target)))].into_iter().chain(data);
                call(&INSTRUCTION, args.collect::<SqlResult<_>>()?)
            }
            ("xmlroot", [value, version, standalone @ ..]) => {
                let mut args = vec![self.xml_argument(&value.value, XML, "XMLROOT")?];
                let version = clause(version).map(|version| self.xml_argument(version, TEXT, "XMLROOT"));
                args.push(version.transpose()?.unwrap_or_else(|| Expr::null(TEXT)));
                args.extend(standalone.iter().map(|standalone| match word(standalone) {
                    "NO VALUE" => Expr::null(BOOL),
                    word => Expr::boolean(word == "YES"),
                }));
                call(&ROOT, args)
            }
            ("xmlserialize", [form, value, target]) => {
                let value = self.xml_argument(&value.value, XML, "XMLSERIALIZE")?;
                self.xml_serialized(call(&SERIALIZE, vec![value, is_document(form)]), &target.value)?
            }
            ("is_document", [value]) => call(
                &IS_DOCUMENT,
                vec![self.xml_argument(&value.value, XML, "IS DOCUMENT")?],
            ),
            _ => return Ok(None),
        }))
    }

    pub(crate) fn xml_argument(&mut self, written: &ast::Expr, ty: Oid, construct: &str) -> SqlResult<Expr> {
        self.require_known_type(ty)?;
        let value = self.expr(written)?;
        self.argument_of(value, ty, construct)
            .map_err(|error| self.at(error, written.start()))
    }

    /// Calls one of a pair of functions that map a value of any type to XML.
    fn xml_mapped(
        &mut self,
        pair: &'static [Descriptor; 2],
        name: Option<&str>,
        written: &ast::Expr,
    ) -> SqlResult<Expr> {
        let value = self.expr(written)?;
        let value = self.settled(value)?;
        let value = self.printable(value)?;
        let ty = value.ty.oid.element().unwrap_or(value.ty.oid);
        let is_styled = ty == Oid::BYTEA || !cast::is_immutable(ty, TEXT);
        let args = name.map(text_constant).into_iter().chain([value]);
        Ok(call(&pair[usize::from(is_styled)], args.collect()))
    }

    fn xml_element(&mut self, name: &str, parts: &[Argument]) -> SqlResult<Expr> {
        let (mut args, mut names) = (vec![text_constant(name)], BTreeSet::new());
        for Argument { name, value } in parts {
            args.push(match name {
                Some(name) if !names.insert(&name.value) => {
                    let what = format!("XML attribute name \"{}\" appears more than once", name.value);
                    return Err(self.error_at(state::SYNTAX_ERROR, what, name.location));
                }
                Some(name) => self.xml_mapped(&ATTRIBUTE, Some(&name.value), value)?,
                None => self.xml_mapped(&CONTENT, None, value)?,
            });
        }
        Ok(call(&ELEMENT, args))
    }

    /// Converts the text of XMLSERIALIZE to the type of a cast.
    fn xml_serialized(&mut self, text: Expr, target: &ast::Expr) -> SqlResult<Expr> {
        let ExprKind::Cast {
            operand: _,
            type_name,
        } = &target.kind
        else {
            return Err(SqlError::internal("XMLSERIALIZE has no type"));
        };
        let ty = self.data_type(type_name)?;
        if !self.is_implicit(TEXT, ty.oid) {
            let what = format!("cannot cast XMLSERIALIZE result to {}", self.type_name(ty.oid));
            return Err(SqlError::new(state::CANNOT_COERCE, what));
        }
        self.coerce(text, ty, CastContext::Implicit)
    }
}
