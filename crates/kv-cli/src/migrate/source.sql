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
    (datcollate NOT IN ('C', 'POSIX', 'C.UTF-8', 'C.utf8') OR to_jsonb(d) ->> 'datlocprovider' = 'i', 'note',
        'the source sorts text by a locale, but Meridian by bytes', 'add COLLATE where the order matters'),
    (EXISTS (SELECT FROM pg_db_role_setting WHERE setdatabase = d.oid), 'note',
        'the settings of ALTER DATABASE and ALTER ROLE are not copied', 'set those that you need in Meridian'),
    (current_setting('default_transaction_isolation') = 'read committed', 'note',
        'transactions in Meridian can fail with 40001 where they wait in the source',
        'if your programs do not retry, set meridian.read_committed = on for the database')
) AS finding (applies, level, what, advice)
WHERE applies
