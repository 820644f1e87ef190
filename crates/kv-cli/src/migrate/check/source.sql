-- What in the source's settings and roles concerns a migration, as rows of `Finding`. The
-- subscription needs one slot and WAL sender, and another of each while it copies.
SELECT level, what, advice
FROM (SELECT * FROM pg_database WHERE datname = current_database()) d, LATERAL (VALUES
    (pg_is_in_recovery(), 'problem', 'the source is a standby', 'name its primary'),
    (current_setting('wal_level') <> 'logical', 'problem',
        'the source has wal_level = ' || current_setting('wal_level'),
        'run ALTER SYSTEM SET wal_level = logical, and restart it'),
    (current_setting('max_replication_slots')::int < 2 + (SELECT count(*) FROM pg_replication_slots),
        'problem', 'the source lacks two free replication slots',
        'drop unused ones, or raise max_replication_slots and restart it'),
    (current_setting('max_wal_senders')::int < 2 + (SELECT count(*) FROM pg_stat_replication),
        'problem', 'the source lacks two free WAL senders', 'raise max_wal_senders and restart it'),
    (NOT EXISTS (
        SELECT FROM pg_roles
        WHERE rolname = current_user AND (rolsuper OR rolreplication)
            OR rolname = 'rds_replication' AND pg_has_role(oid, 'USAGE')),
        'problem', format('the user %I may not replicate', current_user),
        format('run in the source: ALTER ROLE %I REPLICATION', current_user)),
    (NOT has_database_privilege(d.oid, 'CREATE'), 'problem',
        format('the user %I may not create a publication', current_user),
        format('run in the source: GRANT CREATE ON DATABASE %I TO %I', datname, current_user)),
    (EXISTS (SELECT FROM pg_largeobject_metadata), 'unsupported', 'large objects are not copied',
        'store them in columns of type bytea'),
    (CASE coalesce(to_jsonb(d) ->> 'datlocprovider', 'c') WHEN 'c' THEN datcollate !~* '^(C|POSIX|C.UTF-?8)$'
        WHEN 'i' THEN true END, 'note',
        format('the source sorts and compares text by the collation %s, but Meridian by bytes: B comes before a',
            coalesce(to_jsonb(d) ->> 'datlocale', to_jsonb(d) ->> 'daticulocale', datcollate)),
        'add COLLATE to the columns or queries where the order matters'),
    (CASE WHEN getdatabaseencoding() = 'UTF8' THEN upper('i' || chr(233)) <> 'I' || chr(201) END, 'note',
        'the source has other rules for upper and lower case than Meridian, which has those of Unicode',
        'lower, upper, ILIKE and regular expressions can give other results beyond ASCII'),
    (getdatabaseencoding() <> 'UTF8', 'note',
        format('the source has the encoding %s, but Meridian UTF8', getdatabaseencoding()),
        'let clients that expect it set client_encoding'),
    (EXISTS (
        SELECT FROM pg_settings
        WHERE name IN ('lc_monetary', 'lc_numeric', 'lc_time') AND reset_val !~ '^(C|POSIX|en_US)([.]|$)'), 'note',
        'the source formats money, numbers or dates by a locale, but Meridian as in the locale C',
        'check the uses of money, to_char and to_number'),
    (EXISTS (SELECT FROM pg_publication) OR EXISTS (SELECT subdbid FROM pg_subscription WHERE subdbid = d.oid),
        'note', 'publications and subscriptions are not copied', 'create them in Meridian after the cutover'),
    (current_setting('default_transaction_isolation') = 'read committed', 'note',
        'transactions in Meridian can fail with 40001 where they wait in the source',
        'if your programs do not retry, set meridian.read_committed = on for the database')
) AS finding (applies, level, what, advice)
WHERE applies
