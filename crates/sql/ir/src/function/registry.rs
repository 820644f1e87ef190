//! All functions and operators, by name and by id.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::LazyLock;

use meridian_sql_functions as built_in;
use meridian_sql_types::Oid;

use super::{Descriptor, FunctionId, operator_functions, other_names, window};

/// Above the OIDs that PostgreSQL assigns by hand, and far below those of user objects.
const FIRST_ID: u32 = 7_000;

/// The operand types of each built-in operator, as descriptors refer to them.
static OPERANDS: LazyLock<Vec<Vec<Oid>>> = LazyLock::new(|| {
    let operands =
        |operator: &built_in::Operator| operator.left.into_iter().chain([operator.right]).collect();
    built_in::operators().map(operands).collect()
});

static OPERATOR_FUNCTIONS: LazyLock<Vec<operator_functions::OperatorFunction>> = LazyLock::new(|| {
    operator_functions::all()
        .chain(other_names::converted_comparisons())
        .collect()
});

/// All functions and operators. Expressions borrow from it, so it is kept in a static.
#[derive(Debug)]
pub struct Registry {
    /// In the order of their ids. Overloads are adjacent.
    descriptors: Vec<Descriptor>,
    by_name: HashMap<&'static str, Range<usize>>,
    /// The symbols of the operators that functions are other names of.
    symbols: HashMap<(&'static str, &'static [Oid]), &'static str>,
    /// The names of the functions behind operators.
    functions: HashMap<(&'static str, &'static [Oid]), &'static str>,
}

impl Registry {
    /// The built-in functions, and `extra`: those that higher layers implement.
    pub fn new(extra: Vec<Descriptor>) -> Self {
        let mut descriptors = extra;
        descriptors.extend(built_in::all().map(Descriptor::of_function));
        descriptors.extend(built_in::sets().map(Descriptor::of_set));
        descriptors.extend(built_in::aggregates().map(Descriptor::of_aggregate));
        let newer = (built_in::newer::functions().map(Descriptor::of_function))
            .chain(built_in::newer::SETS.iter().map(Descriptor::of_set))
            .chain(built_in::newer::aggregates().map(Descriptor::of_aggregate));
        descriptors.extend(newer.map(Descriptor::newer));
        descriptors.extend_from_slice(window::FUNCTIONS);
        let operators = built_in::operators().zip(OPERANDS.iter());
        descriptors.extend(operators.map(|(operator, args)| Descriptor::of_operator(operator, args)));

        let mut known: HashMap<_, _> = descriptors.iter().map(|it| ((it.name, it.args), *it)).collect();
        descriptors.extend(other_names::SYNONYMS.iter().filter_map(|&(name, usual, args)| {
            Some(Descriptor {
                name,
                ..*known.get(&(usual, args))?
            })
        }));
        let (mut symbols, mut functions) = (HashMap::new(), HashMap::new());
        for found in OPERATOR_FUNCTIONS.iter() {
            let (name, args) = (found.name, found.args.as_slice());
            let operator = known.get(&(found.symbol, args)).copied();
            let Some(operator) = operator.or_else(|| other_names::converted_operator(found.symbol, args))
            else {
                continue;
            };
            functions.insert((found.symbol, args), name);
            known.entry((name, args)).or_insert_with(|| {
                symbols.insert((name, args), found.symbol);
                descriptors.push(Descriptor {
                    name,
                    is_operator: false,
                    comparison: None,
                    ..operator
                });
                operator
            });
        }
        descriptors.sort_by_key(|descriptor| descriptor.name);

        let mut by_name = HashMap::new();
        for ((index, descriptor), id) in descriptors.iter_mut().enumerate().zip(FIRST_ID..) {
            descriptor.id = FunctionId(id);
            by_name.entry(descriptor.name).or_insert(index..index).end += 1;
        }
        Self {
            descriptors,
            by_name,
            symbols,
            functions,
        }
    }

    /// All of them in the order of their ids, including operators and internal functions.
    pub fn all(&self) -> &[Descriptor] {
        &self.descriptors
    }

    /// The overloads of a function name or an operator symbol, in all schemas.
    pub fn named(&self, name: &str) -> &[Descriptor] {
        let range = self.by_name.get(name).cloned().unwrap_or_default();
        self.descriptors.get(range).unwrap_or_default()
    }

    /// The one with exactly this signature.
    pub fn exact(&self, name: &str, args: &[Oid]) -> Option<&Descriptor> {
        self.named(name).iter().find(|descriptor| descriptor.args == args)
    }

    /// The symbol of the operator that a function, such as `int4pl`, is only another name of.
    pub fn symbol_of(&self, function: &Descriptor) -> Option<&'static str> {
        self.symbols.get(&(function.name, function.args)).copied()
    }

    /// The function behind an operator.
    pub fn function_of(&self, operator: &Descriptor) -> Option<&Descriptor> {
        let name = self.functions.get(&(operator.name, operator.args))?;
        let function = self.exact(name, operator.args)?;
        self.variadic_form(function).or(Some(function))
    }

    /// The overload that takes the elements of this function's last argument one by one. To
    /// `pg_proc` both are one function.
    pub fn variadic_form(&self, function: &Descriptor) -> Option<&Descriptor> {
        let (array, others) = function.args.split_last()?;
        let element = array.element()?;
        let mut overloads = self.named(function.name).iter();
        overloads.find(|found| found.is_variadic && found.args.split_last() == Some((&element, others)))
    }

    /// The one with this id.
    pub fn get(&self, id: FunctionId) -> Option<&Descriptor> {
        self.descriptors
            .get(usize::try_from(id.0.checked_sub(FIRST_ID)?).ok()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn its_id_and_its_signature_each_identify_a_function() {
        let registry = Registry::new(Vec::new());
        for function in registry.all() {
            assert_eq!(registry.get(function.id), Some(function));
            assert_eq!(registry.exact(function.name, function.args), Some(function));
        }
        assert_eq!(registry.get(FunctionId::UNREGISTERED), None);
    }
}
