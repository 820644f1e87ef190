-- The tables and sequences of the source, as `Relation` reads them.
SELECT n.nspname, c.relname, c.oid::regclass, c.relkind, c.relpersistence = 'u',
    greatest(c.reltuples::bigint, pg_stat_get_live_tuples(c.oid)),
    pg_has_role(c.relowner, 'USAGE'),
    has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT'),
    row_security_active(c.oid),
    -- A subscription cannot find rows by a generated key, and a virtual column cannot be published.
    (c.relreplident = 'f' AND columns.has_virtual IS NOT TRUE OR i.indkey IS NOT NULL) AND NOT EXISTS (
        SELECT FROM pg_attribute a
        WHERE a.attrelid = c.oid AND NOT a.attisdropped AND a.attgenerated <> '' AND a.attnum = ANY (i.indkey)),
    columns.list, columns.count, columns.key, c.relreplident = 'f' AND columns.has_generated
FROM pg_class c
    JOIN pg_namespace n ON n.oid = c.relnamespace
    LEFT JOIN pg_index i ON i.indrelid = c.oid AND i.indisvalid AND i.indimmediate
        AND CASE c.relreplident WHEN 'd' THEN i.indisprimary WHEN 'i' THEN i.indisreplident END
    LEFT JOIN pg_index p ON p.indrelid = c.oid AND p.indisprimary
    CROSS JOIN LATERAL (
        SELECT string_agg(name, ', ' ORDER BY attnum) FILTER (WHERE attgenerated = ''),
            count(*) FILTER (WHERE attgenerated = ''),
            string_agg(name, ', ' ORDER BY attnum) FILTER (WHERE attnum = ANY (coalesce(p.indkey, i.indkey))),
            bool_or(attgenerated = 's'), bool_or(attgenerated = 'v')
        FROM pg_attribute, concat('"', replace(attname, '"', '""'), '"') name
        WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped
    ) columns (list, count, key, has_generated, has_virtual)
WHERE c.relkind IN ('r', 'p', 'f', 'S') AND c.relpersistence <> 't'
    AND n.nspname NOT IN ('pg_catalog', 'information_schema')
ORDER BY 1, 2
