"""Random expressions of a given type."""

import re
from collections.abc import Callable, Sequence
from random import Random
from typing import TypeVar

from . import vocabulary
from .schema import Scope, Value
from .tree import Node, Sql, commas, optional, sequence, some_of, typed

T = TypeVar("T")
PLACEHOLDER = re.compile(r"\{(.+?)\}")
NUMBERS = ["int", "bigint", "numeric", "float8"]
TIMES = ["date", "timestamp", "timestamptz"]


class Dice(Random):
    def chance(self, probability: float) -> bool:
        return self.random() < probability

    def pick(self, *items: T) -> T:
        return self.choice(items)

    def subset(self, items: Sequence[T], limit: int) -> list[T]:
        """At least one item, in any order."""
        return self.sample(items, self.randint(1, min(limit, len(items))))

    def times(self, limit: int) -> range:
        return range(self.randint(1, limit))

    def maybe(self, probability: float, *parts: Sql) -> Sql:
        return optional(*parts) if self.chance(probability) else ""

    def direction(self) -> str:
        return self.pick("", "", " DESC", " NULLS FIRST", " DESC NULLS LAST")


class Expressions:
    def __init__(
        self, dice: Dice, subquery: Callable[[str, Scope], Sql | None] | None = None
    ) -> None:
        self.dice = dice
        self._subquery = subquery

    def type(self, scope: Scope) -> str:
        if scope and self.dice.chance(0.85):
            return self.dice.choice(scope).type
        return self.dice.choice(vocabulary.WEIGHTED_TYPES)

    def literal(self, type_: str, nulls: float = 0.1) -> str:
        """A constant that takes its type from where it stands."""
        if self.dice.chance(nulls):
            return "NULL"
        value = self.dice.choice(vocabulary.CONSTANTS[type_])
        return value if type_ in NUMBERS or type_ == "bool" else f"'{value}'"

    def constant(self, type_: str) -> str:
        literal = self.literal(type_)
        literal = f"({literal})" if literal.startswith("-") else literal
        is_typed = type_ in ("int", "numeric", "bool") and literal != "NULL"
        return literal if is_typed else f"{literal}::{type_}"

    def of(self, type_: str, scope: Scope, depth: int = 2) -> Node:
        dice = self.dice
        if (
            depth > 0
            and self._subquery
            and dice.chance(0.08)
            and (subquery := self._subquery(type_, scope))
        ):
            return typed(type_, subquery)
        if depth > 0 and dice.chance(0.85 if type_ == "bool" else 0.5):
            if dice.chance(0.2) or type_ not in vocabulary.OPERATIONS:
                return typed(type_, self.fill(vocabulary.CONDITIONALS, scope, depth - 1, type_))
            return typed(type_, self.fill(vocabulary.OPERATIONS[type_], scope, depth - 1))
        values = [value.sql for value in scope if value.type == type_]
        return typed(
            type_, dice.choice(values) if values and dice.chance(0.8) else self.constant(type_)
        )

    def fill(self, templates: list[str], scope: Scope, depth: int = 1, generic: str = "") -> Node:
        """One of the templates, with its placeholders replaced."""
        generic = generic or self.type(scope)
        parts: list[Sql] = []
        for index, part in enumerate(PLACEHOLDER.split(self.dice.choice(templates))):
            if index % 2 == 0:
                parts.append(part)
            elif part in vocabulary.WORDS:
                parts.append(self.dice.choice(vocabulary.WORDS[part]))
            else:
                parts.append(self.of(generic if part == "T" else part, scope, depth))
        return sequence(*parts)

    def storable(self, type_: str, scope: Scope) -> Node:
        return self.fill([vocabulary.BOUNDED.get(type_, "{T}")], scope, 2, type_)

    def condition(self, scope: Scope) -> Node:
        """A predicate, mostly of a form that planners treat specially."""
        dice = self.dice
        if dice.chance(0.25):
            connective = dice.pick(" AND ", " OR ", " OR ")
            return typed("bool", "(", self.condition(scope), connective, self.condition(scope), ")")
        if self._subquery and dice.chance(0.25) and (subquery := self._subquery("bool", scope)):
            return typed("bool", subquery)
        if len(scope) > 1 and dice.chance(0.08):
            return typed("bool", "(", self.row_comparison(dice.sample(scope, 2)), ")")
        if scope and dice.chance(0.6):
            return typed("bool", "(", self.indexable(dice.choice(scope)), ")")
        return self.of("bool", scope)

    def _comparable(self, type_: str) -> str:
        """A constant to compare with a value of this type, at times of another type."""
        dice = self.dice
        if type_ in TIMES and dice.chance(0.3):
            return self.constant(dice.choice(TIMES))
        if type_ in NUMBERS and dice.chance(0.3):
            return dice.pick(self.literal, self.constant)(dice.choice(NUMBERS))
        return self.literal(type_, 0.05)

    def one_of_few(self, value: Value) -> Node:
        """A test after which an index can also serve its next column."""
        a, b = (self._comparable(value.type) for _ in range(2))
        return sequence(value.sql, self.dice.pick(*[f" = {a}"] * 3, f" IN ({a}, {b})", " IS NULL"))

    def row_comparison(self, values: Scope) -> Node:
        a, b = (", ".join(self._comparable(value.type) for value in values) for _ in range(2))
        test = self.dice.pick(*(f"{operator} ({a})" for operator in ["=", "<", "<=", ">", ">="]))
        test = f"IN (({a}), ({b}))" if self.dice.chance(0.15) else test
        return sequence("(", commas(value.sql for value in values), f") {test}")

    def indexable(self, value: Value) -> Node:
        dice, type_ = self.dice, value.type
        a, b, c = (self._comparable(type_) for _ in range(3))
        operator, negation = dice.choice(vocabulary.WORDS["cmp"]), dice.pick("", "NOT ")
        if dice.chance(0.15):
            return sequence(f"{self.constant(type_)} {operator} ", value.sql)
        tests = [
            f"{operator} {a}",
            f"{dice.pick('<', '<=', '>', '>=')} {a}",
            f"IS {negation}NULL",
            f"{negation}IN ({a}, {b}, {c})",
            f"{negation}BETWEEN {a} AND {b}",
        ]
        if type_ == "text":
            tests += [f"LIKE {dice.choice(vocabulary.WORDS['like'])}"] * 2
        if type_ != "int[]":
            elements = ", ".join(self.constant(type_) for _ in range(3))
            tests.append(f"{operator} {dice.pick('ANY', 'ANY', 'ALL')} (ARRAY[{elements}])")
        return sequence(value.sql, " ", dice.choice(tests))

    def equality(
        self, left: Scope, right: Scope, operator: str = "=", *, is_hashable: bool = False
    ) -> Sql:
        """PostgreSQL needs a hashable one for a full join with further conditions."""
        kinds = [NUMBERS] if is_hashable else [NUMBERS, TIMES]
        pairs = [
            (a, b)
            for a in left
            for b in right
            if a.type == b.type or any(a.type in kind and b.type in kind for kind in kinds)
        ]
        if not pairs:
            return "true"
        a, b = self.dice.choice(pairs)
        return sequence(a.sql, f" {operator} ", b.sql)

    def total_order(self, scope: Scope) -> Node:
        """Sort keys under which only identical rows are peers."""
        values = self.dice.sample(scope, len(scope))
        return commas(sequence(value.sql, self.dice.direction()) for value in values)

    def aggregate(self, scope: Scope) -> Value:
        dice = self.dice
        only = optional(" FILTER (WHERE ", self.condition(scope), ")") if dice.chance(0.2) else ""
        match dice.randrange(10):
            case 0:
                call = self.fill(vocabulary.STATISTICS, scope)
                return Value(sequence("round(", call, only, ", 2)"), "numeric")
            case 1:
                type_, start = dice.pick(
                    ("text", "string_agg({text}, ','"),
                    ("int[]", "array_agg({int}::int"),
                    ("jsonb", "jsonb_agg({text}"),
                )
                call = sequence(
                    self.fill([start], scope), " ORDER BY ", self.total_order(scope), ")"
                )
            case 2:
                type_ = self.type(scope)
                template = "percentile_disc({fraction}) WITHIN GROUP (ORDER BY {T})"
                call = self.fill([template], scope, 1, type_)
            case _:
                plain = self.plain_aggregate(scope)
                type_, call = plain.type, sequence(plain.sql)
        return Value(sequence(call, only), type_)

    def plain_aggregate(self, scope: Scope) -> Value:
        type_ = self._aggregate_type(scope)
        return Value(self.fill(vocabulary.AGGREGATES[type_], scope), type_)

    def _aggregate_type(self, scope: Scope) -> str:
        type_ = self.type(scope)
        return type_ if type_ in vocabulary.AGGREGATES and self.dice.chance(0.7) else "bigint"

    def window(self, scope: Scope, is_positional: bool) -> Value:
        """A call of a window function. Only a positional one tells peers apart."""
        dice = self.dice
        if dice.chance(0.5):
            type_ = self._aggregate_type(scope)
            # FILTER cannot refer to the aggregates of a grouped query.
            columns = [value for value in scope if "(" not in str(value.sql)]
            templates = [call.replace("{distinct}", "") for call in vocabulary.AGGREGATES[type_]]
            call = sequence(
                self.fill(templates, scope),
                dice.maybe(0.2, " FILTER (WHERE ", self.condition(columns), ")"),
            )
        elif not is_positional:
            type_, call = "bigint", sequence(dice.pick("rank()", "dense_rank()"))
        elif dice.chance(0.3):
            type_, call = dice.pick(
                ("bigint", sequence("row_number()")), ("int", sequence("ntile(3)"))
            )
        else:
            type_ = self.type(scope)
            call = self.fill(vocabulary.POSITIONAL, scope, 1, type_)
        partition = dice.maybe(
            0.5, "PARTITION BY ", some_of(key.sql for key in dice.subset(scope, 2))
        )
        if is_positional:
            order: Sql = sequence(" ORDER BY ", self.total_order(scope), self._frame("ROWS"))
        else:
            key = dice.choice(scope)
            units = "RANGE" if key.type in NUMBERS and dice.chance(0.6) else "GROUPS"
            order = dice.maybe(0.8, " ORDER BY ", key.sql, dice.direction(), self._frame(units))
        return Value(sequence("(", call, " OVER (", partition, order, "))"), type_)

    def _frame(self, units: str) -> Sql:
        dice = self.dice
        bounds = [
            "UNBOUNDED PRECEDING",
            "{small} PRECEDING",
            "CURRENT ROW",
            "{small} FOLLOWING",
            "UNBOUNDED FOLLOWING",
        ]
        start = dice.randrange(4)
        end = dice.randint(max(start, 1), 4)
        frame = self.fill([f" {units} BETWEEN {bounds[start]} AND {bounds[end]}"], [])
        return dice.maybe(
            0.7, frame, dice.maybe(0.3, " EXCLUDE ", dice.pick("CURRENT ROW", "GROUP", "TIES"))
        )
