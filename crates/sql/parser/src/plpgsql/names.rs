//! The names of variables, and where each is visible.

use meridian_sql_types::variables::Shape;

use super::{Compiler, Program, Slot, Variable};

/// The names that are visible at one place of a body: the latest of them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Scope(Option<usize>);

/// All names of a program. Each links to the one that was the latest when it was declared.
#[derive(Debug, Default)]
pub struct Names(Vec<(Name, Scope)>);

#[derive(Debug)]
enum Name {
    /// The beginning of a block, with its label.
    Block(Option<String>),
    Variable(String, Slot),
}

impl Names {
    fn visible(&self, mut scope: Scope) -> impl Iterator<Item = &Name> {
        std::iter::from_fn(move || {
            let (name, previous) = self.0.get(scope.0?)?;
            scope = *previous;
            Some(name)
        })
    }

    fn add(&mut self, name: Name, scope: Scope) -> Scope {
        self.0.push((name, scope));
        Scope(Some(self.0.len() - 1))
    }

    /// Whether the innermost block has declared a name.
    pub(super) fn is_local(&self, scope: Scope, wanted: &str) -> bool {
        self.visible(scope)
            .take_while(|name| !matches!(name, Name::Block(_)))
            .any(|name| matches!(name, Name::Variable(name, _) if name == wanted))
    }
}

impl Program {
    /// The variable with which `variable[.field]` or `label.variable[.field]` begins, and the parts
    /// that follow it. Only rows have fields.
    pub fn lookup<'p>(&self, scope: Scope, parts: &'p [String]) -> Option<(Slot, &'p [String])> {
        let starts = |parts: &'p [String], name: &str, slot: Slot| {
            let (first, rest) = parts.split_first()?;
            let is_row = || self.variables.get(slot).is_some_and(|found| found.ty.is_row());
            (first == name && (rest.is_empty() || is_row())).then_some((slot, rest))
        };
        let (first, qualified) = parts.split_first()?;
        let mut in_block = None;
        for name in self.names.visible(scope) {
            match name {
                Name::Variable(name, slot) => {
                    if let Some(found) = starts(parts, name, *slot) {
                        return Some(found);
                    }
                    in_block = in_block.or_else(|| starts(qualified, name, *slot));
                }
                Name::Block(Some(label)) if label == first && in_block.is_some() => return in_block,
                Name::Block(_) => in_block = None,
            }
        }
        None
    }
}

impl Compiler<'_> {
    /// Begins the names of a block, and returns the scope that holds again after it.
    pub(super) fn begin_scope(&mut self, label: Option<&str>) -> Scope {
        let block = Name::Block(label.map(str::to_owned));
        let inner = self.program.names.add(block, self.scope);
        std::mem::replace(&mut self.scope, inner)
    }

    pub(super) fn add_variable(&mut self, variable: Variable) -> Slot {
        self.program.variables.push(variable);
        self.program.variables.len() - 1
    }

    pub(super) fn add_name(&mut self, name: String, slot: Slot) {
        self.scope = self.program.names.add(Name::Variable(name, slot), self.scope);
    }

    pub(super) fn declare(&mut self, name: &str, ty: Shape) -> Slot {
        self.declare_variable(Variable::new(name.to_owned(), ty))
    }

    pub(super) fn declare_variable(&mut self, variable: Variable) -> Slot {
        let name = variable.name.clone();
        let slot = self.add_variable(variable);
        self.add_name(name, slot);
        slot
    }
}
