//! Function calls and windows.

use meridian_sql_functions::extensions;
use meridian_sql_ir::expr::Kind;
use meridian_sql_parser::ast::{self, Exclude, ExprKind, FrameBound, Literal, Over, SortDirection};
use meridian_sql_types::Oid;
use meridian_sql_types::keywords::{self, Category};

use super::precedence::{Class, Fragment, OPERAND};
use super::{Deparser, list, when};

impl<'a> Deparser<'a> {
    pub(super) fn call(&mut self, expr: &ast::Expr, call: &ast::Call) -> Fragment {
        let ast::Call {
            name,
            arguments,
            star,
            distinct,
            variadic,
            order_by,
            within_group,
            filter,
            over,
            sql_syntax,
            json: _,
        } = call;
        if *sql_syntax && let Some(printed) = self.xml_construct(&name.name, arguments) {
            return printed;
        }
        if let Some(text) = self.json_call(expr, call) {
            return Fragment::atom(text + &self.aggregate_clauses(filter.as_ref(), over.as_ref()));
        }
        if let Some(text) = self.routine_call(expr, call) {
            return Fragment::atom(text);
        }
        let values: Vec<&ast::Expr> = arguments.iter().map(|argument| &argument.value).collect();
        if *sql_syntax && let Some(text) = self.keyword_call(&name.name, &values) {
            return Fragment::atom(text);
        }
        if let ([operand], Some(ty)) = (values.as_slice(), self.mentions.data_type(name)) {
            return self.cast(operand, ty);
        }
        let mut texts = Vec::new();
        let types = self
            .declared_arguments(name)
            .unwrap_or_else(|| self.argument_types(expr, &values));
        for (ast::Argument { name, value }, ty) in arguments.iter().zip(types) {
            let variadic = when(*variadic && texts.len() + 1 == arguments.len(), "VARIADIC ");
            let name = name
                .as_ref()
                .map_or_else(String::new, |name| format!("{} => ", self.quoted(&name.value)));

            let value = self.coerced(value, ty);
            texts.push(format!("{variadic}{name}{}", self.names.style.delimited(value)));
        }
        if !*variadic && let Some(first) = self.variadic_start(expr).filter(|first| *first < texts.len()) {
            let rest = texts.split_off(first);
            texts.push(format!("VARIADIC ARRAY[{}]", list(rest)));
        }
        let types = match self.mentions.operation(expr).map(|bound| &bound.kind) {
            Some(Kind::Call { function, .. }) => function.args,
            _ => &[],
        };
        let name = match (
            self.mentions.data_type(name),
            self.hidden_extension(types.iter().copied()),
        ) {
            // The constructor of a range type.
            (Some(_), _) => self.type_name(&ast::TypeName::new(name.clone())),
            (None, Some(schema)) => format!("{schema}.{}", self.quoted(&name.name)),
            (None, None) => self.function_name(name),
        };
        let mut text = format!(
            "{name}({}{}{}",
            when(*distinct, "DISTINCT "),
            when(*star, "*"),
            list(texts)
        );
        if !order_by.is_empty() {
            text += if *within_group { ") WITHIN GROUP (" } else { " " };
            text += &self.sort_clause(order_by);
        }
        text.push(')');
        Fragment::atom(text + &self.aggregate_clauses(filter.as_ref(), over.as_ref()))
    }

    fn aggregate_clauses(&mut self, filter: Option<&ast::Expr>, over: Option<&Over>) -> String {
        let mut text = String::new();
        if let Some(filter) = filter {
            text += &format!(" FILTER (WHERE {})", self.text(filter));
        }
        match over {
            None => {}
            Some(Over::Named(name)) => text += &format!(" OVER {}", self.quoted(&name.value)),
            Some(Over::Window(window)) => text += &format!(" OVER {}", self.window(window)),
        }
        text
    }

    /// Where the arguments begin that are shown as one array.
    fn variadic_start(&self, expr: &ast::Expr) -> Option<usize> {
        let Kind::Call { function, .. } = &self.mentions.operation(expr)?.kind else {
            return None;
        };
        let fixed = function.args.strip_suffix(&[Oid::TEXT])?;
        (function.is_variadic && !self.is_stored()).then_some(fixed.len())
    }

    /// The parameters of a function that is bound as a cast or a comparison, which converts its
    /// arguments further. With those conversions, the call could not be read again.
    fn declared_arguments(&self, name: &ast::QualifiedName) -> Option<Vec<Option<Oid>>> {
        let registry = &self.names.builtins.functions;
        let [function] = registry.named(&name.name) else {
            return None;
        };
        let is_converted = |symbol| registry.exact(symbol, function.args).is_none();
        let is_replaced =
            function.args == [Oid::CSTRING] || registry.symbol_of(function).is_some_and(is_converted);
        let is_built_in = !self.mentions.objects.contains_key(&name.location.0);
        (is_replaced && is_built_in && !self.is_stored())
            .then(|| function.args.iter().copied().map(Some).collect())
    }

