//! Calls of routines, and what only their bodies contain.

use std::collections::BTreeMap;

use meridian_sql_ir::catalog::routine::Mode;
use meridian_sql_ir::catalog::{FIRST_OID, Routine};
use meridian_sql_ir::expr::Kind;
use meridian_sql_parser::{ast, qualifiable_operator_length, string_length};
use meridian_sql_types::Oid;

use super::precedence::{Class, Fragment};
use super::{Deparser, Names, list, when};

impl Names<'_> {
    /// The name of a routine, with its schema unless the search path finds it.
    pub(super) fn routine(&self, routine: &Routine) -> String {
        // It may have been renamed since the definition was bound.
        let routine = self
            .catalog
            .routine(routine.oid)
            .map_or(routine, |found| &**found);
        let (name, inputs) = (self.quoted(&routine.name), routine.input_types());
        let has_it = |schema: &&Oid| {
            self.catalog
                .routine_in(**schema, &routine.name, &inputs)
                .is_some()
                && !self.catalog.is_temporary_schema(**schema)
        };
        let is_hidden = self
            .builtins
            .functions
            .exact(&routine.name, &inputs)
            .is_some_and(|found| found.is_listed_in(self.catalog));
        match !is_hidden && self.search_path.iter().find(has_it) == Some(&routine.schema) {
            true => name,
            false => format!("{}.{name}", self.quoted(self.catalog.schema_name(routine.schema))),
        }
    }
}

