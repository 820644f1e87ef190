-- The source of the part `types`, before the migration.
CREATE EXTENSION citext;
CREATE EXTENSION hstore;
CREATE SCHEMA "Odd 'one'";
CREATE TYPE mood AS ENUM ('sad', 'it''s fine');
CREATE TYPE address AS (street text, zip int);
CREATE DOMAIN positive AS int CHECK (VALUE > 0);

CREATE TABLE sample (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    small smallint, exact numeric, price numeric(8, 2), single real, double float8, cash money,
    yes boolean, padded char(5), short varchar(20), words text, bytes bytea, bits varbit,
    day date, clock time, zoned timetz, local timestamp, instant timestamptz, span interval,
    token uuid, host inet, network cidr, card macaddr, document json, parsed jsonb,
    matrix int[][], tags text[], period tstzrange, place point, lexemes tsvector,
    mood mood, moods mood[], home address, amount positive, alias citext, pairs hstore,
    twice int GENERATED ALWAYS AS (small * 2) STORED
);

CREATE PROCEDURE add_samples() LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO sample VALUES (DEFAULT, -32768 / 2, 1234567890123456789012345.678900, 9.5, 1 / 3.0, 0.1::float8 + 0.2,
        12.34, true, 'ab', 'é 漢字', E'tab\t line\n \\ "quote" \\N', '\x00ff5c', B'101',
        '0044-03-15 BC', '23:59:59.999999', '08:00+05:30', '2030-01-01 12:00:00.5', '2030-06-01 00:00+02',
        '1 year -2 days 03:04:05.6', gen_random_uuid(), '10.0.0.1/8', '2001:db8::/32', '08:00:2b:01:02:03',
        '{"b" : 1,  "a": [1]}', '{"n": 1.50, "s": "\u00e9"}', '{{1,2},{3,NULL}}', '{"a b",NULL,""}',
        '[2030-01-01,)', '(1.5,-2)', 'cat:1A dog:2', 'it''s fine', '{sad}', ROW('Main, "St"', NULL), 7,
        'Ann', 'a=>1, b=>NULL');
    INSERT INTO sample (exact, single, double, words, bytes, day, instant, tags, period)
        VALUES ('NaN', '-Infinity', '-0', '', '', 'infinity', '-infinity', '{}', 'empty');
    INSERT INTO sample DEFAULT VALUES;
END;
$$;
CALL add_samples();

-- Stored out of line, so that an update of another column does not send it.
CREATE TABLE article (id serial PRIMARY KEY, reads int NOT NULL DEFAULT 0, body text);
ALTER TABLE article ALTER body SET STORAGE EXTERNAL;
INSERT INTO article (body) SELECT string_agg(md5(g::text), '') FROM generate_series(1, 4000) g;

CREATE TABLE seat (id int PRIMARY KEY, guest text NOT NULL UNIQUE);
INSERT INTO seat VALUES (1, 'ann'), (2, 'bob');

-- The actions of foreign keys and triggers must not run a second time.
CREATE TABLE ticket (id int PRIMARY KEY, seat int REFERENCES seat ON UPDATE CASCADE ON DELETE CASCADE);
CREATE TABLE "Odd 'one'"."Log; ""book""" ("What" text, body text);
ALTER TABLE "Odd 'one'"."Log; ""book""" REPLICA IDENTITY FULL;
CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO "Odd 'one'"."Log; ""book""" VALUES (TG_OP);
    RETURN NULL;
END;
$$;
CREATE TRIGGER note AFTER INSERT OR UPDATE OR DELETE ON ticket FOR EACH ROW EXECUTE FUNCTION note();
INSERT INTO ticket VALUES (1, 1), (2, 2);

CREATE TABLE coded (code text NOT NULL, n int);
CREATE UNIQUE INDEX coded_code ON coded (code);
ALTER TABLE coded REPLICA IDENTITY USING INDEX coded_code;
INSERT INTO coded VALUES ('a', 1), ('b', 2);

CREATE TABLE scratch (id int PRIMARY KEY);
INSERT INTO scratch SELECT generate_series(1, 100);

CREATE SEQUENCE countdown INCREMENT -1;
CREATE SEQUENCE unused;
CREATE FUNCTION seats() RETURNS bigint LANGUAGE sql BEGIN ATOMIC SELECT 1; SELECT count(*) FROM seat; END;
CREATE MATERIALIZED VIEW guests AS SELECT guest FROM seat;
CREATE MATERIALIZED VIEW crowd AS SELECT count(*) AS n FROM guests;
