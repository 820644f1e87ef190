-- The name and the definition of each object, in a form that is the same in Meridian and in all
-- versions of PostgreSQL as far as possible. Comments and physical options are left out.
WITH schemas AS (
    SELECT oid, nspname, nspowner, nspacl FROM pg_namespace
    WHERE nspname !~ '^(pg_|information_schema$|meridian_migrate_[0-9a-f]{8}$)'
        AND (oid >= 16384 OR nspname = 'public')
), derived AS (
    SELECT objid FROM pg_depend
    WHERE deptype = 'e' OR deptype = 'i' AND classid IN ('pg_proc'::regclass, 'pg_cast'::regclass)
), relations AS (
    SELECT c.oid, c.oid::regclass::text AS name, relkind, relowner, relacl, reloptions,
        relrowsecurity, relforcerowsecurity, relispartition, pg_get_expr(relpartbound, c.oid) AS bound,
        CASE relkind WHEN 'v' THEN 'view ' WHEN 'm' THEN 'materialized view ' WHEN 'S' THEN 'sequence '
            WHEN 'c' THEN 'type ' ELSE 'table ' END || c.oid::regclass::text AS title
    FROM pg_class c JOIN schemas s ON s.oid = relnamespace
    WHERE relkind IN ('r', 'p', 'f', 'v', 'm', 'S', 'c') AND c.oid >= 16384
        AND c.oid NOT IN (SELECT objid FROM derived)
), columns AS (
    SELECT format('column %I of %s', attname, r.name) AS title, relowner, attrelid, attnum, attname,
        atttypid, atttypmod, attcollation, attidentity, attgenerated, attacl,
        attnotnull AND (attrelid, attnum) NOT IN (
            SELECT conrelid, conkey[1] FROM pg_constraint WHERE contype = 'n' AND NOT convalidated) AS attnotnull
    FROM relations r JOIN pg_attribute ON attrelid = r.oid
    WHERE attnum > 0 AND NOT attisdropped AND relkind <> 'S'
), routines AS (
    SELECT p.oid, 'routine ' || p.oid::regprocedure::text AS title, prokind, proowner, proacl
    FROM pg_proc p JOIN schemas s ON s.oid = pronamespace
    WHERE p.oid >= 16384 AND p.oid NOT IN (SELECT objid FROM derived)
), types AS (
    SELECT t.oid, format_type(t.oid, NULL) AS name, typtype, typbasetype, typtypmod, typnotnull,
        typcollation, typdefaultbin, typowner, typacl
    FROM pg_type t JOIN schemas s ON s.oid = typnamespace
    WHERE (typtype IN ('d', 'e', 'r') OR typrelid IN (SELECT oid FROM relations WHERE relkind = 'c'))
        AND t.oid NOT IN (SELECT objid FROM derived)
), own_database AS (
    SELECT oid, datdba, datacl, datconnlimit FROM pg_database WHERE datname = current_database()
), owned (title, owner, acl) AS (
    SELECT 'the database', datdba, coalesce(datacl, acldefault('d', datdba)) FROM own_database
    UNION ALL SELECT format('schema %I', nspname), nspowner, coalesce(nspacl, acldefault('n', nspowner)) FROM schemas
    UNION ALL SELECT title, relowner,
        coalesce(relacl, acldefault(CASE relkind WHEN 'S' THEN 's' ELSE 'r' END::"char", relowner))
        FROM relations WHERE relkind <> 'c'
    UNION ALL SELECT title, proowner, coalesce(proacl, acldefault('f', proowner)) FROM routines
    UNION ALL SELECT 'type ' || name, typowner, coalesce(typacl, acldefault('T', typowner)) FROM types
    UNION ALL SELECT title, NULL, attacl FROM columns WHERE attacl IS NOT NULL
    UNION ALL SELECT concat('new ', CASE defaclobjtype WHEN 'r' THEN 'tables' WHEN 'S' THEN 'sequences'
            WHEN 'f' THEN 'routines' WHEN 'T' THEN 'types' WHEN 'n' THEN 'schemas' ELSE 'objects' END,
            ' of ', pg_get_userbyid(defaclrole), ' in ' || nspname), NULL, defaclacl
        FROM pg_default_acl LEFT JOIN schemas s ON s.oid = defaclnamespace
)
SELECT 'owner of ' || title, pg_get_userbyid(owner)::text FROM owned WHERE owner IS NOT NULL
UNION ALL
SELECT format('privileges of %s on %s',
        CASE grantee WHEN 0 THEN 'PUBLIC' ELSE quote_ident(pg_get_userbyid(grantee)) END, title),
    string_agg(privilege_type || CASE WHEN is_grantable THEN ' WITH GRANT OPTION' ELSE '' END, ', '
        ORDER BY privilege_type COLLATE "C", is_grantable)
