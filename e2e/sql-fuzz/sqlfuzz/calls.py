"""Statements that show when functions run, how often, and which rows they see.

A query draws tokens from a volatile function, and returns only how many are distinct. A write
visits its rows in the order of their keys under every plan: the table was loaded in that order, and
each write is rolled back.
"""

from collections.abc import Iterator

from .expressions import Dice
from .tree import Sql, Statement, optional, sequence, some_of, typed

STATE = "SELECT (count(*) * 7 + coalesce(sum(a * id + b), 0) + $1)::int % 101 FROM t"
FUNCTION = "CREATE FUNCTION {}(int) RETURNS int SECURITY DEFINER {} AS $${}$$"
SETUP = [
    "CREATE SEQUENCE tokens",
    "CREATE DOMAIN amount AS int",
    "CREATE TABLE s (id int PRIMARY KEY, k int)",
    "CREATE TABLE t (id int PRIMARY KEY, a int, b amount DEFAULT 0, s int DEFAULT 2"
    " REFERENCES s ON UPDATE CASCADE ON DELETE SET DEFAULT)",
    "CREATE TABLE log (argument int, seen int)",
    "CREATE VIEW v AS TABLE t",
    "INSERT INTO s SELECT n, n % 3 FROM generate_series(1, 6) n",
    "INSERT INTO t SELECT n, n % 3, n, 1 FROM generate_series(1, 4) n",
    FUNCTION.format("token", "LANGUAGE plpgsql", "BEGIN RETURN nextval('tokens'); END"),
    FUNCTION.format("latest", "LANGUAGE sql", STATE),
    FUNCTION.format("initial", "STABLE LANGUAGE sql", STATE),
    FUNCTION.format("indirect", "LANGUAGE sql", "SELECT latest($1)"),
    FUNCTION.format("through_stable", "LANGUAGE plpgsql", "BEGIN RETURN initial($1); END"),
    FUNCTION.format(
        "dynamic",
        "LANGUAGE plpgsql",
        "DECLARE n int; BEGIN IF $1 % 2 = 1 THEN RETURN 0; END IF;"
        " EXECUTE 'SELECT lat' || 'est(0)' INTO n; RETURN n; END",
    ),
    FUNCTION.format(
        "noted", "LANGUAGE sql", "INSERT INTO log VALUES ($1, latest(0)) RETURNING seen"
    ),
    "CREATE OPERATOR ### (FUNCTION = latest, RIGHTARG = int)",
    FUNCTION.format("by_operator", "LANGUAGE sql", "SELECT ### $1"),
    "CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql"
    " AS $$BEGIN PERFORM noted(-1); RETURN coalesce(new, old); END$$",
    "CREATE FUNCTION fill() RETURNS trigger STABLE LANGUAGE plpgsql"
    " AS $$BEGIN new.a = initial(new.id); RETURN new; END$$",
    "DO $$BEGIN EXECUTE format('GRANT USAGE ON SCHEMA %I TO PUBLIC', current_schema); END$$",
    "GRANT ALL ON s, t, v, log TO PUBLIC",
]
READERS = ["latest", "indirect", "through_stable", "dynamic", "by_operator", "noted", "noted"]
TOKENS = ["nextval('tokens')", "token(0)", "gen_random_uuid()", "random()"]

