-- What can bring a row of the source beyond a limit of Meridian: its table, the kind of limit, what
-- is measured, and an expression for the measure.
WITH keys AS (
    -- The entries of an index also hold the primary key.
    SELECT i.indrelid, i.indexrelid, pg_get_expr(i.indpred, i.indrelid) AS predicate, amname,
        part.indexrelid = i.indexrelid AS is_own, t.typcategory,
        pg_get_indexdef(part.indexrelid, a.attnum, false) AS key
    FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid JOIN pg_am m ON m.oid = relam
        JOIN pg_index part ON part.indrelid = i.indrelid AND (part.indexrelid = i.indexrelid OR part.indisprimary)
        JOIN pg_attribute a ON a.attrelid = part.indexrelid AND a.attnum <= part.indnkeyatts
        LEFT JOIN pg_attribute own ON (own.attrelid, own.attnum) = (i.indrelid, part.indkey[a.attnum - 1])
        JOIN pg_type t ON t.oid = coalesce(own.atttypid, a.atttypid)
    WHERE i.indisvalid AND i.indrelid >= 16384 AND (t.typlen < 0 OR own.attnum IS NULL AND amname <> 'btree')
        -- The function of another user must not run with the privileges of this one.
        AND NOT EXISTS (
            SELECT FROM pg_depend d
                LEFT JOIN pg_operator o ON refclassid = 'pg_operator'::regclass AND o.oid = refobjid
                LEFT JOIN pg_type y ON refclassid = 'pg_type'::regclass AND y.oid = refobjid AND y.typtype = 'd'
                LEFT JOIN pg_proc p ON p.oid = CASE refclassid WHEN 'pg_proc'::regclass THEN refobjid ELSE oprcode::oid END
            WHERE classid = 'pg_class'::regclass AND objid = i.indexrelid
                AND NOT pg_has_role(coalesce(proowner, y.typowner), current_user, 'USAGE'))
), columns AS (
    SELECT attrelid, attname, typcategory, coalesce(nullif(typbasetype, 0), atttypid) AS type
    FROM pg_attribute JOIN pg_type t ON t.oid = atttypid
    WHERE attrelid >= 16384 AND attnum > 0 AND NOT attisdropped AND attlen < 0 AND attgenerated <> 'v'
)
SELECT indrelid::regclass, CASE amname WHEN 'hash' THEN 'hash' ELSE 'key' END,
    'key of the index ' || indexrelid::regclass::text,
    format('CASE WHEN %s THEN %s END', coalesce(predicate, 'true'), string_agg(format(
        CASE WHEN is_own AND amname = 'gin' AND typcategory = 'A'
            THEN '(SELECT coalesce(max(octet_length(item::text)), 0) FROM unnest(%s) item)'
            ELSE 'coalesce(octet_length((%s)::text), 0)::bigint' END, key), ' + '))
FROM keys GROUP BY indrelid, indexrelid, predicate, amname
UNION ALL
SELECT attrelid::regclass, 'value', format('value of the column %I', attname),
    format(CASE WHEN type = 'bytea'::regtype THEN 'octet_length(%I)'
        WHEN typcategory = 'S' THEN 'octet_length(%I::text)'
        -- Only what compression could have shrunk from a large value is converted.
        ELSE 'CASE WHEN pg_column_size(%1$I) > 2000 THEN octet_length(%1$I::text) END' END, attname)
FROM columns
UNION ALL
SELECT attrelid::regclass, 'nesting', format('nesting in the column %I', attname),
    format($$jsonb_path_exists(%1$I, 'strict $.**{1000}')::int + jsonb_path_exists(%1$I, 'strict $.**{1001}')::int$$, attname)
FROM columns WHERE type = 'jsonb'::regtype
UNION ALL
-- Such a database does not validate its texts. The conversion fails for one that is not UTF-8.
SELECT attrelid::regclass, 'value', format('value of the column %I', attname),
    format($$octet_length(convert_to(%I::text, 'UTF8'))$$, attname)
FROM columns WHERE getdatabaseencoding() = 'SQL_ASCII' AND type <> 'bytea'::regtype