FROM owned, aclexplode(CASE WHEN cardinality(acl) > 0 THEN acl END)
-- The parameter says whether both databases have MAINTAIN.
WHERE privilege_type <> 'MAINTAIN' OR $1::bool AND grantee <> grantor GROUP BY title, grantee
UNION ALL
SELECT 'connection limit of the database', datconnlimit::text FROM own_database
UNION ALL
SELECT format('setting %s of %s', lower(split_part(setting, '=', 1)),
        CASE setrole WHEN 0 THEN 'the database' ELSE format('%I in the database', pg_get_userbyid(setrole)) END),
    substr(setting, strpos(setting, '=') + 1)
FROM pg_db_role_setting JOIN own_database d ON d.oid = setdatabase, unnest(setconfig) setting
WHERE setting NOT LIKE 'meridian.%'
UNION ALL
SELECT format('schema %I', nspname), 'one' FROM schemas
UNION ALL
SELECT format('extension %I', extname), 'one' FROM pg_extension
UNION ALL
SELECT r.title, format('(%s)', string_agg(quote_ident(attname), ', ' ORDER BY attnum))
FROM relations r LEFT JOIN columns ON attrelid = r.oid WHERE relkind <> 'S' GROUP BY r.title
UNION ALL
SELECT title, concat_ws(' ', format_type(atttypid, atttypmod),
    'COLLATE ' || quote_ident(nullif(collname, 'default')), CASE WHEN attnotnull THEN 'NOT NULL' END,
    CASE attidentity WHEN 'a' THEN 'GENERATED ALWAYS AS IDENTITY' WHEN 'd' THEN 'GENERATED BY DEFAULT AS IDENTITY' END,
    CASE attgenerated WHEN '' THEN 'DEFAULT ' ELSE 'GENERATED ALWAYS AS ' END || pg_get_expr(adbin, adrelid))
FROM columns LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
    LEFT JOIN pg_collation c ON c.oid = attcollation
UNION ALL
SELECT 'partition key of ' || name, pg_get_partkeydef(oid) FROM relations WHERE relkind = 'p'
UNION ALL
SELECT 'partition ' || name, format('OF %s %s', inhparent::regclass, bound)
FROM relations JOIN pg_inherits ON inhrelid = oid WHERE relispartition
UNION ALL
SELECT 'query of ' || title, pg_get_viewdef(oid) FROM relations WHERE relkind IN ('v', 'm')
UNION ALL
SELECT format('option %s of %s', split_part(given, '=', 1), title), split_part(given, '=', 2)
FROM relations, unnest(reloptions) given WHERE relkind = 'v'
UNION ALL
SELECT title, format('AS %s START %s INCREMENT %s MINVALUE %s MAXVALUE %s%s', format_type(seqtypid, NULL),
    seqstart, seqincrement, seqmin, seqmax, CASE WHEN seqcycle THEN ' CYCLE' END)
FROM relations JOIN pg_sequence ON seqrelid = oid
UNION ALL
SELECT 'OWNED BY of ' || r.title, c.title
FROM relations r JOIN pg_depend ON objid = r.oid JOIN columns c ON attrelid = refobjid AND attnum = refobjsubid
WHERE relkind = 'S' AND deptype IN ('a', 'i') AND classid = 'pg_class'::regclass AND refclassid = classid
UNION ALL
SELECT 'index ' || indexrelid::regclass::text, pg_get_indexdef(indexrelid)
FROM relations JOIN pg_index ON indrelid = oid
WHERE indisvalid AND indexrelid NOT IN (SELECT conindid FROM pg_constraint WHERE contype IN ('p', 'u', 'x'))
UNION ALL
SELECT format('constraint %I of %s', conname, coalesce(r.name, t.name)), pg_get_constraintdef(c.oid)
FROM pg_constraint c LEFT JOIN relations r ON r.oid = conrelid LEFT JOIN types t ON t.oid = contypid
WHERE contype <> 't' AND NOT (contype = 'n' AND convalidated) AND coalesce(r.name, t.name) IS NOT NULL
    -- These follow from those of partitioned tables, and servers name them differently.
    AND NOT (contype = 'f' AND conparentid <> 0 OR contype = 'c' AND coninhcount > 0 AND relispartition)