    fn argument_types(&self, expr: &ast::Expr, values: &[&ast::Expr]) -> Vec<Option<Oid>> {
        let mut types = self.operand_types(expr, values);
        if let Some(Kind::Call { function, .. }) = self.mentions.operation(expr).map(|bound| &bound.kind) {
            for (index, (ty, value)) in types.iter_mut().zip(values).enumerate() {
                let declared = function.args.get(index).or(function.args.last());
                if declared == Some(&Oid::VARCHAR) {
                    // PostgreSQL's functions for varchar are those for text.
                    *ty = Some(Oid::TEXT);
                } else if declared == Some(&Oid::ANY)
                    && self
                        .mentions
                        .bound(value)
                        .is_some_and(|bound| bound.ty.oid == Oid::UNKNOWN)
                {
                    *ty = Some(Oid::UNKNOWN);
                }
            }
        }
        types
    }

    fn function_name(&mut self, written: &ast::QualifiedName) -> String {
        let names = self.names;
        let named = self.mentions.objects.get(&written.location.0);
        if let Some(aggregate) = named.and_then(|oid| names.catalog.routine(*oid)) {
            self.depend_on(aggregate.oid, 0);
            return names.routine(aggregate);
        }
        let mut name = self.quoted(&written.name);
        if self.is_stored()
            && keywords::lookup(&written.name).is_some_and(|word| word.category == Category::TypeFunctionName)
        {
            name.clone_from(&written.name);
        }
        let Some(schema) = self.function_schema(&written.name) else {
            return name;
        };
        match names
            .search_path
            .iter()
            .any(|oid| names.catalog.schema_name(*oid) == schema)
        {
            true => name,
            false => format!("{}.{name}", self.quoted(schema)),
        }
    }

