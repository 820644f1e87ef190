"""Constants, operators and functions.

In a template, `{int}` is an expression of that type, `{T}` one of a type that is chosen for the
whole template, and any other name in braces one of its `WORDS`.
"""


def _split(text: str) -> list[str]:
    return [item.strip() for item in text.replace("\n", ";").split(";") if item.strip()]


# Few values, so that they often meet. A numeric always has two decimals, and a float8 is a small
# multiple of 1/4, so that sums are exact in any order. An interval has neither days nor months.
CONSTANTS = {
    "int": _split("0; 1; 1; 2; 2; 3; 4; 5; 7; -1; -2; 100"),
    "bigint": _split("0; 1; 2; 3; -1; 5000000000; -5000000000"),
    "numeric": _split("0.00; 1.00; 2.00; 1.50; 2.50; -0.50; -1.25; 99.99"),
    "float8": _split("0; 1; 2; 0.5; 2.5; -1.25; 100"),
    "text": ["", "a", "a", "b", "ab", "abc", "A", "a ", " b", "a%", "a,b", "1", "€"],
    "bool": _split("true; false"),
    "date": _split("2024-02-29; 2024-03-01; 2023-12-31; 2000-01-01; 1999-01-31"),
    "timestamp": _split("2024-02-29; 2024-02-29 12:30; 2023-12-31 23:59:59.5; 1999-01-31 01:00"),
    "int[]": _split("{}; {1}; {1,2}; {2,1}; {1,2,3}; {1,NULL}; {NULL}; {3,3}"),
    "jsonb": _split('null; 1; "a"; true; [1, 2]; ["a"]; {}; {"a": 1}; {"a": {"b": 2}, "b": null}'),
    "mood": _split("sad; ok; glad"),
    "timestamptz": _split("2024-02-29; 2024-02-29 13:30+01; 2024-03-31 01:00Z; 1969-12-31 23:00"),
    "interval": _split("00:00; 00:30; 01:00; -01:00; 25:00; 00:00:01.5"),
    "bytea": _split(r"\x; \x00; \x0000; \x0001; \x61; \xff; \xff00"),
}
WEIGHTED_TYPES = [*CONSTANTS, *["int"] * 7, *["text"] * 4]
DECLARATIONS = {
    "int": ["int", "int", "smallint"],
    "numeric": ["numeric", "numeric(14, 2)"],
    "text": ["text", "text", "varchar(20)"],
}

WORDS = {
    "cmp": _split("=; =; =; <>; <; <=; >; >="),
    "not": ["", "NOT "],
    "any": ["ANY", "ALL"],
    "plus": ["+", "-"],
    "small": _split("0; 1; 2; 3"),
    "signed": _split("-2; -1; 0; 1; 2; 5"),
    "truth": _split("TRUE; FALSE; UNKNOWN"),
    "distinct": ["", "", "DISTINCT "],
    "side": _split("LEADING; TRAILING; BOTH"),
    "like": _split(r"'a%'; 'ab%'; 'a1%'; '€%'; '%b'; '_'; '%'; 'a_%'; 'a\%'; 'ab'; ''"),
    "regex": _split("'^a'; 'b$'; '[a-b]+'; '.'; '^(a)b?'; ','"),
    "field": _split("year; quarter; month; week; day; dow; doy; isoyear"),
    "unit": _split("'year'; 'month'; 'week'; 'day'; 'hour'"),
    "span": _split("'1 day'; '1 month'; '-1 year'; '36 hours'; '1 mon -1 day 0.5 sec'"),
    "zone": _split("'UTC'; 'Europe/Berlin'; 'Asia/Kolkata'"),
    "fraction": _split("0; 0.25; 0.5; 1"),
    "arithmetic": _split("+; -; *; /; %"),
    "extreme": _split("""
        0; 1; (-1); 7; 32767::int2; (-32768)::int2; 2147483647; (-2147483648); 9223372036854775807
        (-9223372036854775808); 0.0; 2.5; (-0.5); 1e-10; 1e20; 'NaN'::numeric; 'inf'::numeric
        0::float8; 2.5::float8; 1e308::float8; 'NaN'::float8; '-inf'::float8; 3e38::real
        NULL::int"""),
    "input": _split("""
        ''; ' 1 '; '1.5'; '-0'; '1e3'; '40000'; 't'; 'no'; 'abcd'; 'NaN'; '{1}'; '[1]'; '2023-02-29'
        '2024-02-29'; '2024-02-29 24:00'; '12:30'; '1 day'; 'ok'"""),
    # Unlike PostgreSQL 15, Meridian has infinite intervals.
    "no_interval": _split("int; numeric; numeric(3, 1); float8; date; timestamptz; time"),
    "type": _split("""
        int2; int; bigint; numeric; numeric(3, 1); real; float8; bool; text; varchar(2); char(3)
        date; timestamp; timestamptz; time; interval; int[]; jsonb; mood"""),
    "math": _split("abs; sign; ceil; floor; round; trunc; sqrt; ln; -"),
}

