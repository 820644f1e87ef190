-- Definitions that version 1 accepted, and that are refused now.
CREATE TABLE event (
    id int PRIMARY KEY, day date, at timestamptz, title text COLLATE "nowhere", items bigint DEFAULT (SELECT count(*) FROM stock),
    seen timestamptz DEFAULT 'now', label text GENERATED ALWAYS AS (day::text) STORED,
    twice int GENERATED ALWAYS AS (id * 2) STORED, fourfold int GENERATED ALWAYS AS (twice * 2) STORED, CHECK (0 < id = true)
);
INSERT INTO event (id, day, at, title) VALUES (1, '2025-01-02', '2025-01-02 12:00+00', 'Äb');
CREATE UNIQUE INDEX event_text ON event ((day::text));
CREATE UNIQUE INDEX event_concat ON event (concat(title, day));
CREATE UNIQUE INDEX event_day ON event ((at::date)) WHERE at < now();
CREATE UNIQUE INDEX event_title ON event (lower(title COLLATE "C"));

CREATE VIEW v_match AS SELECT id, name ~ 'A' || 'x' AS a, n = 3 = true AS b FROM item;
CREATE VIEW v_collation AS SELECT name COLLATE "nowhere" AS name FROM item;
CREATE VIEW v_record AS SELECT ROW(id, n) AS pair FROM item;
CREATE VIEW v_join AS SELECT n, count FROM item JOIN stock;
CREATE VIEW v_constant AS SELECT count(*) FROM item GROUP BY 'all';
