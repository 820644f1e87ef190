//! User-defined operators and casts.

use meridian_sql_types::{SqlError, SqlResult};

use super::Parser;
use super::statement::ddl;
use super::unsupported::feature;
use crate::ast::*;

fn statement(notation: NotationStatement) -> Statement {
    ddl(Ddl::Routine(RoutineStatement::Notation(Box::new(notation))))
}

impl Parser<'_> {
    /// Whether OPERATOR or CAST follows, but no operator class or family.
    pub(super) fn at_notation(&self) -> bool {
        let is_other = matches!(self.peek(1), "class" | "family") && self.peek(2) != ".";
        self.at("cast") || self.at("operator") && !is_other
    }

    pub(super) fn create_notation(&mut self) -> SqlResult<Statement> {
        if self.eat("cast") {
            return self.create_cast();
        }
        self.expect("operator")?;
        let mut create = CreateOperator {
            name: self.operator_name()?,
            ..CreateOperator::default()
        };
        self.expect("(")?;
        loop {
            self.operator_option(&mut create)?;
            if !self.eat(",") {
                self.expect(")")?;
                return Ok(statement(NotationStatement::CreateOperator(create)));
            }
        }
    }

    fn operator_option(&mut self, create: &mut CreateOperator) -> SqlResult<()> {
        let (name, has_value) = (self.label()?.value, self.eat("="));
        match name.as_str() {
            "hashes" => create.hashes = !has_value || self.is_true_option()?,
            "merges" => create.merges = !has_value || self.is_true_option()?,
            _ if !has_value => create.unknown.push(name),
            "leftarg" => create.left = Some(self.type_name()?),
            "rightarg" => create.right = Some(self.type_name()?),
            "function" | "procedure" => create.function = Some(self.function_name()?),
            "commutator" => create.commutator = Some(self.operator()?),
            "negator" => create.negator = Some(self.operator()?),
            "restrict" | "join" => create.estimators.push(self.function_name()?),
            // The old way to say MERGES.
            "sort1" | "sort2" | "ltcmp" | "gtcmp" => create.merges = self.operator().map(|_| true)?,
            _ => {
                self.value()?;
                create.unknown.push(name);
            }
        }
        Ok(())
    }

    fn is_true_option(&mut self) -> SqlResult<bool> {
        let value = self.value()?.text().to_lowercase();
        self.require(matches!(&*value, "true" | "on" | "1" | "false" | "off" | "0"))?;
        Ok(matches!(&*value, "true" | "on" | "1"))
    }

    fn create_cast(&mut self) -> SqlResult<Statement> {
        let (source, target) = self.cast_types()?;
        let function = self.after("with function", Self::routine_signature)?;
        let is_binary = function.is_none() && self.eat_phrase("without function");
        if function.is_none() && !is_binary {
            self.expect("with inout")?;
        }
        let is_assignment = self.eat_phrase("as assignment");
        let create = CreateCast {
            source,
            target,
            function,
            is_assignment,
            is_implicit: !is_assignment && self.eat_phrase("as implicit"),
        };
        Ok(match is_binary {
            true => feature("CREATE CAST WITHOUT FUNCTION"),
            false => statement(NotationStatement::CreateCast(create)),
        })
    }

    pub(super) fn alter_notation(&mut self) -> SqlResult<Statement> {
        self.expect("operator")?;
        let operator = self.notation_name(false)?;
        if self.peek(1) == "(" && self.eat("set") {
            return self.skip_parentheses().map(|()| feature("ALTER OPERATOR SET"));
        }
        self.require(!self.at("rename"))?;
        let action = self.object_action(ObjectKind::Type)?;
        let action = action.ok_or_else(|| self.unexpected())?;
        Ok(statement(NotationStatement::Alter { operator, action }))
    }

    pub(super) fn drop_notations(&mut self) -> SqlResult<Statement> {
        let (is_cast, if_exists) = (self.advance() == "cast", self.eat_phrase("if exists"));
        let mut names = vec![self.notation_name(is_cast)?];
        while !is_cast && self.eat(",") {
            names.push(self.notation_name(false)?);
        }
        Ok(statement(NotationStatement::Drop {
            names,
            if_exists,
            cascade: self.cascade(),
        }))
    }

    pub(super) fn comment_on_notation(&mut self) -> SqlResult<Statement> {
        let is_cast = self.advance() == "cast";
        Ok(statement(NotationStatement::Comment {
            name: self.notation_name(is_cast)?,
            text: self.comment_text()?,
        }))
    }

    fn notation_name(&mut self, is_cast: bool) -> SqlResult<NotationName> {
        if is_cast {
            let (source, target) = self.cast_types()?;
            return Ok(NotationName::Cast(source, target));
        }
        let name = self.operator_name()?;
        self.expect("(")?;
        let left = self.operand_type()?;
        if self.at(")") {
            return Err(SqlError::syntax("missing argument")
                .hint("Use NONE to denote the missing argument of a unary operator."));
        }
        self.expect(",")?;
        self.require(left.is_some() || !self.at("none"))?;
        let right = self.operand_type()?;
        self.expect(")")?;
        Ok(NotationName::Operator(name, left, right))
    }

    fn operand_type(&mut self) -> SqlResult<Option<TypeName>> {
        let is_given = !self.eat("none");
        self.when(is_given, Self::type_name)
    }

    fn cast_types(&mut self) -> SqlResult<(TypeName, TypeName)> {
        self.expect("(")?;
        let source = self.type_name()?;
        self.expect("as")?;
        let target = self.type_name()?;
        self.expect(")").map(|()| (source, target))
    }
}
