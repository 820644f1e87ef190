-- The attributes, memberships and settings of the roles whose names replace $1, in the form of
-- definitions.sql.
WITH roles AS (
    SELECT oid, rolname, rolsuper, rolinherit, rolcanlogin, rolbypassrls FROM pg_roles
    WHERE rolname::text = ANY ($1::text[])
)
SELECT format('role %I', rolname), CASE WHEN rolsuper THEN 'SUPERUSER' ELSE concat_ws(' ',
    CASE WHEN rolcanlogin THEN 'LOGIN' ELSE 'NOLOGIN' END, CASE WHEN NOT rolinherit THEN 'NOINHERIT' END,
    CASE WHEN rolbypassrls THEN 'BYPASSRLS' END) END
FROM roles
UNION ALL
SELECT format('membership of %I in %I', rolname, pg_get_userbyid(roleid)),
    format('GRANT %I TO %I%s', pg_get_userbyid(roleid), rolname, ' WITH ' || nullif(concat_ws(', ',
        CASE WHEN bool_or(admin_option) THEN 'ADMIN OPTION' END,
        'INHERIT ' || nullif(bool_or((to_jsonb(m) ->> 'inherit_option')::bool), rolinherit),
        'SET ' || nullif(bool_or((to_jsonb(m) ->> 'set_option')::bool), true)), ''))
FROM roles r JOIN pg_auth_members m ON member = r.oid
WHERE NOT rolsuper AND (roleid IN (SELECT oid FROM roles) OR pg_get_userbyid(roleid) ~ '^pg_(read|write)_all_data$')
GROUP BY rolname, rolinherit, roleid
-- Since PostgreSQL 16, the creator of a role is its member, but without its privileges.
HAVING bool_or(NOT to_jsonb(m) @> '{"inherit_option": false, "set_option": false}')
UNION ALL
SELECT format('default %s of the role %I', lower(split_part(setting, '=', 1)), rolname),
    substr(setting, strpos(setting, '=') + 1)
FROM roles r JOIN pg_db_role_setting ON setrole = r.oid AND setdatabase = 0, unnest(setconfig) setting
WHERE setting NOT LIKE 'meridian.%'
