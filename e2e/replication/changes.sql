-- What the part `types` changes while the others follow: first in the source, and after the cutover
-- in Meridian. `n` differs between the two.
CALL add_samples();
UPDATE sample SET small = :n, tags = tags || '{more}' WHERE id % 2 = 0;
DELETE FROM sample WHERE id = 2 + :n;

UPDATE article SET reads = reads + 1;
BEGIN;
INSERT INTO article (body) SELECT repeat(md5('new'), 5000 + :n);
UPDATE article SET reads = reads + 1;
UPDATE article SET id = -id WHERE id = :n;
COMMIT;

-- No order of the final values alone would satisfy the unique index.
BEGIN;
SELECT min(guest) AS one, max(guest) AS other FROM seat \gset
UPDATE seat SET guest = 'nobody' WHERE guest = :'one';
UPDATE seat SET guest = :'one' WHERE guest = :'other';
UPDATE seat SET guest = :'other' WHERE guest = 'nobody';
COMMIT;

BEGIN;
INSERT INTO seat VALUES (100 * :n, 'kept ' || :n);
SAVEPOINT before;
INSERT INTO seat VALUES (100 * :n + 1, 'undone');
DELETE FROM ticket;
ROLLBACK TO before;
INSERT INTO ticket VALUES (100 * :n, 100 * :n);
COMMIT;

BEGIN;
DELETE FROM seat;
ROLLBACK;

UPDATE seat SET id = id + 10 WHERE id < 100;
DELETE FROM seat WHERE id = 100 * (:n - 1);

-- Of equal rows without a key, each change must find exactly one.
INSERT INTO "Odd 'one'"."Log; ""book""" VALUES ('twin', NULL), ('twin', NULL), ('long', repeat(md5('log'), 5000));
DELETE FROM "Odd 'one'"."Log; ""book"""
    WHERE ctid = (SELECT ctid FROM "Odd 'one'"."Log; ""book""" WHERE "What" = 'twin' LIMIT 1);
UPDATE "Odd 'one'"."Log; ""book""" SET "What" = lower("What") || '.' WHERE "What" <> 'twin';

UPDATE coded SET code = code || 'x', n = n + 1;

BEGIN;
INSERT INTO scratch VALUES (1000);
TRUNCATE scratch;
INSERT INTO scratch VALUES (1), (1 + :n);
COMMIT;

SELECT nextval('countdown');
