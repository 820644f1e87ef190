-- Partitioned tables, for run.sh and migrate.sh.

CREATE TABLE sale (
    id serial,
    day date NOT NULL,
    shop text NOT NULL,
    amount int CONSTRAINT positive CHECK (amount > 0),
    twice int GENERATED ALWAYS AS (amount * 2) STORED,
    note text,
    PRIMARY KEY (id, day, shop),
    CONSTRAINT past CHECK (day < current_date)
) PARTITION BY RANGE (day);
CREATE INDEX ON sale (lower(note));
CREATE TABLE sale_2020 PARTITION OF sale FOR VALUES FROM (MINVALUE) TO ('2021-01-01');
CREATE TABLE sale_2021 PARTITION OF sale FOR VALUES FROM ('2021-01-01') TO ('2022-01-01') PARTITION BY LIST (shop);
CREATE TABLE sale_east PARTITION OF sale_2021 FOR VALUES IN ('east', 'far east');
-- Its columns have another order.
CREATE SCHEMA annex;
CREATE TABLE annex.sale_rest (
    note text,
    gone int,
    shop text NOT NULL,
    amount int CONSTRAINT positive CHECK (amount > 0),
    twice int GENERATED ALWAYS AS (amount * 2) STORED,
    day date NOT NULL CONSTRAINT past CHECK (day < current_date),
    id int NOT NULL
);
ALTER TABLE annex.sale_rest DROP gone;
ALTER TABLE sale_2021 ATTACH PARTITION annex.sale_rest DEFAULT;
CREATE TABLE sale_later PARTITION OF sale DEFAULT;

CREATE TABLE refund (
    id int PRIMARY KEY,
    sale int,
    day date,
    shop text,
    FOREIGN KEY (sale, day, shop) REFERENCES sale ON UPDATE CASCADE ON DELETE CASCADE
) PARTITION BY HASH (id);
CREATE TABLE refund_0 PARTITION OF refund FOR VALUES WITH (MODULUS 2, REMAINDER 0);
CREATE TABLE refund_1 PARTITION OF refund FOR VALUES WITH (MODULUS 2, REMAINDER 1);
CREATE TABLE unused (word text) PARTITION BY LIST (lower(word));

CREATE FUNCTION nothing() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
CREATE TRIGGER nothing AFTER INSERT ON refund FOR EACH ROW EXECUTE FUNCTION nothing();
ALTER TABLE refund ENABLE ALWAYS TRIGGER nothing;
ALTER TABLE refund_1 DISABLE TRIGGER nothing;

CREATE PROCEDURE trade(first int) LANGUAGE sql AS $$
    TRUNCATE refund;
    INSERT INTO sale (id, day, shop, amount, note)
        SELECT first + g, date '2020-10-01' + 9 * g, (ARRAY['east', 'west', 'north'])[1 + g % 3], g, 'n' || g
        FROM generate_series(1, 70) g;
    INSERT INTO refund SELECT id, id, day, shop FROM sale WHERE id % 4 = 0;
    UPDATE sale SET note = (SELECT string_agg(md5(g::text), '') FROM generate_series(1, 50) g) WHERE id = first + 9;
    UPDATE sale SET amount = amount + 1 WHERE id % 2 = 0;
    UPDATE sale SET day = day + 100 WHERE id % 3 = 0;
    UPDATE sale SET shop = 'far east' WHERE id % 5 = 0;
    DELETE FROM sale WHERE id % 7 = 0;
$$;
CALL trade(0);
