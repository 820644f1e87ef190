-- For views, indexes and CHECK constraints: their names as in definitions.sql, and statements that
-- create a temporary twin in Meridian and return its definition.
WITH relations AS (
    SELECT oid, oid::regclass::text AS name, relname, relkind FROM pg_class
    WHERE oid >= 16384 AND relpersistence <> 't'
)
SELECT CASE relkind WHEN 'v' THEN 'query of view ' ELSE 'query of materialized view ' END || name,
    format($$CREATE TEMP VIEW twin AS %s SELECT pg_get_viewdef('pg_temp.twin'::regclass)$$, pg_get_viewdef(oid))
FROM relations WHERE relkind IN ('v', 'm')
UNION ALL
SELECT format('constraint %I of %s', conname, name),
    format($$CREATE TEMP TABLE twin (LIKE %s); ALTER TABLE pg_temp.twin ADD %s;
        SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = 'pg_temp.twin'::regclass$$,
        name, pg_get_constraintdef(c.oid))
FROM relations r JOIN pg_constraint c ON conrelid = r.oid WHERE contype = 'c'
UNION ALL
SELECT 'index ' || i.name,
    format($$CREATE TEMP TABLE twin (LIKE %s); CREATE INDEX twin_index ON pg_temp.twin %s;
        SELECT %L || pg_get_indexdef('pg_temp.twin_index'::regclass)$$,
        r.name, substr(pg_get_indexdef(i.oid), length(head)), head)
FROM pg_index JOIN relations r ON r.oid = indrelid JOIN relations i ON i.oid = indexrelid,
    format('CREATE %sINDEX %I ON %s%s ', CASE WHEN indisunique THEN 'UNIQUE ' END, i.relname,
        CASE r.relkind WHEN 'p' THEN 'ONLY ' END, r.name) head
WHERE starts_with(pg_get_indexdef(i.oid), head)