impl Deparser<'_> {
    /// The call, if it is one of a routine. Its arguments are cast even in the stored form, so that
    /// no later overload fits them better.
    pub(super) fn routine_call(&mut self, expr: &ast::Expr, call: &ast::Call) -> Option<String> {
        let Kind::Routine { callee, args } = &self.mentions.operation(expr)?.kind else {
            return None;
        };
        // A cast that is written as a call may have left just its argument.
        self.mentions.objects.get(&call.name.location.0)?;
        let routine = Some(&callee.routine).filter(|found| found.aggregate.is_none())?;
        self.depend_on(routine.oid, 0);
        let inputs: Vec<_> = routine.inputs().zip(args).collect();
        let (mut texts, mut elements) = (Vec::new(), Vec::new());
        for (index, ast::Argument { name, value }) in call.arguments.iter().enumerate() {
            let (input, bound) = match name {
                Some(name) => inputs.iter().find(|(input, _)| input.name == name.value)?,
                None => inputs.get(index).or(inputs.last())?,
            };
            let (ty, all) = match &bound.kind {
                Kind::Array(values) if input.mode == Mode::Variadic && !call.variadic => {
                    (values.first()?.ty.oid, &mut elements)
                }
                _ => (bound.ty.oid, &mut texts),
            };
            let value = self.typed_operand(value, Some(ty));
            let variadic = when(call.variadic && index + 1 == call.arguments.len(), "VARIADIC ");
            let name = name
                .as_ref()
                .map(|name| format!("{} => ", self.quoted(&name.value)));
            all.push(format!(
                "{variadic}{}{}",
                name.unwrap_or_default(),
                self.names.style.delimited(value)
            ));
        }
        texts.extend((!elements.is_empty()).then(|| format!("VARIADIC ARRAY[{}]", list(elements))));
        Some(format!("{}({})", self.names.routine(routine), list(texts)))
    }

    /// RETURN, which is stored as a query.
    pub(crate) fn returned(&mut self, expr: &ast::Expr) -> String {
        let verb = if self.is_stored() { "SELECT" } else { "RETURN" };
        format!("{verb} {}", self.text(expr).trim_start())
    }

    /// An input of the routine. It is stored by its number, which no new column can take over.
    pub(super) fn input(&self, slot: usize) -> Fragment {
        let named = self
            .routine
            .and_then(|routine| Some((routine, routine.inputs().nth(slot)?)));
        let text = match named.filter(|(_, input)| !self.is_stored() && !input.name.is_empty()) {
            None => format!("${}", slot + 1),
            Some((_, input)) if self.ranges_in_scope.is_empty() => self.quoted(&input.name),
            Some((routine, input)) => format!("{}.{}", self.quoted(&routine.name), self.quoted(&input.name)),
        };
        Fragment::new(text, Class::Constant)
    }

    /// The input, or its field, if a name means one.
    pub(super) fn variable(&self, expr: &ast::Expr, parts: &[String]) -> Option<Fragment> {
        let (slot, used) = *self.mentions.variables.get(&expr.location.0)?;
        let mut value = self.input(slot);
        for field in parts.iter().skip(used) {
            value = Fragment::atom(format!("({}).{}", value.text, self.quoted(field)));
        }
        Some(value)
    }

    /// A part of the original text, but with the names that its objects have now.
    pub(crate) fn with_present_names(&mut self, part: std::ops::Range<usize>) -> String {
        let text = self.original.get(..part.end).unwrap_or_default();
        let (names, mut replaced) = (self.names, BTreeMap::new());
        for (location, oid) in &self.mentions.objects {
            let routine = names.catalog.routine(*oid).map(|found| names.routine(found));
            replaced.extend(
                routine
                    .or_else(|| Some(names.collation(names.catalog.user_collation(*oid)?.rules)))
                    .or_else(|| names.relation(*oid, &self.ctes_in_scope))
                    .map(|name| (*location, (*oid, name))),
            );
        }
        for (location, ty) in self.mentions.types.iter().filter(|(_, ty)| ty.oid.0 >= FIRST_OID) {
            let element = names.catalog.enum_array(ty.oid).unwrap_or(ty.oid);
            let holder = names.catalog.type_holder(element).unwrap_or(element);
            replaced.insert(*location, (holder, names.type_name(element)));
        }
        let text_at = |start: usize| text.get(start..).filter(|_| part.contains(&start));
        let (mentions, mut edits) = (self.mentions, BTreeMap::new());
        for (location, (oid, name)) in replaced {
            if let Some(rest) = text_at(location as usize) {
                self.depend_on(oid, 0);
                edits.insert(location as usize, (name_length(rest), name));
            }
        }
        for (location, literal) in &mentions.literals {
            if let Some(length) = text_at(*location as usize).and_then(string_length)
                && let Some(present) = self.naming_literal(literal)
            {
                edits.insert(*location as usize, (length, present));
            }
        }
        // Without `OPERATOR(…)`, a symbol such as `*` would take other operands.
        let qualifying = Names {
            search_path: &[],
            ..names
        };
        for (location, operator) in &mentions.operators {
            let start = *location as usize;
            if let Some(length) = text_at(start).and_then(qualifiable_operator_length) {
                self.depend_on(operator.oid, 0);
                let gap = when(!text[..start].ends_with([' ', '(']), " ");
                edits.insert(start, (length, format!("{gap}{}", qualifying.operator(operator))));
            }
        }
        let (mut printed, mut end) = (String::new(), part.start);
        for (start, (length, present)) in edits {
            if let Some(before) = text.get(end..start) {
                printed.extend([before, &present]);
                end = start + length;
            }
        }
        printed + text.get(end..).unwrap_or_default()
    }
}

/// The length of the dotted name with which a text begins.
fn name_length(text: &str) -> usize {
    let (mut is_quoted, mut is_after_dot) = (false, false);
    for (offset, next) in text.char_indices() {
        is_quoted ^= next == '"';
        let goes_on = match next {
            _ if is_quoted => true,
            _ if next.is_whitespace() => is_after_dot || text[offset..].trim_start().starts_with('.'),
            _ => next.is_alphanumeric() || !next.is_ascii() || "\"._$".contains(next),
        };
        if !goes_on {
            return offset;
        }
        is_after_dot = next == '.' || is_after_dot && next.is_whitespace();
    }
    text.len()
}
