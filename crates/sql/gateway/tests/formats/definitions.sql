-- Definitions whose text is easy to store or to read wrongly.
CREATE SCHEMA shop;
CREATE TYPE shop.size AS ENUM ('small', 'it''s big');
CREATE SEQUENCE shop.tickets START 70;
CREATE TABLE item (
    id int PRIMARY KEY, n int CHECK (n BETWEEN SYMMETRIC 100 AND -100), name varchar(20) DEFAULT 'it''s' || E'\\',
    size shop.size DEFAULT 'it''s big', day date DEFAULT '03/04/2025', at timestamptz DEFAULT '2025-01-01 12:00+02',
    doc jsonb DEFAULT '{"tags": ["a", "b"]}', "Order" int[] DEFAULT ARRAY[1, 2], ticket bigint DEFAULT nextval('shop.tickets'),
    wait interval DEFAULT interval '3' day, square float8 GENERATED ALWAYS AS (-n ^ 2) STORED,
    CONSTRAINT plain CHECK (name NOT LIKE '%#%%' ESCAPE '#' AND name NOT SIMILAR TO '[0-9]+')
);
INSERT INTO item (id, n, name, size, day) VALUES (1, 3, 'Axe', 'small', '2025-01-02'), (2, 3, 'bell ', DEFAULT, '2025-02-01'), (3, -4, NULL, NULL, NULL);
CREATE UNIQUE INDEX item_name ON item (lower(trim(name)), (doc -> 'tags' ->> 0)) WHERE n ISNULL OR n <> 0;
CREATE TABLE stock (id int, count int);
INSERT INTO stock VALUES (1, 10), (4, 40);

CREATE VIEW v_symmetric AS SELECT id FROM item WHERE n NOT BETWEEN SYMMETRIC 2 + 2 AND 1;
CREATE VIEW v_rows_from AS SELECT * FROM item, ROWS FROM (generate_series(1, n), unnest("Order")) WITH ORDINALITY AS r(a, b) WHERE id = 1;
CREATE VIEW v_exclude AS SELECT id, sum(n) OVER (w ORDER BY n ROWS UNBOUNDED PRECEDING EXCLUDE GROUP) AS a, count(*) OVER x AS b
    FROM item WINDOW w AS (), x AS (ORDER BY n RANGE CURRENT ROW EXCLUDE TIES);
CREATE VIEW v_sets AS SELECT n, count(*) FROM item GROUP BY DISTINCT ROLLUP (n), CUBE (n);
CREATE VIEW v_values AS SELECT id FROM item WHERE n = ANY (VALUES (3), (5));
CREATE VIEW v_fetch AS SELECT id, n FROM item ORDER BY n FETCH FIRST (1 + 1) ROWS WITH TIES;
CREATE VIEW v_natural AS SELECT id, n, count FROM item NATURAL FULL JOIN stock;
CREATE VIEW v_named (x, y) AS VALUES (1, 'it''s big'::shop.size);
CREATE VIEW v_row AS SELECT row_to_json(s)::text AS row FROM (SELECT id, n FROM item) s;
CREATE VIEW v_precedence AS SELECT id, @ n - 10 AS a, ~ n + 1 AS b, 1 << n + 5 AS c, n & 1 | 8 # 1 AS d, name || n + 1 AS e, NOT n > 0 IS NULL AS f FROM item;
CREATE VIEW v_keywords AS SELECT id, extract(month FROM day), substring(name FROM 2 FOR 2), position('x' IN name),
    overlay(name PLACING '_' FROM 1), trim(LEADING 'A' FROM name), at AT TIME ZONE 'Asia/Tokyo' AS tokyo, left(name, 1) FROM item;
CREATE VIEW v_recursive AS WITH RECURSIVE up(i) AS (SELECT min(n) FROM item UNION ALL SELECT i + 3 FROM up WHERE i < 0) SELECT * FROM up;
CREATE VIEW v_dependent AS SELECT name, count(*) FROM item WHERE day < '01/03/2025' GROUP BY id;
CREATE VIEW v_nested AS SELECT n FROM v_natural WHERE EXISTS (SELECT FROM v_values WHERE v_values.id = v_natural.id);