# Each has the columns `id` and `v`, a token. `{t}` draws one, and `{r}` is another such query.
SOURCES = [
    "SELECT id, {t} v FROM s",
    "SELECT id, (SELECT {t}) v FROM s",
    "SELECT id, (SELECT {t} WHERE s.id > 0) v FROM s",
    "SELECT id, (SELECT max({t}) FROM t WHERE t.a = s.k) v FROM s",
    "SELECT id, (SELECT {t} FROM t WHERE t.id = s.k) v FROM s",
    "SELECT id, CASE WHEN k > 0 THEN {t} END v FROM s ORDER BY k",
    "SELECT DISTINCT k id, {t} v FROM s",
    "SELECT DISTINCT ON ({t}) id, {t} v FROM s",
    "SELECT k id, {t} v FROM s GROUP BY 1, 2",
    "SELECT k id, max({t}) v FROM s GROUP BY k HAVING {t} <> {t}",
    "SELECT count(*) OVER (PARTITION BY {t})::int id, {t} v FROM s",
    "SELECT count(DISTINCT {t}) FILTER (WHERE {t} <> {t})::int id, {t} v FROM s",
    "SELECT s.id, {t} v FROM s JOIN t ON s.k = t.a AND {t} || s.id <> {t} || t.id",
    "SELECT id, {t} v FROM s WHERE {t} <> {t} ORDER BY id LIMIT 3 + sign(length({t}))",
    "SELECT generate_series(1, k) id, {t} v FROM s",
    "SELECT id, v FROM s, unnest(ARRAY[{t}, {t} || k]) v OFFSET 0",
    "SELECT * FROM (VALUES (1, {t}), (2, {t})) x (id, v)",
]
LATERAL_INPUTS = [
    "SELECT s.id, {t} v",
    "SELECT s.k + 1, {t} v FROM t",
    "SELECT {t} v FROM t WHERE t.a = s.k",
    "SELECT {t} v WHERE s.k > 0 OR true",
    "SELECT s.k, max({t}) v FROM t",
    "SELECT s.k, {t} v FROM t ORDER BY t.id LIMIT 2",
    "SELECT v FROM (SELECT s.id, {t} v) y",
    "SELECT s.k, {t} v UNION ALL SELECT s.id, {t}",
    "SELECT * FROM (VALUES (s.k, {t})) y (k, v)",
]
LAYERS = [
    "SELECT * FROM ({r}) r WHERE v = v AND id > 1",
    "SELECT * FROM ({r}) r WHERE v BETWEEN v AND v OR id = 2",
    "SELECT id, w v FROM (SELECT id, v, v w FROM ({r}) r) r WHERE v = w",
    "SELECT r.* FROM ({r}) r LEFT JOIN t ON t.a = r.id",
    "SELECT r.* FROM ({r}) r LEFT JOIN s USING (id)",
    "SELECT * FROM ({r}) r WHERE NOT EXISTS (SELECT FROM t WHERE t.a = r.id)",
    "SELECT id, (SELECT v FROM t WHERE t.id = r.id) v FROM ({r}) r",
    "SELECT DISTINCT * FROM ({r}) r",
    "SELECT id, v FROM ({r}) r GROUP BY id, v",
    "SELECT * FROM ({r}) r ORDER BY id LIMIT 1000",
    "WITH c AS ({r}) SELECT c.* FROM s JOIN c ON c.id = s.k",
    "WITH c AS NOT MATERIALIZED ({r}) TABLE c UNION ALL TABLE c",
    "WITH c AS ({r}) SELECT * FROM c WHERE v IN (SELECT v FROM c)",
    "({r}) UNION SELECT id, {t} FROM s",
]


