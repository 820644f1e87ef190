//! The DECLARE section of a block.

use meridian_sql_types::error::state;
use meridian_sql_types::variables::Shape;
use meridian_sql_types::{Oid, SqlResult};

use super::{Compiler, Op, Variable};
use crate::ast::QualifiedName;
use crate::parser::Parser;

/// Looking up a name takes time for each of them.
const MAX_VARIABLES: usize = 10_000;

impl Compiler<'_> {
    pub(super) fn declarations(&mut self) -> SqlResult<()> {
        while !self.at("begin") {
            if self.at("<<") {
                let what = "block label must be placed before DECLARE, not after";
                return Err(self.syntax_error(self.offset(), what));
            }
            if !self.eat("declare") {
                self.declaration()?;
                self.expect(";")?;
            }
        }
        Ok(())
    }

    /// The name of a new variable.
    pub(super) fn new_name(&mut self) -> SqlResult<String> {
        let name = self.peeking(Self::name)?;
        if self.program.names.is_local(self.scope, &name) {
            return Err(self.near("duplicate declaration"));
        }
        if self
            .program
            .lookup(self.scope, std::slice::from_ref(&name))
            .is_some()
        {
            self.program.shadowing.push(name);
        }
        if self.program.variables.len() >= MAX_VARIABLES {
            let what = format!("a routine may have at most {MAX_VARIABLES} variables");
            return Err(self.error(self.offset(), state::PROGRAM_LIMIT_EXCEEDED, what));
        }
        self.name()
    }

    fn declaration(&mut self) -> SqlResult<()> {
        self.statement = (self.line(), "statement block");
        let name = self.new_name()?;
        if self.eat("alias") {
            return self.alias(name);
        }
        if self.at_any(&["cursor", "scroll", "no"]) {
            return self.cursor_declaration(name);
        }
        let is_constant = self.eat("constant");
        let mut variable = Variable::new(name, self.data_type()?);
        variable.is_constant = is_constant;
        if self.eat("collate") {
            let name = QualifiedName::of_parts(self.dotted()?)?;
            variable.ty.collation = Some(self.types.collation(&name, variable.ty.ty.oid)?);
        }
        let offset = self.offset();
        if self.eat("not") {
            self.expect("null")?;
            variable.is_not_null = true;
        }
        let has_default = self.eat_any(&[":=", "=", "default"]);
        if variable.is_not_null && !has_default {
            let what = format!(
                "variable \"{}\" must have a default value, since it's declared NOT NULL",
                variable.name
            );
            return Err(self.error(offset, state::NULL_VALUE_NOT_ALLOWED, what));
        }
        // The default does not see its own variable.
        let default = has_default.then(|| self.expression(&[";"])).transpose()?;
        let slot = self.declare_variable(variable);
        self.emit(Op::Initialize { slot, default });
        Ok(())
    }

    fn alias(&mut self, name: String) -> SqlResult<()> {
        self.expect("for")?;
        let offset = self.offset();
        let parts = self.dotted()?;
        let Some((slot, [])) = self.program.lookup(self.scope, &parts) else {
            let what = format!("variable \"{}\" does not exist", parts.join("."));
            return Err(self.error(offset, state::UNDEFINED_OBJECT, what));
        };
        self.add_name(name, slot);
        Ok(())
    }

    /// The type of a variable, or of an argument of a cursor.
    pub(super) fn data_type(&mut self) -> SqlResult<Shape> {
        let offset = self.offset();
        let ty = if self.peeking(|compiler| compiler.dotted().is_ok() && compiler.at("%")) {
            let parts = self.dotted()?;
            self.expect("%")?;
            match self.expect_choice(&[("type", false), ("rowtype", true)])? {
                true => self.types.row_of(&QualifiedName::of_parts(parts)?)?,
                false => self.type_of(parts, offset)?,
            }
        } else {
            let ends = [";", "collate", "not", ":=", "=", "default", ",", ")"];
            let piece = self.until(&ends, "data type declaration")?;
            self.parse(piece, |parser| {
                let name = parser.whole(Parser::type_name)?;
                self.types.named(&name).map_err(|error| error.at(Some(1)))
            })?
        };
        Ok(ty)
    }

    /// `name%TYPE`
    fn type_of(&self, mut parts: Vec<String>, offset: usize) -> SqlResult<Shape> {
        let invalid = self.syntax_error(offset, format!("invalid type name \"{}%TYPE\"", parts.join(".")));
        match self.program.lookup(self.scope, &parts) {
            Some((slot, [])) => return Ok(self.variable(slot)?.ty.clone()),
            Some((slot, [field])) => {
                let mut fields = self
                    .variable(slot)?
                    .ty
                    .fields
                    .iter()
                    .flat_map(|fields| fields.iter());
                if let Some((_, ty)) = fields.find(|(name, _)| name == field) {
                    return Ok((*ty).into());
                }
            }
            _ => {}
        }
        match parts.pop() {
            Some(column) if !parts.is_empty() => {
                let found = self.types.column_of(&QualifiedName::of_parts(parts)?, &column);
                found.map_err(|error| match error.code {
                    state::UNDEFINED_TABLE | state::UNDEFINED_COLUMN => {
                        invalid.detail(error.into_fields().message)
                    }
                    _ => error,
                })
            }
            _ => Err(invalid),
        }
    }

    pub(super) fn is_cursor(variable: &Variable) -> bool {
        variable.ty.ty.oid == Oid::REFCURSOR
    }
}
