//! What definitions print for the attributes of composite types and the operators of extensions.

use meridian_sql_functions::extensions;
use meridian_sql_ir::expr::Kind;
use meridian_sql_parser::ast;
use meridian_sql_types::Oid;

use super::Deparser;

impl<'a> Deparser<'a> {
    /// The present name of the attribute that a field selection means.
    pub(super) fn attribute_name(&mut self, written: &ast::Ident) -> Option<&'a str> {
        let (object, id) = self.mentions.attribute(written)?;
        self.depend_on(object, id);
        let mut attributes = self.names.catalog.object(object)?.columns();
        attributes
            .find(|found| found.id == id)
            .map(|found| found.name.as_str())
    }

    /// The quoted schema of the extension whose type one of these is, unless it is searched.
    /// PostgreSQL would otherwise choose an operator or a function for `text`.
    pub(super) fn hidden_extension(&self, mut types: impl Iterator<Item = Oid>) -> Option<String> {
        self.hidden_schema(types.find_map(Oid::extension)?)
    }

    fn hidden_schema(&self, extension: &str) -> Option<String> {
        let catalog = self.names.catalog;
        let schema = catalog.extension_schema(extension)?;
        let is_hidden = !self.is_stored() && !self.names.search_path.contains(&schema);
        is_hidden.then(|| self.quoted(catalog.schema_name(schema)))
    }

    /// The name of the operator between these operands.
    pub(super) fn symbol(&self, parent: &ast::Expr, operands: &[&ast::Expr], symbol: &str) -> String {
        let has_extension = |operand: &&ast::Expr| {
            self.type_of(operand)
                .is_some_and(|ty| ty.oid.extension().is_some())
        };
        let is_text = |operand: &&ast::Expr| self.type_of(operand).is_some_and(|ty| ty.oid.is_text());
        let of_texts =
            extensions::of_signature(symbol, &[Oid::TEXT; 2]).filter(|_| operands.iter().all(is_text));
        let required = match self.mentions.operation(parent).map(|bound| &bound.kind) {
            Some(Kind::Call { function, args: _ }) => extensions::required_for(function.name, function.args),
            _ => None,
        };
        if let Some(schema) = of_texts
            .or(required)
            .and_then(|extension| self.hidden_schema(extension))
        {
            return format!("OPERATOR({schema}.{symbol})");
        }
        if !operands.iter().any(has_extension) {
            return symbol.to_owned();
        }
        // Arrays of such a type have the operators of all arrays.
        let types = self.operand_types(parent, operands).into_iter().flatten();
        match self.hidden_extension(types.filter(|ty| ty.element().is_none())) {
            Some(schema) => format!("OPERATOR({schema}.{symbol})"),
            None => symbol.to_owned(),
        }
    }
}
