//! Chooses the implementation of case mapping and pattern matching that a collation needs.

use std::sync::LazyLock;

use meridian_sql_functions::collation::{CaseRules, VARIANTS};
use meridian_sql_functions::sql_ascii;
use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::function::{Descriptor, FunctionId};
use meridian_sql_types::collation::Collation;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use crate::Binder;

static DESCRIPTORS: LazyLock<Vec<(CaseRules, Descriptor)>> = LazyLock::new(|| {
    let all = VARIANTS.iter().flat_map(|variants| {
        let functions = variants.functions.iter().map(Descriptor::of_function);
        let sets = variants.sets.iter().map(Descriptor::of_set);
        let operators = variants
            .operators
            .iter()
            .filter(|operator| operator.left == Some(Oid::TEXT));
        let operators = operators.map(|operator| Descriptor::of_operator(operator, &[Oid::TEXT; 2]));
        functions
            .chain(sets)
            .chain(operators)
            .map(|variant| (variants.rules, variant))
    });
    all.zip((FunctionId::FIRST_VARIANT.0..).map(FunctionId))
        .map(|((rules, variant), id)| (rules, Descriptor { id, ..variant }))
        .collect()
});

static SQL_ASCII: LazyLock<Vec<Descriptor>> = LazyLock::new(|| {
    let all = sql_ascii::VARIANTS.iter().map(Descriptor::of_function);
    all.zip((FunctionId::FIRST_SQL_ASCII.0..).map(FunctionId))
        .map(|(variant, id)| Descriptor { id, ..variant })
        .collect()
});

impl Binder<'_> {
    /// The function itself, or its variant for the encoding of the database.
    pub(crate) fn encoding_variant(&self, function: &'static Descriptor) -> SqlResult<&'static Descriptor> {
        if !self.catalog.database.properties.is_sql_ascii {
            return Ok(function);
        }
        if matches!(function.name, "normalize" | "is_normalized" | "unistr") {
            return Err(SqlError::unsupported(format!(
                "{} in a database in SQL_ASCII",
                function.name
            )));
        }
        let mut variants = SQL_ASCII.iter();
        let found = variants.find(|variant| (variant.name, variant.args) == (function.name, function.args));
        Ok(found.unwrap_or(function))
    }

    /// The function itself, or its variant for the collation of the inputs.
    pub(crate) fn collated_variant(
        &self,
        function: &'static Descriptor,
        inputs: &[Expr],
    ) -> SqlResult<&'static Descriptor> {
        if !function.args.first().is_some_and(|ty| ty.is_collatable()) {
            return Ok(function);
        }
        let mut variants = DESCRIPTORS
            .iter()
            .filter(|(_, variant)| {
                variant.name == function.name && variant.args.get(1..) == function.args.get(1..)
            })
            .peekable();
        if variants.peek().is_none() {
            return Ok(function);
        }
        let operation = match function.name {
            name @ ("lower" | "upper" | "initcap") => &format!("{name}() function"),
            "~~*" | "!~~*" => "ILIKE",
            _ => "regular expression",
        };
        let wanted = self.case_rules(self.input_collation(inputs, operation)?);
        Ok(variants
            .find(|(rules, _)| Some(*rules) == wanted)
            .map_or(function, |(_, variant)| variant))
    }

    /// `None` for those of the built-in functions, which map one character to one.
    fn case_rules(&self, collation: Collation) -> Option<CaseRules> {
        let database = &self.catalog.database;
        match collation {
            Collation::DEFAULT if database.has_ascii_ctype() => Some(CaseRules::Ascii),
            Collation::DEFAULT => database
                .properties
                .icu_locale
                .as_deref()
                .map(CaseRules::of_locale),
            _ if collation.is_ascii_only() => Some(CaseRules::Ascii),
            _ => collation
                .locale()
                .filter(|_| collation.is_icu())
                .map(CaseRules::of_locale),
        }
    }
}
