//! Compiles PL/pgSQL to a flat list of instructions.
//!
//! Variables become slots, and control structures become jumps, so the interpreter does not
//! recurse. The SQL within a body is parsed here, and bound when it first runs.
//!
//! | module | purpose |
//! |---|---|
//! | `program`, `names` | the result: instructions, variables, and the scopes of their names |
//! | `reader` | tokens, and the SQL between them |
//! | `declarations`, `control`, `statements`, `cursors`, `messages` | the grammar |
//! | `appends` | assignments that append to an array |
//! | `conditions` | the names of SQLSTATEs |

mod appends;
mod conditions;
mod control;
mod cursors;
mod declarations;
mod messages;
mod names;
mod program;
mod reader;
mod statements;

use meridian_sql_types::collation::Collation;
use meridian_sql_types::variables::{Conflict, Shape};
use meridian_sql_types::{Oid, SqlError, SqlResult};

pub use conditions::{condition_code, is_sqlstate};
pub use names::{Names, Scope};
pub use program::*;

use crate::ast::{QualifiedName, TypeName};
use crate::lexer::{Kind, Lexer, Tokens};
use crate::{Options, Reservation};

/// Looks up what declarations name.
pub trait Types {
    /// The type with a name.
    fn named(&self, name: &TypeName) -> SqlResult<Shape>;
    /// `relation%ROWTYPE`
    fn row_of(&self, relation: &QualifiedName) -> SqlResult<Shape>;
    /// `relation.column%TYPE`
    fn column_of(&self, relation: &QualifiedName, column: &str) -> SqlResult<Shape>;
    /// The collation with a name, for a variable of this type.
    fn collation(&self, name: &QualifiedName, ty: Oid) -> SqlResult<Collation>;
}

/// What the compiler must know about a routine besides its body.
pub struct Signature<'a> {
    /// The label that qualifies the parameters.
    pub name: &'a str,
    /// The variables that the caller fills, each with all its names. They get the first slots.
    pub parameters: Vec<(Vec<String>, Shape)>,
    /// What follows RETURN.
    pub returns: Returns,
    /// Whether it returns a set.
    pub is_set: bool,
}

/// What a routine returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Returns {
    /// The value of an expression.
    Value,
    /// Its output parameters.
    Outputs,
    /// Nothing: it has the type `void`, or is a DO block.
    Void,
    /// It is a procedure.
    Procedure,
}

/// Compiles a body. An error comes with the line that was reached, and its position is in the body.
pub fn compile(
    body: &str,
    signature: Signature<'_>,
    types: &dyn Types,
    options: Options,
    mut reserved: Option<Reservation>,
) -> Result<Program, (SqlError, u32)> {
    let lexer = Lexer::new(body, options);
    let tokens = match &mut reserved {
        // Each piece of SQL is read once more.
        Some(reserved) => reserved.add_token_list().and_then(|()| reserved.tokenize(lexer)),
        None => lexer.tokenize(),
    };
    let tokens = tokens.map_err(|error| (error, 1))?;
    let mut compiler = Compiler {
        tokens,
        index: 0,
        line_ends: body.match_indices('\n').map(|(offset, _)| offset).collect(),
        options,
        types,
        returns: signature.returns,
        is_set: signature.is_set,
        program: Program::default(),
        scope: Scope::default(),
        enclosing: Vec::new(),
        controls: 0,
        depth: 0,
        statement: (0, ""),
    };
    match compiler.routine(signature) {
        Ok(()) => Ok(Program {
            memory: reserved.map(Reservation::finish),
            ..compiler.program
        }),
        Err(error) => Err((error, compiler.line())),
    }
}

struct Compiler<'a> {
    tokens: Tokens<'a>,
    /// The index of the next token.
    index: usize,
    line_ends: Vec<usize>,
    options: Options,
    types: &'a dyn Types,
    returns: Returns,
    is_set: bool,
    program: Program,
    scope: Scope,
    /// The blocks and loops that EXIT can leave, the outermost first.
    enclosing: Vec<control::Enclosing>,
    /// How many [controls](Op::Jump) are active where the next instruction runs.
    controls: usize,
    depth: usize,
    /// The line and the name of the statement that is being compiled.
    statement: (u32, &'static str),
}

impl Compiler<'_> {
    fn routine(&mut self, signature: Signature<'_>) -> SqlResult<()> {
        self.begin_scope(Some(signature.name));
        for (names, ty) in signature.parameters {
            let slot = self.add_variable(Variable::new(names.last().cloned().unwrap_or_default(), ty));
            for name in names {
                self.add_name(name, slot);
            }
        }
        self.program.found = self.declare("found", Oid::BOOL.into());
        while self.eat("#") {
            self.compiler_option()?;
        }
        let label = self.label()?;
        self.block(label)?;
        self.eat(";");
        self.require(self.token(0).kind == Kind::End)
    }

    fn compiler_option(&mut self) -> SqlResult<()> {
        if self.eat("variable_conflict") {
            self.program.conflict = Some(self.expect_choice(&Conflict::NAMES)?);
        } else if self.eat("print_strict_params") {
            self.program.prints_strict_params = Some(self.expect_choice(&[("on", true), ("off", false)])?);
        } else {
            self.expect("option")?;
            self.expect("dump")?;
            return Err(SqlError::unsupported("#option dump"));
        }
        Ok(())
    }

    /// Appends an instruction of the current statement, and returns its address.
    fn emit(&mut self, op: Op) -> usize {
        let (line, statement) = self.statement;
        self.program.code.push(Instruction { op, line, statement });
        self.program.code.len() - 1
    }

    /// Backpatches an earlier instruction to jump to the next one that is appended.
    fn patch(&mut self, address: usize) {
        let here = self.program.code.len();
        if let Some(Op::Jump { to, .. } | Op::JumpUnless { to, .. } | Op::Next { to, .. }) =
            self.program.code.get_mut(address).map(|found| &mut found.op)
        {
            *to = here;
        }
    }
}
