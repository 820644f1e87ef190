-- The tables and sequences of the source, as `Relation` reads them.
SELECT n.nspname, c.relname, c.oid::regclass, c.relkind, c.relpersistence = 'u',
    greatest(c.reltuples::bigint, pg_stat_get_live_tuples(c.oid)),
    pg_has_role(c.relowner, 'USAGE'),
    has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT'),
    row_security_active(c.oid),
    -- PostgreSQL 18 refuses updates, too, if the identity has a generated column.
    (c.relreplident = 'f' OR i.indkey IS NOT NULL) AND NOT EXISTS (
        SELECT FROM pg_attribute a
        WHERE a.attrelid = c.oid AND NOT a.attisdropped AND a.attgenerated <> ''
            AND (a.attnum = ANY (i.indkey)
                OR c.relreplident = 'f' AND current_setting('server_version_num')::int >= 180000)),
    (SELECT string_agg('"' || replace(a.attname, '"', '""') || '"', ', ' ORDER BY a.attnum)
        FROM pg_attribute a
        WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped AND a.attgenerated = '')
FROM pg_class c
    JOIN pg_namespace n ON n.oid = c.relnamespace
    LEFT JOIN pg_index i ON i.indrelid = c.oid AND i.indisvalid AND i.indimmediate
        AND CASE c.relreplident WHEN 'd' THEN i.indisprimary WHEN 'i' THEN i.indisreplident END
WHERE c.relkind IN ('r', 'p', 'f', 'S') AND c.relpersistence <> 't'
    AND n.nspname NOT IN ('pg_catalog', 'information_schema')
ORDER BY 1, 2