UNION ALL
SELECT format('%s %I of %s', kind, tgname, name), definition
FROM relations r JOIN pg_trigger t ON tgrelid = r.oid, LATERAL (VALUES
    ('trigger', pg_get_triggerdef(t.oid)),
    ('state of trigger', CASE tgenabled WHEN 'O' THEN 'ENABLE' WHEN 'A' THEN 'ENABLE ALWAYS'
        WHEN 'R' THEN 'ENABLE REPLICA' ELSE 'DISABLE' END)) part (kind, definition)
WHERE NOT tgisinternal
UNION ALL
-- The names of a constraint's triggers differ between servers, and pg_dump omits their states.
SELECT format('triggers on %s for constraint %I of %s', name, conname, conrelid::regclass),
    string_agg(DISTINCT CASE tgenabled WHEN 'A' THEN 'ENABLE ALWAYS' WHEN 'R' THEN 'ENABLE REPLICA'
        ELSE 'DISABLE' END, ', ')
FROM relations r JOIN pg_trigger ON tgrelid = r.oid JOIN pg_constraint c ON c.oid = tgconstraint
WHERE tgisinternal AND tgenabled <> 'O' GROUP BY name, conname, conrelid
UNION ALL
SELECT 'row-level security of ' || name,
    concat_ws(', ', CASE WHEN relrowsecurity THEN 'ENABLE' END, CASE WHEN relforcerowsecurity THEN 'FORCE' END)
FROM relations WHERE relrowsecurity OR relforcerowsecurity
UNION ALL
SELECT format('policy %I of %I.%I', policyname, schemaname, tablename),
    concat('AS ', permissive, ' FOR ', cmd, ' TO ', array_to_string(roles, ', '), ' USING ' || qual,
        ' WITH CHECK ' || with_check)
FROM pg_policies
UNION ALL
SELECT title, CASE prokind WHEN 'a' THEN format('AGGREGATE (%s, %s, %s, %L)', aggtransfn,
    format_type(aggtranstype, NULL), aggfinalfn, agginitval) ELSE pg_get_functiondef(oid) END
FROM routines LEFT JOIN pg_aggregate ON aggfnoid::oid = oid
UNION ALL
SELECT 'type ' || name, CASE typtype
    WHEN 'd' THEN concat('DOMAIN AS ', format_type(typbasetype, typtypmod),
        (SELECT ' COLLATE ' || quote_ident(nullif(collname, 'default')) FROM pg_collation c WHERE c.oid = typcollation),
        CASE WHEN typnotnull THEN ' NOT NULL' END, ' DEFAULT ' || pg_get_expr(typdefaultbin, 0))
    WHEN 'e' THEN (SELECT format('ENUM (%s)', string_agg(quote_literal(enumlabel), ', ' ORDER BY enumsortorder))
        FROM pg_enum WHERE enumtypid = t.oid)
    ELSE (SELECT 'RANGE OF ' || format_type(rngsubtype, NULL) FROM pg_range WHERE rngtypid = t.oid) END
FROM types t WHERE typtype <> 'c'
UNION ALL
SELECT format('operator %I.%s(%s, %s)', nspname, oprname, format_type(oprleft, NULL), format_type(oprright, NULL)),
    oprcode::text
FROM pg_operator o JOIN schemas s ON s.oid = oprnamespace
WHERE o.oid >= 16384 AND o.oid NOT IN (SELECT objid FROM derived)
UNION ALL
SELECT format('cast of %s to %s', format_type(castsource, NULL), format_type(casttarget, NULL)),
    concat(castfunc::regprocedure, CASE castcontext WHEN 'i' THEN ' AS IMPLICIT' WHEN 'a' THEN ' AS ASSIGNMENT' END)
FROM pg_cast WHERE oid >= 16384 AND oid NOT IN (SELECT objid FROM derived)
-- Meridian has none of the following.
UNION ALL
SELECT format('rule %I of %s', rulename, name), 'one'
FROM relations r JOIN pg_rewrite ON ev_class = r.oid WHERE rulename <> '_RETURN'
UNION ALL
SELECT format('parent %s of %s', inhparent::regclass, name), 'one'
FROM relations JOIN pg_inherits ON inhrelid = oid WHERE NOT relispartition
UNION ALL
SELECT format('event trigger %I', evtname), 'one' FROM pg_event_trigger
UNION ALL
SELECT format('collation %I.%I', nspname, collname), 'one' FROM pg_collation JOIN schemas s ON s.oid = collnamespace
UNION ALL
SELECT format('text search configuration %I.%I', nspname, cfgname), 'one'
FROM pg_ts_config JOIN schemas s ON s.oid = cfgnamespace
UNION ALL
SELECT 'large objects', count(*)::text FROM pg_largeobject_metadata
