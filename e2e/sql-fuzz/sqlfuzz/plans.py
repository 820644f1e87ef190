"""Random statements on large tables, of the shapes that a planner has special plans for.

Their cost is bounded: a join finds at most one partner for each row, except for one step in each
statement, which may instead be a subquery that runs for each row.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import count

from . import vocabulary
from .expressions import Dice, Expressions
from .schema import Index, Relation, Scope, Value
from .tree import Node, Sql, Statement, commas, optional, sequence, some_of, typed

REVERSED = {
    "": " DESC",
    " DESC": "",
    " NULLS FIRST": " DESC NULLS LAST",
    " DESC NULLS LAST": " NULLS FIRST",
}


@dataclass(frozen=True, slots=True)
class Source:
    """An item of FROM."""

    sql: Sql
    scope: Scope
    key: Value
    """No two rows have an equal one."""
    index: Index | None = None
    """The index that filters and orders aim at."""


class Plans:
    """Makes one statement."""

    def __init__(self, dice: Dice, tables: list[Relation], indexes: list[Index]) -> None:
        self._dice = dice
        self._tables = tables
        self._indexes = indexes
        self._expressions = Expressions(dice)
        self._aliases = (f"x{number}" for number in count(1))
        self._may_be_costly = True

    def _spend(self, probability: float) -> bool:
        is_granted = self._may_be_costly and self._dice.chance(probability)
        self._may_be_costly &= not is_granted
        return is_granted

    def query(self) -> Statement:
        dice = self._dice
        sources = [self._table() if dice.chance(0.85) else self._source()]
        from_, tests = sources[0].sql, []
        for _ in range(dice.pick(0, 0, 0, 0, 1, 1, 1, 2, 2, 3, 4, 5)):
            join, right = self._join([value for source in sources for value in source.scope])
            from_ = sequence(from_, optional(join))
            sources.append(right)
        scope = [value for source in sources for value in source.scope]
        if len(sources) == 1 and self._spend(0.08):
            sources.append(self._table())
            from_ = sequence(from_, ", ", sources[1].sql)
            tests.append(self._expressions.equality(scope, [sources[1].key]))
            scope += sources[1].scope
        tests += [self._filter(source) for source in dice.subset(sources, 2) if dice.chance(0.7)]
        if len(sources) > 1 and dice.chance(0.15):
            tests.append(self._expressions.condition(scope))
        if self._spend(0.3):
            tests.append(self._subquery_test(scope))
        rest = sequence(" FROM ", from_, _where(tests))
        if dice.chance(0.3):
            return Statement(self._aggregates(dice.choice(sources), scope, rest))
        return self._rows(dice.choice(sources), scope, rest)

    def write(self) -> Statement:
        """Changes a part of the rows that a filter finds, so that the table stays diverse."""
        dice, table = self._dice, self._dice.choice(self._tables)
        target = self._table(table)
        tests: list[Sql] = [self._filter(target), f"{target.key.sql} % 3 = {dice.randrange(3)}"]
        is_delete = dice.chance(0.3)
        join: Sql = ""
        if dice.chance(0.3):
            other = self._source()
            join = sequence(" USING " if is_delete else " FROM ", other.sql)
            tests += [self._expressions.equality(target.scope, [other.key]), self._filter(other)]
        elif dice.chance(0.3):
            tests.append(self._subquery_test(target.scope))
        column = dice.choice(table.with_roles("c").columns)
        value = self._expressions.storable(column.type, target.scope)
        if is_delete:
            head = sequence("DELETE FROM ", target.sql)
        else:
            head = sequence("UPDATE ", target.sql, f" SET {column.name} = ", value)
        sql = sequence(head, join, _where(tests), f" RETURNING {target.key.sql}")
        return Statement(sql, may_violate_several=True)

    def _rows(self, source: Source, scope: Scope, rest: Sql) -> Statement:
        """The columns are also the sort keys, so that only identical rows are peers."""
        dice = self._dice
        keys: list[tuple[Value, str]] = []
        if source.index and dice.chance(0.7):
            keys = list(source.index.keys[dice.pick(0, 0, 0, 1) :])
            if dice.chance(0.4):
                keys = [(value, REVERSED[direction]) for value, direction in keys]
        if not keys or dice.chance(0.6):
            more = [source.key] if dice.chance(0.4) else dice.subset(scope, 3)
            keys += [(value, dice.direction()) for value in more]
        if self._spend(0.15):
            keys.append((self._scalar(scope), ""))
        columns = commas(value.sql for value, _ in keys)
        sql = sequence("SELECT ", dice.maybe(0.1, "DISTINCT "), columns, rest)
        if dice.chance(0.35):
            return Statement(sql)
        order = ", ".join(f"{place}{direction}" for place, (_, direction) in enumerate(keys, 1))
        limit = dice.maybe(0.75, f" LIMIT {dice.pick(1, 2, 5, 20, 100)}")
        offset = dice.maybe(0.2, f" OFFSET {dice.pick(1, 3, 30)}")
        return Statement(sequence(sql, f" ORDER BY {order}", limit, offset), is_ordered=True)

    def _aggregates(self, source: Source, scope: Scope, rest: Sql) -> Node:
        dice = self._dice
        indexed = [value for value, _ in source.index.keys] if source.index else scope
        ordered = [value for value in indexed if value.type not in ("bool", "jsonb", "bytea")]
        calls = [
            sequence(dice.pick("min(", "max("), dice.choice(ordered).sql, ")")
            if ordered and dice.chance(0.5)
            else self._expressions.aggregate(scope).sql
            for _ in dice.times(3)
        ]
        if dice.chance(0.5):
            return sequence("SELECT ", some_of(calls), rest)
        keys = commas(value.sql for value in dice.subset(dice.pick(indexed, scope), 2))
        having = dice.maybe(0.2, " HAVING count(*) > 1")
        return sequence("SELECT ", keys, ", ", some_of(calls), rest, " GROUP BY ", keys, having)

    def _table(self, table: Relation | None = None) -> Source:
        table, alias = table or self._dice.choice(self._tables), next(self._aliases)
        indexes = [index for index in self._indexes if index.table == table.name]
        index = self._dice.choice(indexes).of(alias) if indexes else None
        return Source(
            f"{table.name} {alias}", table.scope(alias), Value(f"{alias}.id", "int"), index
        )

    def _source(self) -> Source:
        dice, inner = self._dice, self._table()
        match dice.randrange(12):
            case 0:
                right = self._table()
                on = self._expressions.equality(inner.scope, [right.key])
                kind = dice.pick("INNER", "LEFT")
                sql = sequence("(", inner.sql, f" {kind} JOIN ", right.sql, " ON ", on, ")")
                return replace(inner, sql=sql, scope=inner.scope + right.scope)
            case 1:
                key = dice.choice([value for value in inner.scope if value.type == "int"])
                calls = [self._expressions.aggregate(inner.scope) for _ in dice.times(2)]
                return self._derived(inner, [key, *calls], [], f" GROUP BY {key.sql}")
            case 2:
                # An outer join must make even a constant NULL.
                type_ = self._expressions.type(inner.scope)
                computed = Value(self._expressions.of(type_, inner.scope), type_)
                limit = dice.maybe(0.3, " ORDER BY 1", dice.direction(), " LIMIT 20")
                columns = [inner.key, computed, *dice.subset(inner.scope, 2)]
                return self._derived(inner, columns, [], limit)
            case _:
                return inner

    def _derived(self, inner: Source, columns: Scope, tests: list[Sql], end: Sql) -> Source:
        """A subquery in FROM, whose first column is its key."""
        alias = next(self._aliases)
        items = commas(sequence(value.sql, f" AS c{i}") for i, value in enumerate(columns))
        where = _where([*tests, self._filter(inner)] if self._dice.chance(0.4) else tests)
        sql = sequence("(SELECT ", items, " FROM ", inner.sql, where, end, f") {alias}")
        scope = [Value(f"{alias}.c{i}", value.type) for i, value in enumerate(columns)]
        return Source(sql, scope, scope[0])

    def _join(self, left: Scope) -> tuple[Node, Source]:
        dice = self._dice
        if self._spend(0.15):
            inner = self._table()
            columns = [inner.key, *dice.subset(inner.scope, 2)]
            end = self._first_rows(inner, 2)
            right = self._derived(inner, columns, [self._correlation(inner, left)], end)
            kind = dice.pick("INNER", "LEFT")
            return sequence(f" {kind} JOIN LATERAL ", right.sql, " ON true"), right
        right = self._source()
        kind = dice.pick("INNER", "INNER", "INNER", "LEFT", "LEFT", "LEFT", "RIGHT", "FULL")
        if self._spend(0.3):
            few = f" AND {right.key.sql} < {dice.pick(5, 20)}"
            on = sequence(self._correlation(right, left, is_hashable=kind == "FULL"), few)
        else:
            on = sequence(self._expressions.equality(left, [right.key]))
        if dice.chance(0.2):
            on = sequence(on, optional(" AND ", self._filter(right)))
        elif dice.chance(0.15):
            on = sequence(on, optional(" AND ", self._expressions.condition(left + right.scope)))
        return sequence(f" {kind} JOIN ", right.sql, " ON ", on), right

    def _first_rows(self, source: Source, limit: int) -> Node:
        """An order without ties, often that of an index in either direction, and a limit."""
        dice = self._dice
        keys = list(source.index.keys[dice.randrange(2) :]) if source.index else []
        keys = [*keys[: dice.pick(0, 3, 3)], (source.key, "")]
        if dice.chance(0.5):
            keys = [(value, REVERSED[direction]) for value, direction in keys]
        order = commas(sequence(value.sql, direction) for value, direction in keys)
        return sequence(" ORDER BY ", order, f" LIMIT {limit}")

    def _correlation(self, inner: Source, outer: Scope, *, is_hashable: bool = False) -> Sql:
        """Equalities with outer values, often for the first columns of an index."""
        if inner.index and self._dice.chance(0.6):
            keys = inner.index.keys[: self._dice.pick(1, 1, 2)]
            tests = [
                self._expressions.equality([value], outer, is_hashable=is_hashable)
                for value, _ in keys
            ]
            if "true" not in tests:
                return _conjunction(tests)
        return self._expressions.equality(inner.scope, outer, is_hashable=is_hashable)

    def _filter(self, source: Source) -> Node:
        dice, expressions = self._dice, self._expressions
        if dice.chance(0.15):
            return typed("bool", "(", self._filter(source), " OR ", self._filter(source), ")")
        if not source.index or dice.chance(0.3):
            return expressions.condition(source.scope)
        keys = [value for value, _ in source.index.keys]
        fixed = dice.randrange(len(keys))
        tests = [expressions.one_of_few(value) for value in keys[:fixed]]
        if len(keys) - fixed > 1 and dice.chance(0.4):
            tests.append(expressions.row_comparison(keys[fixed:]))
        else:
            tests += [expressions.indexable(keys[fixed]) for _ in range(dice.pick(1, 1, 1, 2))]
        if source.index.predicate and dice.chance(0.7):
            tests.append(sequence(source.index.predicate))
        return typed("bool", "(", _conjunction(tests), ")")

    def _subquery(self, inner: Source, outer: Scope, is_correlated: bool) -> Node:
        """Its FROM and WHERE."""
        dice = self._dice
        tests = [self._correlation(inner, outer)] if is_correlated else []
        if dice.chance(0.5):
            tests.append(self._filter(inner))
        if is_correlated and dice.chance(0.25):
            operator = dice.pick("<>", "<", ">=")
            tests.append(self._expressions.equality(inner.scope, outer, operator))
        return sequence(" FROM ", inner.sql, _where(tests))

    def _scalar(self, outer: Scope) -> Value:
        if self._dice.chance(0.3):
            inner = self._table()
            value, rest = self._dice.choice(inner.scope), self._subquery(inner, outer, True)
            sql = sequence("(SELECT ", value.sql, rest, self._first_rows(inner, 1), ")")
            return Value(sql, value.type)
        inner = self._source()
        call = self._expressions.plain_aggregate(inner.scope)
        return Value(
            sequence("(SELECT ", call.sql, self._subquery(inner, outer, True), ")"), call.type
        )

    def _subquery_test(self, outer: Scope) -> Node:
        dice, expressions = self._dice, self._expressions
        negation = dice.pick("", "NOT ")
        match dice.randrange(5):
            case 0:
                scalar = self._scalar(outer)
                operator = dice.choice(vocabulary.WORDS["cmp"])
                test = sequence(scalar.sql, f" {operator} ", expressions.of(scalar.type, outer, 0))
            case 1 | 2:
                rest = self._subquery(self._source(), outer, True)
                test = sequence(f"{negation}EXISTS (SELECT", rest, ")")
            case _:
                inner = self._source()
                columns = dice.subset(inner.scope, dice.pick(1, 1, 2))
                left = commas(expressions.of(value.type, outer, 0) for value in columns)
                right = commas(value.sql for value in columns)
                rest = self._subquery(inner, outer, dice.chance(0.3))
                test = sequence("(", left, f") {negation}IN (SELECT ", right, rest, ")")
        return typed("bool", "(", test, dice.maybe(0.15, " OR ", expressions.condition(outer)), ")")


def _conjunction(tests: Sequence[Sql]) -> Node:
    return sequence(tests[0], *(optional(" AND ", test) for test in tests[1:]))


def _where(tests: list[Sql]) -> Sql:
    return sequence(" WHERE ", _conjunction(tests)) if tests else ""
