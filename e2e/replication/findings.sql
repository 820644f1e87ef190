-- What a migration must report, for the part `report` of migrate.sh.

-- PostgreSQL compresses these keys to fit. Meridian leaves the start of each value uncompressed.
CREATE TABLE visit (id int PRIMARY KEY, url text);
INSERT INTO visit SELECT g, repeat('utm=campaign&', CASE g WHEN 7 THEN 400 ELSE 1 END) FROM generate_series(1, 9) g;
CREATE INDEX visit_url_idx ON visit (url, lower(url), upper(url), reverse(url));
GRANT SELECT ON visit TO office;
CREATE TABLE pair (id text PRIMARY KEY, a text, b text);
INSERT INTO pair VALUES ('', '', ''), (repeat('i', 4000), repeat('a', 4000), repeat('b', 4000));
CREATE INDEX pair_a_b_idx ON pair (a, b, upper(a));
-- These fit in both.
CREATE TABLE tagged (id int PRIMARY KEY, tags text[]);
INSERT INTO tagged VALUES (1, '{}'), (2, ARRAY[repeat('t', 5000)]);
CREATE INDEX ON tagged (tags);
CREATE TABLE curve (id int PRIMARY KEY, points float8[] UNIQUE);
INSERT INTO curve VALUES (1, '{}'), (2, array_fill(1, '{490}'));
INSERT INTO curve SELECT g, array_fill(g * pi(), '{100}') FROM generate_series(3, 42) g;
CREATE TABLE short (id int PRIMARY KEY, body text, tags text[]);
INSERT INTO short VALUES (1, repeat('s', 3900), '{}'), (2, repeat('s', 9000), array_fill('t'::text, '{3000}'));
CREATE INDEX ON short (body) WHERE id = 1;
CREATE INDEX ON short USING gin (tags);
CREATE INDEX ON short USING gin (to_tsvector('simple', body));

CREATE TABLE deep (id int PRIMARY KEY, j jsonb);
INSERT INTO deep VALUES (1, '1'), (2, (repeat('[', 1100) || repeat(']', 1100))::jsonb);
CREATE TABLE film (id int PRIMARY KEY, body text COMPRESSION lz4);
INSERT INTO film VALUES (1, ''), (2, repeat(repeat('f', 1 << 14), 1 << 14) || 'f');

CREATE TABLE post (id int PRIMARY KEY, body text, words tsvector, j jsonb);
INSERT INTO post VALUES (1, 'added', to_tsvector('english', 'added'));
CREATE TABLE modern (id text PRIMARY KEY DEFAULT unicode_version());
CREATE TABLE parted (id int PRIMARY KEY) PARTITION BY RANGE (id);
CREATE UNLOGGED TABLE part PARTITION OF parted DEFAULT;

CREATE FUNCTION in_trigger() RETURNS trigger LANGUAGE plpgsql AS $$
    BEGIN new.body := unicode_assigned(new.j ->> 'name'); RETURN new; END $$;
CREATE TRIGGER named BEFORE INSERT ON post FOR EACH ROW EXECUTE FUNCTION in_trigger();
CREATE PROCEDURE in_loop() LANGUAGE plpgsql AS $$
    DECLARE r record; BEGIN FOR r IN TABLE tagged LOOP RAISE NOTICE '%', unicode_assigned(r.tags::text); END LOOP; END $$;
CREATE FUNCTION in_sql() RETURNS int LANGUAGE sql AS 'SELECT hashbool(id > 0) FROM post';
CREATE PROCEDURE in_dynamic() LANGUAGE plpgsql AS $$ BEGIN EXECUTE 'SELECT unicode_version()'; END $$;
CREATE PROCEDURE in_temporary() LANGUAGE plpgsql AS $$
    BEGIN CREATE TEMP TABLE own (j jsonb); PERFORM unicode_assigned(j::text) FROM own; END $$;
CREATE PROCEDURE in_catalog() LANGUAGE plpgsql AS 'BEGIN PERFORM FROM pg_wait_events; END';
CREATE PROCEDURE in_syntax(t text) LANGUAGE plpgsql AS
    'BEGIN DELETE FROM post RETURNING WITH (OLD AS o) o.body INTO t; END';
CREATE PROCEDURE in_overload() LANGUAGE plpgsql AS 'DECLARE r record := max(ROW(1, 6)); BEGIN END';

CREATE FUNCTION harmless() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    r record;
BEGIN
    IF tg_table_name = 'visit' THEN PERFORM lower(new.url); ELSE PERFORM a FROM added; END IF;
    CREATE TEMP TABLE own (n numeric(3), t varchar(3));
    EXECUTE format('SELECT coalesce(max(n), 0) AS n FROM %I', 'own') INTO r;
    INSERT INTO own VALUES (abs(r.n));
    RETURN NULL;
END;
$$;
CREATE TRIGGER harmless AFTER INSERT ON visit FOR EACH ROW EXECUTE FUNCTION harmless();
CREATE TRIGGER harmless AFTER INSERT ON pair REFERENCING NEW TABLE added EXECUTE FUNCTION harmless();