# These have the type T.
CONDITIONALS = _split("""
    coalesce({T}, {T}); nullif({T}, {T}); greatest({T}, {T}); least({T}, {T}, {T})
    CASE WHEN {bool} THEN {T} ELSE {T} END; CASE WHEN {bool} THEN {T} WHEN {bool} THEN {T} END
    CASE {int} WHEN 1 THEN {T} WHEN {int} THEN NULL ELSE {T} END""")

# Immutable, and without errors: the remainders keep numbers far from overflow.
OPERATIONS = {
    "int": _split("""
        ({int} {plus} {int}); ({int} {plus} {small}); ({int} % 30 * ({int} % 30)); (- {int})
        ({int} / nullif({int}, 0)); ({int} % nullif({int}, 0)); abs({int}); ({int} & {int})
        ({int} # {int}); ({int} >> {small}); length({text}); octet_length({text}); {bool}::int
        position({text} IN {text}); ({bigint} % 1000)::int; ({numeric} % 1000)::int; {float8}::int
        ({date} - {date}); extract({field} FROM {date})::int; cardinality({int[]}); gcd({int}, 12)
        ({int[]})[{int}]; array_position({int[]}, {int}); num_nulls({T}, {int})"""),
    "bigint": _split("""
        {int}::bigint; ({bigint} {plus} {int}); ({bigint} {plus} {bigint}); ({bigint} * {signed})
        ({bigint} / nullif({int}, 0)); abs({bigint}); coalesce({int}, {bigint})"""),
    "numeric": _split("""
        ({numeric} {plus} {numeric}); ({numeric} {plus} {int}); {int}::numeric(14, 2); (- {numeric})
        round({numeric} % 100 * ({numeric} % 100), 2); trunc({numeric} / nullif({int}, 0), 2)
        (floor({numeric}) + 0.00); abs({numeric}); {float8}::numeric(14, 2)"""),
    "float8": _split("""
        {int}::float8; ({float8} {plus} {float8}); ({float8} {plus} {int}); abs({float8})
        (round({float8}) + 0); ({float8} * {signed} + 0)"""),
    "text": _split("""
        ({text} || {text}); upper({text}); lower({text}); initcap(md5({text})); reverse({text})
        left({text}, {signed}); right({text}, {signed}); substring({text} FROM {signed} FOR {small})
        trim({side} 'a ' FROM {text}); replace({text}, {text}, 'x'); lpad({text}, {signed}, {text})
        split_part({text}, ',', 1); translate({text}, 'ab', 'b'); {int}::text; {numeric}::text
        {bool}::text; {text}::varchar(2); {text}::char(2)::text; ({jsonb} ->> {text})
        jsonb_typeof({jsonb}); regexp_replace({text}, {regex}, '-'); substring({text}, {regex})"""),
    "bool": _split("""
        ({T} {cmp} {T}); ({T} IS {not}NULL); ({T} IS {not}DISTINCT FROM {T}); (NOT {bool})
        ({bool} AND {bool}); ({bool} OR {bool}); ({bool} OR NOT {bool} AND {bool})
        ({bool} IS {not}{truth}); ({T} {not}BETWEEN {T} AND {T}); ({T} {not}IN ({T}, {T}, {T}))
        ({T} {not}BETWEEN SYMMETRIC {T} AND {T}); (({T}, {int}) {cmp} ({T}, {int}))
        (({T}, {int}) IS {not}NULL); (({int}, {T}) {not}IN (({int}, {T}), ({int}, {T})))
        ({int} {cmp} {bigint}); ({int} {cmp} {numeric}); ({numeric} {cmp} {float8})
        ({date} {cmp} {timestamp}); ({int} {cmp} {any} ({int[]})); ({text} {not}LIKE {like})
        ({text} {not}ILIKE {like}); ({text} ~ {regex}); ({text} {not}SIMILAR TO {like})
        starts_with({text}, {text}); ({int[]} @> {int[]}); ({int[]} && {int[]})
        ({jsonb} @> {jsonb}); ({jsonb} ? {text})"""),
    "date": _split("({date} {plus} {int} % 400); {timestamp}::date"),
    "timestamp": _split("""
        ({timestamp} {plus} interval {span}); ({date} + interval {span}); {date}::timestamp
        date_trunc({unit}, {timestamp}); ({timestamp} AT TIME ZONE {zone} AT TIME ZONE 'UTC')"""),
    "int[]": _split("""
        ARRAY[{int}, {int}]::int[]; ({int[]} || {int}); ({int[]} || {int[]})
        ({int[]})[{small}:{small}]; array_remove({int[]}, {int})"""),
    "jsonb": _split("""
        ({jsonb} -> {text}); ({jsonb} -> {signed}); ({jsonb} || {jsonb})
        jsonb_strip_nulls({jsonb}); ({jsonb} #> ARRAY['a', {text}])"""),
    "timestamptz": _split("({timestamp} AT TIME ZONE {zone}); to_timestamp({int})"),
    "interval": _split("""
        ({interval} {plus} {interval}); (- {interval}); make_interval(mins => {int})
        ({timestamp}::time - {timestamp}::time)"""),
    "bytea": _split("({bytea} || {bytea}); substr({bytea}, {signed}, {small}); sha256({bytea})"),
}

