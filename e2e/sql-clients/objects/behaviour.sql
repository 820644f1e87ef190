-- Uses each object of schema.sql, and changes nothing. Its output must be that of PostgreSQL.
\set ON_ERROR_ROLLBACK on
\set VERBOSITY sqlstate
\set ECHO queries
BEGIN;
SET search_path = lib, public, ext;
SHOW timezone;
SELECT rolname, rolinherit, rolcreaterole, rolcreatedb, rolcanlogin, rolbypassrls, rolconnlimit, rolvaliduntil,
    rolpassword, pg_has_role(oid, 'staff', 'MEMBER WITH ADMIN OPTION')
    FROM pg_authid WHERE rolname IN ('keeper', 'staff', 'ann', 'Bob B.', 'auditor') ORDER BY 1;
SELECT * FROM book ORDER BY id;
SELECT * FROM reader ORDER BY name;
SELECT * FROM journal;

-- Types.
SELECT enum_range(NULL::state), weights(1, 2) * weights(1.5, 3), '{[1,2),[2,3)}'::weight_sets;
SELECT 'a1'::code;
SELECT NULL::code;
SELECT 100::fee;
SELECT (-1)::fee;
SELECT '{a,b,c,d}'::words;
SELECT ROW('hall', 1, -1)::place;
UPDATE book SET stands.shelf = 9;
SELECT spare::place, plan.*, accepts @> 'used'::state FROM spare, plan;
INSERT INTO plan VALUES ('(1,1),(3,3)');
SELECT name, secret = crypt('open', secret) FROM reader WHERE mail = 'ANN@EXAMPLE.ORG';
SELECT unaccent(title) FROM book, reader WHERE facts @? wish_path OR lexemes @@ wish OR id = 2 ORDER BY 1;

-- Indexes and constraints.
SET enable_seqscan = off;
SELECT id FROM book WHERE lexemes @@ to_tsquery('english', 'river');
SELECT id FROM book WHERE to_tsvector('german', title) @@ 'haus';
SELECT id FROM book WHERE facts @> '{"pages": 90}';
SELECT id FROM book WHERE topics && '{water}' AND rank > 0;
SELECT id FROM book WHERE notes ? 'by';
SELECT id FROM book WHERE title LIKE '%urop%';
SELECT id FROM book WHERE weight @> 0.6::float8;
RESET enable_seqscan;
INSERT INTO book (id, mark, title) VALUES (3, 'C3', 'RIVERS OF EUROPE');
INSERT INTO book (id, mark, title) VALUES (3, 'A1', 'Twice');
INSERT INTO loan VALUES (3, 1, 'ann', '[2030-01-20,2030-03-01)');
INSERT INTO loan VALUES (-3, 1, 'ann', '[2030-01-20,2030-03-01)') RETURNING *;
UPDATE book SET rank = 2;
SET CONSTRAINTS one_rank IMMEDIATE;
UPDATE book SET rank = id;

-- Routines and views.
SELECT * FROM price_of('A1', factor => 2);
SELECT * FROM titles(2, 1);
SELECT title, first_of(topics) FROM shelved(('hall', 0, 0)::place);
CALL note('dusted');
SELECT * FROM found ORDER BY id;
SELECT * FROM stars ORDER BY id;
UPDATE book SET condition = 'new'::varchar WHERE id = 1 RETURNING condition::int;
SELECT * FROM summary;
SELECT * FROM unfilled;
INSERT INTO cheap (id, mark, title) VALUES (4, 'D4', 'A longer book about lakes') RETURNING *;
UPDATE cheap SET price = 11;
REFRESH MATERIALIZED VIEW CONCURRENTLY summary;
SELECT * FROM summary;

-- Triggers.
UPDATE book SET price = 8.5 WHERE id < 3;
DELETE FROM lent WHERE id = 1;
DELETE FROM loan WHERE id = -3;
SELECT entry FROM journal ORDER BY 1;
SET CONSTRAINTS ALL IMMEDIATE;
SELECT entry FROM journal WHERE entry LIKE 'settled%';

-- Privileges and policies.
SET ROLE keeper;
CREATE TABLE later (n int);
CREATE FUNCTION later() RETURNS int RETURN 1;
SET ROLE ann;
SELECT * FROM later;
SELECT later();
SELECT * FROM price_of('B22');
SELECT name, mail, hours FROM reader ORDER BY 1;
SELECT secret FROM reader;
UPDATE reader SET about = 'Likes running' WHERE name = 'ann';
SELECT * FROM own_loans;
INSERT INTO loan (id, book, during) VALUES (5, 4, '[2031-01-01,)');
INSERT INTO loan (id, book, during) VALUES (5, 4, '[2031-01-01,2031-01-02)') RETURNING *;
UPDATE loan SET paid = 6;
SET ROLE "Bob B.";
SELECT id FROM loan;
SELECT hours FROM reader ORDER BY 1;
SELECT mail FROM reader;
SELECT * FROM price_of('B22');
SELECT has_type_privilege('weights', 'USAGE'), has_database_privilege('library', 'TEMPORARY');
SET ROLE auditor;
SELECT count(*) FROM loan;
SELECT about_lexemes FROM reader WHERE name = 'ann';
ROLLBACK;
