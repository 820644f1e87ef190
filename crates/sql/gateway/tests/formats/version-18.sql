-- What only PostgreSQL 16 to 18 can define.
CREATE EXTENSION btree_gist;
CREATE DOMAIN amount AS int CONSTRAINT amount_given NOT NULL;
CREATE TABLE guest (id int CONSTRAINT guest_given NOT NULL PRIMARY KEY, name text NOT NULL NO INHERIT);
CREATE TABLE room (
    id int, during daterange, beds int CHECK (beds > 0) NOT ENFORCED, guest int REFERENCES guest NOT ENFORCED,
    pillows int GENERATED ALWAYS AS (beds * 2) VIRTUAL, PRIMARY KEY (id, during WITHOUT OVERLAPS)
);
INSERT INTO room VALUES (1, '[2025-01-01,2026-01-01)', NULL, 7), (3, '[2025-01-01,2026-01-01)', -1, NULL);
ALTER TABLE room ADD CONSTRAINT beds_given NOT NULL beds NOT VALID;
GRANT MAINTAIN ON room TO PUBLIC;
CREATE VIEW shown AS SELECT JSON_OBJECT('id': id, 'beds': beds ABSENT ON NULL) AS whole, 1_000 AS n FROM room;
