//! The clauses of SQL/JSON. Its words are no keywords here, so they remain free as names.

use meridian_sql_types::{SqlError, SqlResult};

use super::Parser;
use super::expr::negated_if;
use super::names::built_in;
use crate::ast::*;

const NULLS: &[(&str, bool)] = &[("absent on null", true), ("null on null", false)];
const UNIQUENESS: &[(&str, bool)] = &[
    ("with unique keys", true),
    ("with unique", true),
    ("without unique keys", false),
    ("without unique", false),
];
const WRAPPERS: &[(&str, JsonWrapper)] = &[
    ("without wrapper", JsonWrapper::Without),
    ("without array wrapper", JsonWrapper::Without),
    ("with wrapper", JsonWrapper::Unconditional),
    ("with array wrapper", JsonWrapper::Unconditional),
    ("with unconditional wrapper", JsonWrapper::Unconditional),
    ("with unconditional array wrapper", JsonWrapper::Unconditional),
    ("with conditional wrapper", JsonWrapper::Conditional),
    ("with conditional array wrapper", JsonWrapper::Conditional),
];
const BEHAVIORS: &[(&str, JsonBehavior)] = &[
    ("error", JsonBehavior::Error),
    ("null", JsonBehavior::Null),
    ("true", JsonBehavior::True),
    ("false", JsonBehavior::False),
    ("unknown", JsonBehavior::Unknown),
    ("empty object", JsonBehavior::EmptyObject),
    ("empty array", JsonBehavior::EmptyArray),
    ("empty", JsonBehavior::EmptyArray),
];

