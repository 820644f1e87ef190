//! Blocks, conditionals and loops.

use meridian_sql_types::error::state;
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::reader::Piece;
use super::{Compiler, Handlers, Iteration, Op, Source, Target, Variable};
use crate::lexer::Kind;

/// How deep statements may be nested.
const MAX_DEPTH: usize = 1_000;

/// A block or a loop.
pub(super) struct Enclosing {
    label: Option<String>,
    /// How many controls are active outside of it.
    controls: usize,
    /// For a loop: the address of its next iteration, and how many controls are active there.
    next: Option<(usize, usize)>,
    /// The jumps to its end.
    exits: Vec<usize>,
}

impl Compiler<'_> {
    /// `[<<label>>]`
    pub(super) fn label(&mut self) -> SqlResult<Option<String>> {
        if !self.eat("<<") {
            return Ok(None);
        }
        let label = self.name()?;
        self.expect(">>").map(|()| Some(label))
    }

    /// The statements up to the word that ends their list.
    fn statements(&mut self) -> SqlResult<()> {
        if self.depth >= MAX_DEPTH {
            return Err(
                SqlError::new(state::STATEMENT_TOO_COMPLEX, "statements are nested too deeply")
                    .hint(format!("At most {MAX_DEPTH} levels are possible.")),
            );
        }
        let outer = self.statement;
        self.depth += 1;
        while !self.at_any(&["end", "else", "elsif", "elseif", "when", "exception"]) || self.at_assignment() {
            with_stack(|| self.any_statement())?;
            self.expect(";")?;
        }
        self.depth -= 1;
        self.statement = outer;
        Ok(())
    }

    fn any_statement(&mut self) -> SqlResult<()> {
        let label = self.label()?;
        self.statement.0 = self.line();
        if self.at_any(&["declare", "begin"]) {
            return self.block(label);
        }
        if self.at_any(&["loop", "while", "for", "foreach"]) {
            return self.any_loop(label);
        }
        self.require(label.is_none())?;
        if self.at_assignment() {
            self.assignment()
        } else if self.eat("if") {
            self.if_statement()
        } else if self.eat("case") {
            self.case_statement()
        } else if self.at_any(&["exit", "continue"]) {
            self.exit()
        } else {
            self.simple_statement()
        }
    }

    /// Emits a jump whose address is patched later.
    fn jump(&mut self, controls: usize) -> usize {
        self.emit(Op::Jump { to: 0, controls })
    }

    /// `condition word`. Returns the jump that is taken unless the condition holds.
    fn condition(&mut self, word: &str) -> SqlResult<usize> {
        let condition = self.expression(&[word])?;
        self.expect(word)?;
        Ok(self.emit(Op::JumpUnless { condition, to: 0 }))
    }

    /// `[label]` after END. Ends the innermost block or loop here.
    fn end_enclosing(&mut self) -> SqlResult<()> {
        let Some(Enclosing { label, exits, .. }) = self.enclosing.pop() else {
            return Ok(());
        };
        exits.into_iter().for_each(|exit| self.patch(exit));
        if !self.at_name() {
            return Ok(());
        }
        let (offset, end) = (self.offset(), self.take());
        let what = match label {
            Some(label) if label == end => return Ok(()),
            Some(label) => format!("end label \"{end}\" differs from block's label \"{label}\""),
            None => format!("end label \"{end}\" specified for unlabeled block"),
        };
        Err(self.syntax_error(offset, what))
    }

    pub(super) fn block(&mut self, label: Option<String>) -> SqlResult<()> {
        let outer = self.begin_scope(label.as_deref());
        if self.at("declare") {
            self.declarations()?;
        }
        self.statement = (self.line(), "statement block");
        let controls = self.controls;
        self.expect("begin")?;
        self.enclosing.push(Enclosing {
            label,
            controls,
            next: None,
            exits: Vec::new(),
        });
        let entry = self.emit(Op::Block(None));
        // A handler replaces the control of its block, so their number stays the same.
        self.controls += 1;
        self.statements()?;
        let mut exits = vec![self.jump(controls)];
        if self.eat("exception") {
            self.handlers(entry, controls, &mut exits)?;
        }
        exits.into_iter().for_each(|exit| self.patch(exit));
        self.controls = controls;
        self.scope = outer;
        self.expect("end")?;
        self.end_enclosing()
    }

    fn handlers(&mut self, entry: usize, controls: usize, exits: &mut Vec<usize>) -> SqlResult<()> {
        self.require(self.at("when"))?;
        let mut constant = |name: &str| {
            let mut variable = Variable::new(name.to_owned(), Oid::TEXT.into());
            variable.is_constant = true;
            self.declare_variable(variable)
        };
        let mut handlers = Handlers {
            sqlstate: constant("sqlstate"),
            sqlerrm: constant("sqlerrm"),
            conditions: Vec::new(),
        };
        while self.eat("when") {
            loop {
                let code = self.handled_condition()?;
                handlers.conditions.push((code, self.program.code.len()));
                if !self.eat("or") {
                    break;
                }
            }
            self.expect("then")?;
            self.statements()?;
            exits.push(self.jump(controls));
        }
        if let Some(instruction) = self.program.code.get_mut(entry) {
            instruction.op = Op::Block(Some(handlers));
        }
        Ok(())
    }

    fn if_statement(&mut self) -> SqlResult<()> {
        self.statement.1 = "IF";
        let mut exits = Vec::new();
        while exits.is_empty() || self.eat_any(&["elsif", "elseif"]) {
            let skip = self.condition("then")?;
            self.statements()?;
            exits.push(self.jump(self.controls));
            self.patch(skip);
        }
        if self.eat("else") {
            self.statements()?;
        }
        exits.into_iter().for_each(|exit| self.patch(exit));
        self.expect("end")?;
        self.expect("if")
    }

    fn case_statement(&mut self) -> SqlResult<()> {
        self.statement.1 = "CASE";
        let (outer, mut operand) = (self.scope, None);
        if !self.at("when") {
            let value = self.expression(&["when"])?;
            let name = format!("case operand {}", value.id);
            let slot = self.declare(&name, Oid::UNKNOWN.into());
            let (target, path) = (Target { slot, field: None }, Vec::new());
            self.emit(Op::Assign { target, path, value });
            operand = Some(name);
        }
        let mut exits = Vec::new();
        while self.eat("when") {
            let piece = self.until(&["then"], "expression")?;
            let mut condition = self.expression_of(piece)?;
            if let Some(operand) = &operand {
                let text = &format!("\"{operand}\" IN ({})", piece.text);
                condition = self.expression_of(Piece { text, ..piece })?;
            }
            self.expect("then")?;
            let skip = self.emit(Op::JumpUnless { condition, to: 0 });
            self.statements()?;
            exits.push(self.jump(self.controls));
            self.patch(skip);
        }
        if self.eat("else") {
            self.statements()?;
        } else {
            self.emit(Op::CaseNotFound);
        }
        exits.into_iter().for_each(|exit| self.patch(exit));
        self.scope = outer;
        self.expect("end")?;
        self.expect("case")
    }

    fn any_loop(&mut self, label: Option<String>) -> SqlResult<()> {
        let (outer, controls) = (self.begin_scope(label.as_deref()), self.controls);
        let mut start = self.program.code.len();
        let test = if self.eat("loop") {
            self.statement.1 = "LOOP";
            None
        } else if self.eat("while") {
            self.statement.1 = "WHILE";
            Some(self.condition("loop")?)
        } else {
            let (iteration, targets) = match self.expect_choice(&[("for", false), ("foreach", true)])? {
                true => self.foreach_header()?,
                false => self.for_header()?,
            };
            self.expect("loop")?;
            self.emit(Op::Loop(Box::new(iteration)));
            self.controls += 1;
            start = self.emit(Op::Next { targets, to: 0 });
            Some(start)
        };
        self.enclosing.push(Enclosing {
            label,
            controls,
            next: Some((start, self.controls)),
            exits: test.into_iter().collect(),
        });
        self.statements()?;
        self.emit(Op::Jump {
            to: start,
            controls: self.controls,
        });
        (self.scope, self.controls) = (outer, controls);
        self.expect("end")?;
        self.expect("loop")?;
        self.end_enclosing()
    }

    /// What stands between FOR and LOOP. Only its end tells whether the loop declares its variable.
    fn for_header(&mut self) -> SqlResult<(Iteration, Vec<Target>)> {
        let (first, offset) = (self.index, self.offset());
        let mut names = vec![self.dotted()?.join(".")];
        while self.eat(",") {
            names.push(self.dotted()?.join("."));
        }
        self.expect("in")?;
        let (iteration, ty) = if self.eat("execute") {
            self.statement.1 = "FOR over EXECUTE statement";
            (Iteration::Rows(self.dynamic_source("loop")?), None)
        } else if self.at_cursor() {
            self.statement.1 = "FOR over cursor";
            (self.cursor_iteration()?, Some(Oid::RECORD))
        } else {
            let is_reverse = self.eat("reverse");
            let piece = self.until(&["loop", ".."], "expression")?;
            if self.eat("..") {
                self.statement.1 = "FOR with integer loop variable";
                let integers = Iteration::Integers {
                    first: self.expression_of(piece)?,
                    last: self.expression(&["loop", "by"])?,
                    step: self.expression_after("by", &["loop"])?,
                    is_reverse,
                };
                (integers, Some(Oid::INT4))
            } else if is_reverse {
                return Err(self.syntax_error(piece.start, "cannot specify REVERSE in query FOR loop"));
            } else {
                self.statement.1 = "FOR over SELECT rows";
                (Iteration::Rows(Source::Static(self.statement_of(piece)?)), None)
            }
        };
        let targets = match (ty, names.as_slice()) {
            (Some(ty), [name]) => {
                let slot = self.declare(name, ty.into());
                vec![Target { slot, field: None }]
            }
            (Some(ty), _) => {
                let kind = if ty == Oid::INT4 { "integer" } else { "cursor" };
                let what = format!("{kind} FOR loop must have only one target variable");
                return Err(self.syntax_error(offset, what));
            }
            (None, _) => self.peeking(|compiler| {
                compiler.index = first;
                if names.len() == 1 && compiler.peeking(Self::reference).is_err() {
                    let what =
                        "loop variable of loop over rows must be a record variable or list of scalar variables";
                    return Err(compiler.syntax_error(offset, what));
                }
                compiler.targets()
            })?,
        };
        Ok((iteration, targets))
    }

    fn foreach_header(&mut self) -> SqlResult<(Iteration, Vec<Target>)> {
        self.statement.1 = "FOREACH over array";
        let target = self.peeking(Self::target)?;
        let (targets, mut slice) = (self.targets()?, 0);
        if self.eat("slice") {
            self.require(self.token(0).kind == Kind::Number)?;
            slice = self
                .token(0)
                .value
                .parse()
                .map_err(|_| self.near("syntax error"))?;
            self.index += 1;
        }
        self.expect("in")?;
        self.expect("array")?;
        let array = self.expression(&["loop"])?;
        Ok((Iteration::Elements { array, slice, target }, targets))
    }

    /// EXIT or CONTINUE.
    fn exit(&mut self) -> SqlResult<()> {
        let start = self.offset();
        let is_exit = self.expect_choice(&[("exit", true), ("continue", false)])?;
        self.statement.1 = if is_exit { "EXIT" } else { "CONTINUE" };
        let (offset, label) = (self.offset(), self.at_name().then(|| self.take()));
        let skip = self
            .expression_after("when", &[";"])?
            .map(|condition| self.emit(Op::JumpUnless { condition, to: 0 }));
        let address = self.program.code.len();
        let found = self.enclosing.iter_mut().rfind(|enclosing| match &label {
            Some(_) => enclosing.label == label,
            None => enclosing.next.is_some(),
        });
        let (to, controls) = match (found, label) {
            (Some(found), _) if is_exit => {
                found.exits.push(address);
                (0, found.controls)
            }
            (Some(Enclosing { next: Some(next), .. }), _) => *next,
            (Some(_), label) => {
                let label = label.unwrap_or_default();
                let what = format!("block label \"{label}\" cannot be used in CONTINUE");
                return Err(self.syntax_error(offset, what));
            }
            (None, Some(label)) => {
                let what = format!(
                    "there is no label \"{label}\" attached to any block or loop enclosing this statement"
                );
                return Err(self.syntax_error(offset, what));
            }
            (None, None) if is_exit => {
                let what = "EXIT cannot be used outside a loop, unless it has a label";
                return Err(self.syntax_error(start, what));
            }
            (None, None) => return Err(self.syntax_error(start, "CONTINUE cannot be used outside a loop")),
        };
        self.emit(Op::Jump { to, controls });
        skip.into_iter().for_each(|skip| self.patch(skip));
        Ok(())
    }
}