    /// The schema of a function, unless it is found in `pg_catalog`.
    fn function_schema(&mut self, name: &str) -> Option<&'a str> {
        let (catalog, overloads) = (self.names.catalog, self.names.builtins.functions.named(name));
        let is_global = overloads.iter().any(|function| function.schema == "pg_catalog");
        let own = overloads
            .first()
            .map(|function| function.schema)
            .filter(|_| !is_global);
        let Some((wanted, _)) = extensions::of_function(name) else {
            return own;
        };
        let installed = catalog.extension(wanted).map(|(schema, extension)| {
            self.depend_on(extension.oid, 0);
            catalog.schema_name(schema)
        });
        // Meridian has these functions everywhere, and PostgreSQL where their extension is.
        if self.is_stored() {
            own
        } else {
            installed.or(Some("public"))
        }
    }

    /// A call in the syntax of the standard, whose arguments show no implicit casts.
    fn keyword_call(&mut self, name: &str, values: &[&ast::Expr]) -> Option<String> {
        let style = self.names.style;
        let word = |expr: &ast::Expr| match &expr.kind {
            ExprKind::Literal(Literal::String(word))
                if !word.is_empty()
                    && word
                        .bytes()
                        .all(|byte| byte.is_ascii_alphabetic() || byte == b'_') =>
            {
                Some(word.clone())
            }
            _ => None,
        };
        let is_pattern = values
            .get(1)
            .and_then(|value| self.type_of(value))
            .is_some_and(|ty| ty.oid.is_text());
        let is_stored = self.is_stored();
        let mut text = |expr: &ast::Expr| match is_stored || ["timezone", "is_normalized"].contains(&name) {
            true => style.at(self.expr(expr), OPERAND),
            false => self.text(expr),
        };
        let side = match name {
            "ltrim" => "LEADING",
            "rtrim" => "TRAILING",
            _ => "BOTH",
        };
        Some(match (name, values) {
            ("extract", [field, value]) => format!("EXTRACT({} FROM {})", word(field)?, text(value)),
            ("position", [value, part]) => format!("POSITION(({}) IN ({}))", text(part), text(value)),
            ("substring", [value, start]) if is_stored || !is_pattern => {
                format!("SUBSTRING({} FROM {})", text(value), text(start))
            }
            ("substring", [value, pattern, escape]) if is_pattern && !is_stored => {
                format!(
                    "SUBSTRING({} SIMILAR {} ESCAPE {})",
                    text(value),
                    text(pattern),
                    text(escape)
                )
            }
            ("substring", [value, start, count]) => format!(
                "SUBSTRING({} FROM {} FOR {})",
                text(value),
                text(start),
                text(count)
            ),
            ("overlay", [value, part, start]) => format!(
                "OVERLAY({} PLACING {} FROM {})",
                text(value),
                text(part),
                text(start)
            ),
            ("overlay", [value, part, start, count]) => {
                format!(
                    "OVERLAY({} PLACING {} FROM {} FOR {})",
                    text(value),
                    text(part),
                    text(start),
                    text(count)
                )
            }
            // Nodes of earlier releases do not read FROM without characters.
            ("btrim" | "ltrim" | "rtrim", [value]) => {
                format!("TRIM({side} {}{})", when(!is_stored, "FROM "), text(value))
            }
            ("btrim" | "ltrim" | "rtrim", [value, characters]) => {
                format!("TRIM({side} {} FROM {})", text(characters), text(value))
            }
            ("timezone", [value]) => format!("({} AT LOCAL)", text(value)),
            ("timezone", [zone, value]) => format!("({} AT TIME ZONE {})", text(value), text(zone)),
            ("overlaps", [a, b, c, d]) => {
                format!("(({}, {}) OVERLAPS ({}, {}))", text(a), text(b), text(c), text(d))
            }
            ("normalize", [value]) => format!("NORMALIZE({})", text(value)),
            ("normalize", [value, form]) => format!("NORMALIZE({1}, {0})", word(form)?, text(value)),
            ("is_normalized", [value]) => format!("({} IS NORMALIZED)", text(value)),
            ("is_normalized", [value, form]) => format!("({1} IS {0} NORMALIZED)", word(form)?, text(value)),
            ("pg_collation_for", [value]) => format!("COLLATION FOR ({})", text(value)),
            _ => return None,
        })
    }

    /// The definition of a window, in its parentheses.
    pub(super) fn window(&mut self, window: &ast::Window) -> String {
        // The location is for errors.
        let ast::Window {
            base,
            partition_by,
            order_by,
            frame,
            location: _,
        } = window;
        let mut clauses: Vec<String> = base.iter().map(|base| self.quoted(&base.value)).collect();
        if !partition_by.is_empty() {
            let keys = self.exprs(partition_by).into_iter().map(|key| self.key_text(key));
            clauses.push(format!("PARTITION BY {}", list(keys)));
        }
        if !order_by.is_empty() {
            clauses.push(self.sort_clause(order_by));
        }
        if let Some(ast::Frame {
            units,
            start,
            end,
            exclusion,
        }) = frame
        {
            let units = units.name();
            let bounds = match end {
                Some(end) => format!(
                    "BETWEEN {} AND {}",
                    self.frame_bound(start),
                    self.frame_bound(end)
                ),
                None => self.frame_bound(start),
            };
            let exclusion = match exclusion {
                None => "",
                Some(Exclude::Current) => " EXCLUDE CURRENT ROW",
                Some(Exclude::Group) => " EXCLUDE GROUP",
                Some(Exclude::Ties) => " EXCLUDE TIES",
            };
            clauses.push(format!("{units} {bounds}{exclusion}"));
        }
        format!("({})", clauses.join(" "))
    }

    fn frame_bound(&mut self, bound: &FrameBound) -> String {
        match bound {
            FrameBound::UnboundedPreceding => "UNBOUNDED PRECEDING".to_owned(),
            FrameBound::Preceding(offset) => format!("{} PRECEDING", self.text(offset)),
            FrameBound::CurrentRow => "CURRENT ROW".to_owned(),
            FrameBound::Following(offset) => format!("{} FOLLOWING", self.text(offset)),
            FrameBound::UnboundedFollowing => "UNBOUNDED FOLLOWING".to_owned(),
        }
    }

    /// ORDER BY in a call or a window, where every key is an expression.
    pub(super) fn sort_clause(&mut self, keys: &[ast::OrderBy]) -> String {
        let keys = keys.iter().map(|key| {
            let value = self.expr(&key.expr);
            self.key_text(value) + &sort_options(key)
        });
        format!("ORDER BY {}", list(keys))
    }

    /// A key to sort, group or partition by.
    pub(super) fn key_text(&self, key: Fragment) -> String {
        let is_delimited = matches!(key.class, Class::Keyword | Class::Enclosed)
            && self.names.style == super::Style::Parenthesized;
        match self.is_stored() || is_delimited || matches!(key.class, Class::Column | Class::Constant) {
            true => key.text,
            false => format!("({})", key.text),
        }
    }
}

/// What follows the expression of a sort key.
pub(super) fn sort_options(key: &ast::OrderBy) -> String {
    // The caller prints the expression.
    let ast::OrderBy {
        expr: _,
        direction,
        nulls_first,
    } = key;
    let (direction, default) = match direction {
        None | Some(SortDirection::Ascending) => (String::new(), Some(false)),
        Some(SortDirection::Descending) => (" DESC".to_owned(), Some(true)),
        Some(SortDirection::Using(operator)) => match operator.name.as_str() {
            "<" => (String::new(), Some(false)),
            ">" => (" DESC".to_owned(), Some(true)),
            symbol => (format!(" USING {symbol}"), None),
        },
    };
    match nulls_first.filter(|_| *nulls_first != default) {
        None => direction,
        Some(true) => direction + " NULLS FIRST",
        Some(false) => direction + " NULLS LAST",
    }
}