# What is stored must stay small, however often it is updated.
BOUNDED = {
    "int": "{int} % 200",
    "bigint": "{bigint} % 9000000000",
    "numeric": "{numeric} % 1000",
    "text": "left({text}, 8)",
    "bytea": "substr({bytea}, 1, 8)",
}

# Only for the outermost select list: equal results can look different.
OUTPUTS = _split("""
    {numeric} * {numeric}; {numeric} / nullif({numeric}, 0); {float8} / nullif({int}, 0)
    round({numeric}, {signed}); coalesce({int}, {numeric}); {timestamp} - {timestamp}; {T}::text
    age({timestamp}, {timestamp}); interval {span} * ({int} % 100); {timestamp}::timestamptz
    extract(epoch FROM {timestamp}); to_char({timestamp}, 'Dy DD Mon YYYY HH12:MI'); to_jsonb({T})
    to_char({numeric}, '990.9'); ROW({T}, {text}); ARRAY[{text}, {text}]; {text}::char(3)
    concat({T}, {int}); concat_ws({text}, {T}, {T}); format('%s %L', {T}, {T}); {text} || {int}
    {timestamptz} {cmp} {date}; {timestamptz} AT TIME ZONE {zone}; {timestamptz} + {interval}
    json_build_object('k', {T}); string_to_array({text}, {text}); pg_typeof({T})::text
    array_to_string({int[]}, ',', '*'); unnest({int[]}); generate_series(1, {int} % 3)""")

# Each has one operation that may fail.
FALLIBLE = _split("""
    {extreme} {arithmetic} {extreme}; {extreme} {cmp} {extreme}; {extreme}::{type}; {input}::{type}
    {math}({extreme}); NULL::{type} {arithmetic} NULL::{type}; NULL::{type} {cmp} NULL::{type}
    coalesce(NULL::{type}, NULL::{type}); NULL::{type}::{type}; substr({text}, {signed}, {signed})
    make_date(2023, {int}, {int}); (SELECT generate_series(1, {small})); {jsonb} - {text}
    jsonb_array_length({jsonb}); {jsonb}::int; ARRAY[{int[]}, {int[]}]
    'infinity'::{no_interval}""")

# The order of their input does not matter.
AGGREGATES = {
    "bigint": _split("count(*); count({distinct}{T}); sum({distinct}{int})"),
    "int": _split("min({int}); max({int}); bit_or({int})"),
    "numeric": _split("sum({distinct}{numeric}); max({numeric})"),
    "float8": _split("sum({float8}); min({float8})"),
    "bool": _split("bool_and({bool}); bool_or({bool})"),
} | {
    type_: [f"min({{{type_}}})", f"max({{{type_}}})"]
    for type_ in ["text", "date", "timestamp", "timestamptz", "interval", "int[]", "mood"]
}
STATISTICS = _split("avg({distinct}{int}); avg({numeric}); stddev_pop({int}); sum({bigint} % 100)")

# Window functions of the type T that tell peers apart.
POSITIONAL = _split("""
    lag({T}); lead({T}, {signed}); lag({T}, {small}, {T}); first_value({T}); last_value({T})
    nth_value({T}, 2)""")
