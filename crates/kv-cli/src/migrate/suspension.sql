-- Meridian's CHECK constraints, those of NOT NULL that are NOT VALID, and its triggers that a
-- subscription fires: the name and the definition as in definitions.sql, and the statements that
-- suspend, restore and validate each.
SELECT format('constraint %I of %s', conname, name), definition,
    format('ALTER %s %s DROP CONSTRAINT %I', kind, name, conname),
    format('ALTER %1$s %2$s ADD CONSTRAINT %3$I %4$s%5$s; COMMENT ON CONSTRAINT %3$I ON %6$s %2$s IS %7$L',
        kind, name, conname, definition, CASE WHEN convalidated THEN ' NOT VALID' END,
        nullif(kind, 'TABLE'), obj_description(oid, 'pg_constraint')),
    CASE WHEN convalidated THEN format('ALTER %s %s VALIDATE CONSTRAINT %I', kind, name, conname) END
FROM (
    SELECT c.oid, conname, convalidated, pg_get_constraintdef(c.oid) AS definition,
        CASE conrelid WHEN 0 THEN 'DOMAIN' ELSE 'TABLE' END AS kind,
        CASE conrelid WHEN 0 THEN format_type(contypid, NULL) ELSE conrelid::regclass::text END AS name
    FROM pg_constraint c JOIN pg_namespace n ON n.oid = connamespace
    -- A partition loses and regains a constraint with its parent.
    WHERE (contype = 'c' OR contype = 'n' AND NOT convalidated) AND coninhcount = 0
        AND nspname !~ '^(pg_|information_schema$)'
) checks
UNION ALL
SELECT format('state of trigger %I of %s', tgname, tgrelid::regclass), state,
    format('ALTER TABLE ONLY %s DISABLE TRIGGER %I', tgrelid::regclass, tgname),
    format('ALTER TABLE ONLY %s %s TRIGGER %I', tgrelid::regclass, state, tgname), NULL
FROM pg_trigger JOIN pg_class c ON c.oid = tgrelid AND relpersistence <> 't'
    JOIN (VALUES ('A', 'ENABLE ALWAYS'), ('R', 'ENABLE REPLICA')) states (letter, state) ON letter = tgenabled::text