impl Parser<'_> {
    /// What may follow an argument: the value of a key, and FORMAT JSON.
    pub(super) fn json_argument_end(&mut self, form: JsonForm, call: &mut Call) -> SqlResult<()> {
        if matches!(form, JsonForm::Object | JsonForm::ObjectAggregate)
            && (self.eat(":") || self.eat("value"))
        {
            self.json_argument(&mut call.arguments)?;
            call.json.get_or_insert_default().pairs += 1;
        }
        if self.json_format()? {
            call.json
                .get_or_insert_default()
                .formats
                .push(call.arguments.len() - 1);
        }
        Ok(())
    }

    /// Adds an expression to the arguments, and returns its position.
    fn json_argument(&mut self, arguments: &mut Vec<Argument>) -> SqlResult<usize> {
        arguments.push(Argument {
            name: None,
            value: self.expr()?,
        });
        Ok(arguments.len() - 1)
    }

    /// `[FORMAT JSON [ENCODING UTF8]]`
    fn json_format(&mut self) -> SqlResult<bool> {
        let has_format = self.eat_words("format json");
        if has_format && self.eat("encoding") && self.name()?.value != "utf8" {
            return Err(SqlError::unsupported("an encoding of JSON other than UTF8"));
        }
        Ok(has_format)
    }

    /// The clauses between the arguments and the closing parenthesis.
    pub(super) fn json_clauses(&mut self, form: JsonForm, call: &mut Call) -> SqlResult<()> {
        use JsonForm as F;
        let mut clauses = call.json.take().unwrap_or_default();
        let arguments = &mut call.arguments;
        if form == F::Table {
            clauses.path_name = self.after("as", Self::name)?;
        }
        let has_path = matches!(form, F::Exists | F::Value | F::Query | F::Table);
        let mut has_variable = has_path && arguments.len() == 2 && self.eat("passing");
        while has_variable {
            let position = self.json_argument(arguments)?;
            if self.json_format()? {
                clauses.formats.push(position);
            }
            self.expect("as")?;
            clauses.passing.push(self.label()?);
            has_variable = self.eat(",");
        }
        let written = arguments.len() - clauses.passing.len();
        if matches!(
            form,
            F::Object | F::Array | F::ObjectAggregate | F::ArrayAggregate
        ) {
            clauses.absent_on_null = self.word_choice(NULLS);
        }
        if matches!(form, F::Object | F::ObjectAggregate | F::Parse) {
            clauses.unique_keys = self.word_choice(UNIQUENESS);
        }
        if !matches!(form, F::Parse | F::Scalar | F::Exists | F::Table) {
            clauses.returning = self.json_returning()?;
        }
        if form == F::Table && self.at("columns") {
            clauses.columns = self.json_columns(arguments)?;
        }
        if has_path {
            clauses.result = self.json_result(form == F::Query, arguments)?;
        }
        if *clauses == JsonClauses::default() {
            return Ok(());
        }
        let fits = match form {
            F::Object => written == 2 * clauses.pairs,
            F::ObjectAggregate => written == 2 && clauses.pairs == 1,
            F::Array => true,
            F::Table => written == 2 && !clauses.columns.is_empty(),
            F::Exists | F::Value | F::Query => written == 2,
            F::ArrayAggregate | F::Parse | F::Scalar | F::Serialize | F::Is => written == 1,
        };
        let is_plain =
            !(call.star || call.distinct || call.variadic) && arguments.iter().all(|it| it.name.is_none());
        call.json = Some(clauses);
        self.require(fits && is_plain && (form == F::ArrayAggregate || call.order_by.is_empty()))
    }

    fn json_returning(&mut self) -> SqlResult<Option<TypeName>> {
        let returning = self.after("returning", Self::type_name)?;
        if returning.is_some() {
            // JSON is the only format of a result.
            self.json_format()?;
        }
        Ok(returning)
    }

    fn json_result(&mut self, may_wrap: bool, arguments: &mut Vec<Argument>) -> SqlResult<JsonResult> {
        let mut result = JsonResult::default();
        if may_wrap {
            let location = self.location();
            result.wrapper = self.word_choice(WRAPPERS);
            result.omit_quotes = self.word_choice(&[("omit quotes", true), ("keep quotes", false)]);
            if result.omit_quotes.is_some() {
                self.eat_words("on scalar string");
            }
            if result.omit_quotes == Some(true) && result.wrapper.is_some_and(|it| it != JsonWrapper::Without)
            {
                let what = "SQL/JSON QUOTES behavior must not be specified when WITH WRAPPER is used";
                return Err(self.syntax_error(location, what));
            }
        }
        while result.on_error.is_none() {
            let behavior = match self.word_choice(BEHAVIORS) {
                Some(behavior) => behavior,
                None if self.eat("default") => JsonBehavior::Default(self.json_argument(arguments)?),
                None => break,
            };
            if result.on_empty.is_none() && self.eat_words("on empty") {
                result.on_empty = Some(behavior);
            } else {
                let is_on_error = self.eat_words("on error");
                self.require(is_on_error)?;
                result.on_error = Some(behavior);
            }
        }
        Ok(result)
    }

    /// `COLUMNS (…)`
    fn json_columns(&mut self, arguments: &mut Vec<Argument>) -> SqlResult<Vec<JsonColumn>> {
        self.expect("columns (")?;
        let mut columns = Vec::new();
        while columns.is_empty() || self.eat(",") {
            columns.push(self.nested(1, |parser| parser.json_column(arguments))?);
        }
        self.expect(")")?;
        Ok(columns)
    }

    fn json_column(&mut self, arguments: &mut Vec<Argument>) -> SqlResult<JsonColumn> {
        let is_string = |ahead| self.token(ahead).kind == crate::lexer::Kind::String;
        if (is_string(1) || is_string(2)) && (self.eat_words("nested path") || self.eat_words("nested")) {
            return Ok(JsonColumn::Nested {
                path: self.string()?,
                name: self.after("as", Self::name)?,
                columns: self.json_columns(arguments)?,
            });
        }
        let name = self.name()?;
        if self.eat_phrase("for ordinality") {
            return Ok(JsonColumn::Ordinality(name));
        }
        let (type_name, exists) = (self.type_name()?, self.eat("exists"));
        let has_format = !exists && self.json_format()?;
        let has_path = self.eat_words("path");
        Ok(JsonColumn::Typed(Box::new(JsonTypedColumn {
            name,
            type_name,
            exists,
            has_format,
            path: self.when(has_path, Self::string)?,
            result: self.json_result(!exists, arguments)?,
        })))
    }

    /// What follows `IS [NOT] JSON`.
    pub(super) fn is_json(&mut self, operand: Expr, negated: bool, location: Location) -> ExprKind {
        let types = [
            ("value", None),
            ("object", Some("object")),
            ("array", Some("array")),
            ("scalar", Some("scalar")),
        ];
        let mut call = Call::new(built_in(IS_JSON, location), vec![operand]);
        call.json = Some(Box::new(JsonClauses {
            item_type: self.word_choice(&types).flatten(),
            unique_keys: self.word_choice(UNIQUENESS),
            ..JsonClauses::default()
        }));
        negated_if(negated, ExprKind::Call(Box::new(call)), location)
    }

    /// `JSON_ARRAY(query)`, as `(SELECT JSON_ARRAYAGG(q.a) FROM (query) q(a))`.
    pub(super) fn json_array_of_query(&mut self, location: Location) -> SqlResult<ExprKind> {
        self.expect("(")?;
        let query = Box::new(self.nested(3, Self::query)?);
        let clauses = JsonClauses {
            formats: Vec::from_iter(self.json_format()?.then_some(0)),
            absent_on_null: Some(true),
            returning: self.json_returning()?,
            ..JsonClauses::default()
        };
        self.expect(")")?;
        let node = |kind| Expr { kind, location };
        let column = node(ExprKind::Column(vec!["q".to_owned(), "a".to_owned()]));
        let name = QualifiedName {
            location,
            ..QualifiedName::new(None, "json_arrayagg")
        };
        let call = Call {
            json: Some(Box::new(clauses)),
            ..Call::new(name, vec![column])
        };
        let select = Select {
            items: vec![SelectItem {
                expr: node(ExprKind::Call(Box::new(call))),
                alias: Some(Ident::new("json_array")),
            }],
            from: vec![FromItem::Subquery {
                lateral: false,
                query,
                alias: Some(Alias {
                    name: Ident::new("q"),
                    columns: vec![Ident::new("a")],
                }),
            }],
            ..Select::default()
        };
        Ok(ExprKind::Subquery(Box::new(Query {
            location,
            ..Query::new(QueryBody::Select(Box::new(select)))
        })))
    }
}
