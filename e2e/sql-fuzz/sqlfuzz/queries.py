"""Random queries."""

import re
from dataclasses import dataclass
from itertools import count

from . import vocabulary
from .expressions import Dice, Expressions
from .schema import Column, Relation, Scope, Value
from .tree import Node, Sql, Statement, commas, optional, sequence, some_of, typed

# PostgreSQL 15 turns these into subqueries with a limit, which wrongly inherit WITH TIES.
EXTREMES = re.compile(r"(min|max|bool_and|bool_or)\(")


@dataclass(frozen=True, slots=True)
class Query:
    """Its columns are called c0, c1 and so on."""

    sql: Sql
    types: list[str]

    def named(self, name: str) -> Relation:
        return Relation(name, tuple(Column(f"c{i}", type_) for i, type_ in enumerate(self.types)))


@dataclass(frozen=True, slots=True)
class Source:
    """An item of FROM."""

    sql: Sql
    scope: Scope
    is_stored: bool = False
    """Whether all its columns come straight from tables."""


class Queries:
    """Makes the queries of one statement. Each join and each nested query takes from a budget,
    which keeps results small."""

    def __init__(self, dice: Dice, relations: list[Relation], budget: int) -> None:
        self.dice = dice
        self.expressions = Expressions(dice, self._subquery)
        self._plain = Expressions(dice)
        self._relations = list(relations)
        self._budget = budget
        self._wants_many_rows = False
        self._aliases = (f"x{number}" for number in count(1))

    def _spend(self, probability: float) -> bool:
        is_granted = self._budget > 0 and self.dice.chance(probability)
        self._budget -= is_granted
        return is_granted

    def statement(self) -> Statement:
        dice = self.dice
        if dice.chance(0.03):
            self._budget, self._wants_many_rows = 1, True
        parameters = () if dice.chance(0.1) else None
        if dice.chance(0.2):
            source = self._joins([])
            items = [self.expressions.fill(vocabulary.OUTPUTS, source.scope) for _ in dice.times(3)]
            columns: Sql = "*" if dice.chance(0.3) else some_of(items)
            sql = sequence("SELECT ", columns, " FROM ", source.sql, self.where(source.scope))
            return Statement(sql, parameters=parameters)
        is_ordered = dice.chance(0.4)
        return Statement(
            self.query([], is_ordered=is_ordered).sql, is_ordered, parameters=parameters
        )

    def query(
        self,
        outer: Scope,
        types: list[str] | None = None,
        *,
        is_ordered: bool = False,
        limit: str = "",
    ) -> Query:
        dice = self.dice
        visible = list(self._relations)
        with_ = self._with(outer) if self._spend(0.12) else ""
        body = (
            self._set_operation(outer, types) if self._spend(0.12) else self._select(outer, types)
        )
        self._relations = visible
        order: Sql = ""
        if is_ordered or limit or dice.chance(0.1):
            rows = dice.pick(0, 1, 1, 2, 2, 3, 5, 8, 300)
            has_ties = dice.chance(0.3) and not EXTREMES.search(str(body.sql))
            cut = f" FETCH FIRST {rows} ROWS WITH TIES" if has_ties else f" LIMIT {rows}"
            keys = self._plain.total_order(body.named("").scope())
            order = sequence(
                " ORDER BY ",
                keys,
                limit or dice.maybe(0.4, cut),
                dice.maybe(0.15, f" OFFSET {dice.randrange(3)}"),
            )
        return Query(sequence(with_, body.sql, order), body.types)

    def where(self, scope: Scope, probability: float = 0.5) -> Sql:
        if not self.dice.chance(probability):
            return ""
        return optional(" WHERE ", self.expressions.condition(scope))

    def _with(self, outer: Scope) -> Node:
        dice, name = self.dice, next(self._aliases)
        if dice.chance(0.3):
            # Both terms must have exactly the same types.
            type_ = self._plain.type([])
            start = self.query(outer, [type_], limit=" LIMIT 2")
            step = self._plain.storable(type_, [Value("c0", "int"), Value("c1", type_)])
            sql = sequence(
                f"SELECT 0 AS c0, c0::{type_} AS c1 FROM (",
                start.sql,
                ") s UNION ",
                dice.maybe(0.5, "ALL "),
                "SELECT c0 + 1, (",
                step,
                f")::{type_} FROM {name} WHERE c0 < 3",
            )
            query, head = Query(sql, ["int", type_]), f"RECURSIVE {name} AS"
        else:
            query = self.query(outer)
            head = f"{name} AS{dice.pick('', ' MATERIALIZED', ' NOT MATERIALIZED')}"
        self._relations += [query.named(name)] * len(self._relations)
        return optional(f"WITH {head} (", query.sql, ") ")

    def _set_operation(self, outer: Scope, types: list[str] | None) -> Query:
        left = self.query(outer, types)
        right = self.query(outer, left.types)
        operator = self.dice.pick("UNION", "UNION", "INTERSECT", "EXCEPT") + self.dice.pick(
            "", " ALL"
        )
        return Query(
            sequence("(", left.sql, ")", optional(f" {operator} (", right.sql, ")")), left.types
        )

    def _select(self, outer: Scope, types: list[str] | None) -> Query:
        dice = self.dice
        source = self._joins(outer)
        scope, expressions = source.scope, self.expressions
        if outer and dice.chance(0.5):
            correlation = typed("bool", "(", expressions.equality(scope, outer), ")")
            more = (
                optional(" AND ", expressions.condition(scope + outer)) if dice.chance(0.3) else ""
            )
            where: Sql = optional(" WHERE ", correlation, more)
        else:
            where = self.where(scope + outer, 0.4)
        grouping: Sql = ""
        if dice.chance(0.3):
            grouping, scope = self._grouping(source, bool(where))
            # Within a subquery, count(*) would count the rows of that.
            expressions = self._plain
        if dice.chance(0.15):
            # Two positional windows could number identical rows in different orders.
            calls = [self._plain.window(scope, i == 0 and dice.chance(0.5)) for i in dice.times(2)]
            scope, expressions = [*calls, *calls, dice.choice(scope)], self._plain
        is_free = types is None
        types = types or [expressions.type(scope) for _ in dice.times(4)]
        items = [
            sequence(expressions.of(type_, scope * 3 + outer, dice.randrange(3)), f" AS c{i}")
            for i, type_ in enumerate(types)
        ]
        rest = sequence(
            some_of(items) if is_free else commas(items), " FROM ", source.sql, where, grouping
        )
        if dice.chance(0.04):
            keys = ", ".join(f"c{i}{dice.direction()}" for i in range(len(types)))
            return Query(
                sequence("SELECT * FROM (SELECT DISTINCT ON (c0) ", rest, f" ORDER BY {keys}) d"),
                types,
            )
        return Query(sequence("SELECT ", dice.maybe(0.12, "DISTINCT "), rest), types)

    def _grouping(self, source: Source, has_where: bool) -> tuple[Sql, Scope]:
        dice = self.dice
        scope = [self._plain.aggregate(source.scope) for _ in dice.times(3)]
        clause: Sql = ""
        if dice.chance(0.7):
            keys = dice.subset(source.scope, 2)
            listed = ", ".join(str(key.sql) for key in keys)
            # In grouping sets, PostgreSQL 15 confuses keys that are constant or computed alike.
            if source.is_stored and dice.chance(0.3):
                scope.append(Value(f"grouping({listed})", "int"))
                listed = dice.pick(
                    f"ROLLUP ({listed})",
                    f"CUBE ({listed})",
                    f"GROUPING SETS ({listed}, (), ({listed}))",
                )
                # It also omits sorting by a key that WHERE or ON fixes, although that is NULL in
                # some rows. It does not see through coalesce.
                if has_where or " JOIN " in str(source.sql):
                    keys = [Value(f"coalesce({key.sql})", key.type) for key in keys]
            elif dice.chance(0.3):
                type_ = self._plain.type(source.scope)
                keys.append(Value(f"{self._plain.of(type_, source.scope)}::{type_}", type_))
                listed += f", {keys[-1].sql}"
            clause, scope = f" GROUP BY {listed}", scope + keys
        return sequence(clause, dice.maybe(0.25, " HAVING ", self._plain.condition(scope))), scope

    def _joins(self, outer: Scope) -> Source:
        source = self._source(outer)
        while self._spend(0.35):
            source = self._join(source, outer)
        return source

    def _join(self, left: Source, outer: Scope) -> Source:
        dice = self.dice
        kind = dice.pick("INNER", "INNER", "LEFT", "LEFT", "LEFT", "RIGHT", "FULL", "CROSS")
        if kind not in ("RIGHT", "FULL") and dice.chance(0.2):
            right = self._derived(outer + left.scope, "LATERAL ")
        elif self._spend(0.15):
            inner = self._join(self._source(outer), outer)
            right = Source(sequence("(", inner.sql, ")"), inner.scope, inner.is_stored)
        else:
            right = self._source(outer)
        scope = left.scope + right.scope
        is_stored = left.is_stored and right.is_stored
        if kind == "CROSS":
            on: Sql = ""
        elif (
            is_stored
            and sum(str(value.sql).endswith(".id") for value in scope) == 2
            and dice.chance(0.2)
        ):
            alias = next(self._aliases)
            on, is_stored = f" USING (id) AS {alias}", False
            scope.append(Value(f"{alias}.id", "int"))
        elif kind == "FULL" or dice.chance(0.7):
            # PostgreSQL has no plan for a full join without an equality.
            equality = self._plain.equality(left.scope, right.scope, is_hashable=kind == "FULL")
            on = sequence(" ON ", equality)
            if equality != "true" and dice.chance(0.3):
                on = sequence(on, optional(" AND ", self.expressions.condition(scope + outer)))
        else:
            on = sequence(" ON ", self.expressions.condition(scope + outer))
        return Source(
            sequence(left.sql, optional(f" {kind} JOIN ", right.sql, on)), scope, is_stored
        )

    def _source(self, outer: Scope) -> Source:
        if self._spend(0.2):
            return self._derived(outer, "")
        relation, alias = self.dice.choice(self._relations), next(self._aliases)
        is_table = relation.name.startswith("t")
        self._budget -= not is_table
        if is_table and self._wants_many_rows and self.dice.chance(0.7):
            # More than an executor takes in one batch.
            self._wants_many_rows = False
            sql = f"({relation.name} CROSS JOIN generate_series(1, 70) n) {alias}"
            return Source(sql, [*relation.scope(alias), Value(f"{alias}.n", "int")])
        return Source(f"{relation.name} {alias}", relation.scope(alias), is_table)

    def _derived(self, outer: Scope, prefix: str) -> Source:
        dice, alias = self.dice, next(self._aliases)
        match dice.randrange(8):
            case 0:
                types = [self._plain.type(outer) for _ in range(2)]
                rows = (
                    sequence("(", commas(self._plain.of(t, outer, 1) for t in types), ")")
                    for _ in dice.times(4)
                )
                query = Query(sequence("(VALUES ", some_of(rows), f") {alias} (c0, c1)"), types)
            case 1:
                call = self._plain.fill(["unnest({int[]})", "generate_series(0, {int} % 4)"], outer)
                query = Query(
                    sequence(call, f" WITH ORDINALITY {alias} (c0, c1)"), ["int", "bigint"]
                )
            case _:
                inner = self.query(outer)
                query = Query(sequence("(", inner.sql, f") {alias}"), inner.types)
        return Source(sequence(prefix, query.sql), query.named(alias).scope(alias))

    def _subquery(self, type_: str, scope: Scope) -> Sql | None:
        dice = self.dice
        if not self._spend(1):
            return None
        outer = scope if dice.chance(0.7) else []
        if type_ == "int[]":
            return sequence("ARRAY(", self.query(outer, ["int"], limit=" LIMIT 3").sql, ")::int[]")
        if type_ != "bool":
            if type_ in vocabulary.AGGREGATES and dice.chance(0.5):
                source = self._source(outer)
                call = self._plain.fill(vocabulary.AGGREGATES[type_], source.scope)
                return sequence(
                    "(SELECT ",
                    call,
                    " FROM ",
                    source.sql,
                    " WHERE ",
                    self._plain.equality(source.scope, outer),
                    ")",
                )
            return sequence("(", self.query(outer, [type_], limit=" LIMIT 1").sql, ")")
        if dice.chance(0.4):
            return sequence("(", dice.maybe(0.5, "NOT "), "EXISTS (", self.query(outer).sql, "))")
        types = [self._plain.type(scope) for _ in range(dice.pick(1, 1, 1, 2))]
        left = commas(self._plain.of(each, scope, 1) for each in types)
        test = self._plain.fill(["{not}IN", "{cmp} {any}"], [])
        return sequence("((", left, ") ", test, " (", self.query(outer, types).sql, "))")
