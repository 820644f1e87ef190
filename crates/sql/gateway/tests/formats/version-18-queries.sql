-- What is read of version-18.sql.
SELECT current_setting('server_version_num')::int / 10000, to_tsvector('english', 'added');
SELECT datlocprovider, datlocale FROM pg_database WHERE datname = 'newer';
SELECT conname, pg_get_constraintdef(oid) FROM pg_constraint WHERE connamespace = 'public'::regnamespace ORDER BY 1;
SELECT attname, attgenerated FROM pg_attribute WHERE attrelid = 'room'::regclass AND attgenerated <> '';
SELECT relacl FROM pg_class WHERE relname = 'room';
SELECT * FROM room ORDER BY id;
SELECT * FROM shown ORDER BY whole::text;
