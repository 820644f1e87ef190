-- The unique keys and the NOT NULL columns of PostgreSQL's catalogs. Meridian has no pg_statistic.
SELECT concat_ws(' ', relname, kind, string_agg(attname, ',' ORDER BY attnum))
FROM (
    SELECT indrelid, 'unique', indexrelid FROM pg_index WHERE indisunique
    UNION ALL SELECT oid, 'required', oid FROM pg_class
) AS rule (catalog, kind, holder)
JOIN pg_class ON pg_class.oid = catalog AND relkind = 'r' AND relnamespace = 'pg_catalog'::regnamespace
JOIN pg_attribute ON attrelid = holder AND attnum > 0 AND (attnotnull OR kind = 'unique')
WHERE relname <> 'pg_statistic'
GROUP BY relname, kind, holder ORDER BY 1;