class Calls:
    def __init__(self, dice: Dice) -> None:
        self._dice = dice
        self._readers = READERS

    def query(self) -> Statement:
        dice = self._dice
        token = f"{dice.choice(TOKENS)}::text"
        source = dice.choice(SOURCES)
        if dice.chance(0.4):
            join = f"{dice.pick('JOIN', 'LEFT JOIN')} LATERAL ({dice.choice(LATERAL_INPUTS)})"
            source = f"SELECT s.id, x.v FROM s {join} x ON {dice.pick('true', 's.id > 2')}"
            # Otherwise PostgreSQL may run it for each row of a further join.
            source += " OFFSET 0"
        rows = typed("tokens", source.format(t=token))
        for _ in range(dice.randrange(3)):
            before, after = dice.choice(LAYERS).split("{r}")
            rows = typed("tokens", before, rows, after.format(t=token))
        return Statement(
            sequence("SELECT count(*), sum(id), count(DISTINCT v) FROM (", rows, ") r")
        )

    def transaction(self) -> Iterator[Statement]:
        """Gives the table some rules, and tries writes under them."""
        dice = self._dice
        # One volatile reader changes how all rows are written, which would hide other faults.
        self._readers = dice.pick(["initial"], ["initial", dice.choice(READERS)], READERS)
        yield Statement("BEGIN")
        for rule in dice.sample(self._rules(), dice.randrange(3)):
            yield Statement(rule)
        # No policy applies to a superuser.
        yield Statement("SELECT set_config('role', current_schema, true); SAVEPOINT s")
        for _ in range(3):
            yield self._write()
            yield Statement("RESET ROLE; TABLE t UNION ALL SELECT 0, 0, * FROM log")
            yield Statement("ROLLBACK TO s")
        yield Statement("ROLLBACK")

    def _call(self, argument: str) -> str:
        call = f"{self._dice.choice(self._readers)}({argument})"
        return self._dice.pick(call, call, f"CASE WHEN {argument} % 4 = 1 THEN 1 ELSE {call} END")

    def _value(self, argument: str) -> Sql:
        if self._dice.chance(0.6):
            return argument
        call = self._call(argument)
        return typed("int", self._dice.pick(call, call, f"(SELECT {call})"))

    def _test(self, argument: str) -> str:
        return f"{self._call(argument)} % 17 <> 3"

    def _rules(self) -> list[str]:
        timing = self._dice.pick("BEFORE", "AFTER")
        trigger = "CREATE TRIGGER {} ON t FOR EACH ROW {} EXECUTE FUNCTION {}()"
        policy = "ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON t USING (true)"
        return [
            f"ALTER TABLE t ALTER b SET DEFAULT {self._call('2')}",
            f"ALTER TABLE t ALTER s SET DEFAULT 2 + {self._call('2')} % 5",
            f"ALTER TABLE t ADD CHECK ({self._test('id')}) NOT VALID",
            f"ALTER DOMAIN amount ADD CHECK ({self._test('VALUE')}) NOT VALID",
            f"{policy} WITH CHECK ({self._test('id')})",
            f"CREATE OR REPLACE VIEW v AS SELECT * FROM t WHERE {self._test('id')}"
            " WITH CHECK OPTION",
            trigger.format(f"g {timing} INSERT OR UPDATE OR DELETE", "", "note"),
            trigger.format(
                f"h {timing} INSERT OR UPDATE", f"WHEN ({self._test('new.id')})", "note"
            ),
            trigger.format("i BEFORE INSERT OR UPDATE", "", "fill"),
        ]

    def _write(self) -> Statement:
        dice = self._dice
        sql: Sql
        match dice.pick("plain", "plain", "plain", "plain", "with", "merge", "copy", "cascade"):
            case "plain":
                returned = dice.maybe(0.6, " RETURNING id, ", self._value("id"))
                sql = sequence(self._change(), returned)
            case "with":
                reader = dice.pick("SELECT", "INSERT INTO log SELECT")
                sql = sequence(
                    sequence("WITH c AS (", self._change(), " RETURNING id) "),
                    sequence(f"{reader} id, ", self._value("id"), " FROM c"),
                )
            case "merge":
                # A join on keys may return its rows in any order.
                source = dice.pick("(SELECT 5 n) s ON true", "generate_series(5, 8) n ON false")
                sql = sequence(
                    f"MERGE INTO t USING {source}",
                    optional(" WHEN MATCHED AND ", self._value("id"), " % 3 = 0 THEN DELETE"),
                    sequence(" WHEN MATCHED THEN UPDATE SET a = ", self._value("id")),
                    optional(" WHEN NOT MATCHED THEN INSERT VALUES (n, ", self._value("n"), ")"),
                )
            case "copy":
                # Without a volatile condition or default, PostgreSQL holds the rows back.
                sql = "COPY t (id, a) FROM STDIN WHERE random() < 2"
                return Statement(sql, data="5\t1\n6\t2\n7\t0\n8\t1\n")
            case _:
                sql = dice.pick("UPDATE s SET id = 9", "DELETE FROM s") + " WHERE id = 1"
        return Statement(sql, may_violate_several=True)

    def _change(self) -> Sql:
        dice = self._dice
        target = dice.pick("t", "t", "v")
        # A view's condition and that of the statement may run in any order.
        where = dice.maybe(0.5 * (target == "t"), " WHERE ", self._value("id"), " % 4 > 0")
        match dice.pick("values", "select", "with", "upsert", "update", "update", "delete"):
            case "values":
                rows = (sequence(f"({n}, ", self._value(str(n)), ")") for n in range(5, 9))
                return sequence(f"INSERT INTO {target} VALUES ", some_of(rows))
            case "select":
                start = f"INSERT INTO {target} SELECT id + 4, "
                return sequence(start, self._value("id"), " FROM t", where)
            case "with":
                start = f"INSERT INTO {target} WITH i AS (SELECT id + 4, "
                return sequence(start, self._value("id"), " FROM s", where, ") TABLE i")
            case "upsert":
                return sequence(
                    sequence("INSERT INTO t SELECT n, ", self._value("n")),
                    " FROM generate_series(6, 2, -1) n ON CONFLICT (id) DO UPDATE SET a = ",
                    self._value("excluded.a"),
                    dice.maybe(0.4, " WHERE ", self._value("t.id"), " % 3 > 0"),
                )
            case "update":
                other = dice.maybe(0.5, dice.pick(", b = DEFAULT", ", id = id + 10"))
                return sequence(f"UPDATE {target} SET a = ", self._value("id"), other, where)
            case _:
                return sequence(f"DELETE FROM {target}", where)
