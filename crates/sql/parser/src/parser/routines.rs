//! Functions and procedures.

use std::mem::discriminant;

use meridian_sql_types::SqlResult;

use super::Parser;
use super::statement::ddl;
use super::unsupported::feature;
use crate::ast::*;

const KINDS: [(&str, RoutineKind); 4] = [
    ("aggregate", RoutineKind::Aggregate),
    ("function", RoutineKind::Function),
    ("procedure", RoutineKind::Procedure),
    ("routine", RoutineKind::Routine),
];

const MODES: [(&str, ParameterMode); 5] = [
    ("in out", ParameterMode::InOut),
    ("in", ParameterMode::In),
    ("out", ParameterMode::Out),
    ("inout", ParameterMode::InOut),
    ("variadic", ParameterMode::Variadic),
];

fn statement(routine: RoutineStatement) -> Statement {
    ddl(Ddl::Routine(routine))
}

impl Parser<'_> {
    pub(super) fn routine_kind(&mut self) -> Option<RoutineKind> {
        self.choice(&KINDS)
    }

    pub(super) fn create_routine(&mut self, or_replace: bool) -> SqlResult<Statement> {
        let is_procedure = self.advance() == "procedure";
        let name = self.function_name()?;
        self.expect("(")?;
        let mut parameters = self.list_until(")", Self::parameter_with_default)?;
        let mut returns = None;
        if !is_procedure && self.at("returns") && self.peek(1) != "null" {
            self.advance();
            match self.eat("table") {
                true => parameters.extend(self.tuple(Self::result_column)?),
                false => returns = Some(self.parameter_type()?),
            }
        }
        Ok(statement(RoutineStatement::Create(Box::new(CreateRoutine {
            name,
            or_replace,
            is_procedure,
            parameters,
            returns,
            options: self.routine_options(true)?,
            standard_body: self.standard_body()?,
        }))))
    }

    pub(super) fn create_aggregate(&mut self, or_replace: bool) -> SqlResult<Statement> {
        self.expect("aggregate")?;
        let mut create = CreateAggregate {
            name: self.function_name()?,
            or_replace,
            ..CreateAggregate::default()
        };
        self.expect("(")?;
        // The old form has only options, among them BASETYPE.
        if self.peek(1) != "=" {
            create.parameters = self.signature_parameters()?;
            self.expect("(")?;
        }
        loop {
            self.aggregate_option(&mut create)?;
            if !self.eat(",") {
                self.expect(")")?;
                return Ok(statement(RoutineStatement::CreateAggregate(Box::new(create))));
            }
        }
    }

    fn aggregate_option(&mut self, create: &mut CreateAggregate) -> SqlResult<()> {
        let name = self.label()?.value;
        if !self.eat("=") {
            self.require(name.ends_with("finalfunc_extra") || name == "hypothetical")?;
            match name.as_str() {
                "finalfunc_extra" => create.finish_takes_arguments = true,
                _ => self.unsupported = Some("this option of CREATE AGGREGATE"),
            }
            return Ok(());
        }
        match name.as_str() {
            "sfunc" => create.transition = Some(self.support_name()?),
            "finalfunc" => create.finish = Some(self.support_name()?),
            "combinefunc" => create.combine = Some(self.support_name()?),
            "stype" => create.state_type = Some(self.parameter_type()?),
            "initcond" => create.initial = Some(self.value()?.text()),
            "basetype" if !self.at_string() => create.parameters = vec![self.routine_parameter()?],
            "basetype" if self.is_word_or_string("any") => _ = self.advance(),
            // Hints for a planner, which are not kept.
            "sspace" => drop(self.estimate()?),
            "sortop" => drop(self.operator()?),
            "finalfunc_modify" if self.is_word_or_string("read_only") => _ = self.advance(),
            "parallel" => {
                let word = Ident::new(self.word_or_string()?.to_lowercase());
                create.options.push(RoutineOption::Parallel(word));
            }
            _ => {
                while !matches!(self.peek(0), "," | ")" | ";") {
                    match self.at("(") {
                        true => self.skip_parentheses()?,
                        false => drop(self.advance()),
                    }
                }
                self.unsupported = Some("this option of CREATE AGGREGATE");
            }
        }
        Ok(())
    }

    /// As in PostgreSQL, a list of types may follow, and means nothing.
    fn support_name(&mut self) -> SqlResult<QualifiedName> {
        let name = self.function_name()?;
        self.when(self.at("("), Self::skip_parentheses).map(|_| name)
    }

    fn is_word_or_string(&self, word: &str) -> bool {
        let written = self.token(0).source(self.tokens.text);
        written.trim_matches('\'').eq_ignore_ascii_case(word)
    }

    /// What follows the opening parenthesis. An aggregate without parameters has a star.
    fn signature_parameters(&mut self) -> SqlResult<Vec<RoutineParameter>> {
        let mut parameters = Vec::new();
        if !self.eat("*") && !self.at(")") && !self.at("order") {
            parameters = self.list(Self::routine_parameter)?;
        }
        if !self.list_after("order by", Self::routine_parameter)?.is_empty() {
            self.unsupported = Some("an ordered-set aggregate of a user");
        }
        self.expect(")").map(|()| parameters)
    }

    pub(super) fn alter_routine(&mut self, kind: RoutineKind) -> SqlResult<Statement> {
        let signature = self.routine_signature()?;
        if self.eat_phrase("depends on extension") || self.eat_phrase("no depends on extension") {
            return self.name().map(|_| feature("DEPENDS ON EXTENSION"));
        }
        // `SET SCHEMA 'name'` is a setting.
        let is_setting = self.at("set") && !self.is_name(2);
        if !is_setting && let Some(action) = self.object_action(ObjectKind::Type)? {
            return Ok(statement(RoutineStatement::Relocate {
                kind,
                signature,
                action,
            }));
        }
        self.require(kind != RoutineKind::Aggregate && !self.at(";") && !self.at("restrict"))?;
        let options = self.routine_options(false)?;
        self.eat("restrict");
        Ok(statement(RoutineStatement::Alter {
            kind,
            signature,
            options,
        }))
    }

    pub(super) fn drop_routines(&mut self, kind: RoutineKind) -> SqlResult<Statement> {
        Ok(statement(RoutineStatement::Drop {
            kind,
            if_exists: self.eat_phrase("if exists"),
            signatures: self.list(Self::routine_signature)?,
            cascade: self.cascade(),
        }))
    }

    pub(super) fn comment_on_routine(&mut self, kind: RoutineKind) -> SqlResult<Statement> {
        Ok(statement(RoutineStatement::Comment {
            kind,
            signature: self.routine_signature()?,
            text: self.comment_text()?,
        }))
    }

    /// What follows ON in GRANT and REVOKE, if it is about routines.
    pub(super) fn routines_target(&mut self) -> SqlResult<Option<GrantTarget>> {
        if !self.at("aggregate")
            && let Some(kind) = self.routine_kind()
        {
            let signatures = self.list(Self::routine_signature)?;
            return Ok(Some(GrantTarget::Routines { kind, signatures }));
        }
        let Some(kind) = self.choice(&[
            ("all functions", RoutineKind::Function),
            ("all procedures", RoutineKind::Procedure),
            ("all routines", RoutineKind::Routine),
        ]) else {
            return Ok(None);
        };
        self.expect("in schema")?;
        let schemas = self.list(Self::name)?;
        Ok(Some(GrantTarget::AllRoutines { kind, schemas }))
    }

    pub(super) fn routine_signature(&mut self) -> SqlResult<Signature> {
        let first = self.word(self.at_non_reserved())?;
        Ok(Signature {
            name: self.qualified_from(first)?,
            parameters: self.after("(", Self::signature_parameters)?,
        })
    }

    fn routine_parameter(&mut self) -> SqlResult<RoutineParameter> {
        let mut mode = self.choice(&MODES);
        // A word is the name if a type or a mode follows it.
        let is_named = self.at_function_name()
            && !self.at_standard_type()
            && self.token(1).is_word()
            && !matches!(self.peek(1), "default" | "array" | "order");
        let name = self.when(is_named, |parser| parser.word(true))?;
        if is_named && mode.is_none() {
            mode = self.choice(&MODES);
        }
        Ok(RoutineParameter {
            mode,
            name,
            ty: self.parameter_type()?,
            default: None,
        })
    }

    fn parameter_with_default(&mut self) -> SqlResult<RoutineParameter> {
        let mut parameter = self.routine_parameter()?;
        let has_default = self.eat_any(&["default", "="]);
        parameter.default = self.when(has_default, Self::expr)?;
        Ok(parameter)
    }

    fn result_column(&mut self) -> SqlResult<RoutineParameter> {
        Ok(RoutineParameter {
            mode: Some(ParameterMode::Table),
            name: Some(self.word(self.at_function_name())?),
            ty: self.parameter_type()?,
            default: None,
        })
    }

    fn parameter_type(&mut self) -> SqlResult<ParameterType> {
        let first = usize::from(self.at("setof"));
        let mut last = first;
        while self.peek(last + 1) == "." {
            last += 2;
        }
        if last == first || self.peek(last + 1) != "%" {
            return self.type_name().map(ParameterType::Named);
        }
        let setof = self.eat("setof");
        let (relation, column) = self.column_of_relation("improper %TYPE reference")?;
        self.expect("% type")?;
        Ok(ParameterType::OfColumn {
            relation,
            column,
            setof,
        })
    }

    fn routine_options(&mut self, is_new: bool) -> SqlResult<Vec<RoutineOption>> {
        let mut options: Vec<RoutineOption> = Vec::new();
        loop {
            let location = self.location();
            if is_new && self.eat("window") {
                self.unsupported = Some("a window function of a user");
            } else if self.after("support", Self::qualified_name)?.is_some() {
                self.unsupported = Some("the SUPPORT function of a function");
            } else if is_new && self.eat("transform") {
                self.list(|parser| parser.expect("for type").and_then(|()| parser.type_name()))?;
                self.unsupported = Some("TRANSFORM");
            } else if let Some(option) = self.routine_option(is_new)? {
                let is_repeated = !matches!(option, RoutineOption::Setting(_))
                    && options
                        .iter()
                        .any(|known| discriminant(known) == discriminant(&option));
                self.refuse_repeated(is_repeated, location)?;
                options.push(option);
            } else {
                return Ok(options);
            }
        }
    }

    fn routine_option(&mut self, is_new: bool) -> SqlResult<Option<RoutineOption>> {
        let volatility = [
            ("immutable", Volatility::Immutable),
            ("stable", Volatility::Stable),
            ("volatile", Volatility::Volatile),
        ];
        let strictness = [
            ("strict", true),
            ("returns null on null input", true),
            ("called on null input", false),
        ];
        let security = [
            ("security definer", true),
            ("security invoker", false),
            ("external security definer", true),
            ("external security invoker", false),
        ];
        Ok(Some(if is_new && self.eat("as") {
            RoutineOption::As(self.list(Self::string)?)
        } else if is_new && self.eat("language") {
            RoutineOption::Language(self.word_or_string()?)
        } else if let Some(volatility) = self.choice(&volatility) {
            RoutineOption::Volatility(volatility)
        } else if let Some(is_strict) = self.choice(&strictness) {
            RoutineOption::Strict(is_strict)
        } else if let Some(is_definer) = self.choice(&security) {
            RoutineOption::SecurityDefiner(is_definer)
        } else if let Some(is_leakproof) = self.choice(&[("leakproof", true), ("not leakproof", false)]) {
            RoutineOption::Leakproof(is_leakproof)
        } else if self.eat("parallel") {
            RoutineOption::Parallel(self.name()?)
        } else if self.eat("cost") {
            RoutineOption::Cost(self.estimate()?)
        } else if self.eat("rows") {
            RoutineOption::Rows(self.estimate()?)
        } else if self.at("set") || self.at("reset") {
            RoutineOption::Setting(self.setting_change()?)
        } else {
            return Ok(None);
        }))
    }

    fn estimate(&mut self) -> SqlResult<Value> {
        self.require(self.at_number())?;
        self.value()
    }

    fn standard_body(&mut self) -> SqlResult<Option<StandardBody>> {
        let (is_atomic, mut statements) = (self.eat_phrase("begin atomic"), Vec::new());
        if is_atomic {
            while !self.eat("end") {
                if !self.at(";") {
                    statements.push(self.body_statement()?);
                }
                // The end of the text has this symbol, too.
                self.require(self.token(0).kind != crate::lexer::Kind::End)?;
                self.expect(";")?;
            }
        } else if self.at("return") {
            statements.push(self.body_statement()?);
        } else {
            return Ok(None);
        }
        Ok(Some(StandardBody {
            is_atomic,
            statements,
        }))
    }

    fn body_statement(&mut self) -> SqlResult<(String, bool)> {
        let (is_return, start) = (self.eat("return"), self.location());
        match is_return {
            true => drop(self.expr()?),
            false => drop(self.nested(1, Self::statement)?),
        }
        Ok((self.text_since(start).to_owned(), is_return))
    }
}
