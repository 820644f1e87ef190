-- Adds to the library of ../sql-clients/objects/schema.sql what only the catalogs show differently.
RESET ROLE;
SET search_path = lib, public, ext;

CREATE SEQUENCE ticket AS int INCREMENT 2 MINVALUE 3 MAXVALUE 999 CACHE 5 CYCLE;
GRANT USAGE ON SEQUENCE ticket TO staff;
CREATE UNLOGGED TABLE scan (
    id serial PRIMARY KEY,
    seen bigint GENERATED ALWAYS AS IDENTITY,
    ticket int DEFAULT nextval('ticket'),
    gone int,
    letters char(3) COLLATE "C",
    label varchar(20) CHECK (label <> ''),
    size numeric(6, 2),
    ratio real,
    at timestamptz(3),
    hour time(0),
    span interval day to second(2),
    mask varbit(5),
    grid int[][],
    image bytea
) WITH (fillfactor = 70);
ALTER TABLE scan DROP gone, ALTER label SET STATISTICS 50, REPLICA IDENTITY FULL;
CREATE INDEX scan_order ON scan (at DESC NULLS LAST, label text_pattern_ops);
CREATE INDEX scan_hash ON scan USING hash (ticket);
CREATE UNIQUE INDEX scan_once ON scan (label, letters) NULLS NOT DISTINCT;
COMMENT ON TABLE scan IS 'Of pages';
COMMENT ON INDEX scan_order IS 'Newest first';
COMMENT ON SEQUENCE ticket IS 'Odd';
COMMENT ON SCHEMA lib IS 'The library';

CREATE TABLE visit (day date, door int, book int REFERENCES book, PRIMARY KEY (day, door))
    PARTITION BY RANGE (day);
CREATE TABLE visit_early PARTITION OF visit FOR VALUES FROM (MINVALUE) TO ('2030-01-01')
    PARTITION BY LIST (door);
CREATE TABLE visit_front PARTITION OF visit_early FOR VALUES IN (1, 2);
CREATE TABLE visit_other PARTITION OF visit DEFAULT;
CREATE TABLE stamp (
    day date,
    door int,
    FOREIGN KEY (day, door) REFERENCES visit_other MATCH FULL ON UPDATE CASCADE ON DELETE SET NULL
);

CREATE PUBLICATION lib_books FOR TABLE book WITH (publish = 'insert, update');
CREATE PUBLICATION lib_all FOR TABLES IN SCHEMA lib;
