"""Random INSERT, UPDATE and DELETE."""

from .expressions import Dice, Expressions
from .queries import Queries
from .schema import Column, Relation, Scope
from .tree import Node, Sql, Statement, commas, optional, sequence, some_of

MAX_ROWS = 12
"""The number of different values of `id`."""


class Writes:
    """Makes one statement that writes a table."""

    def __init__(
        self, dice: Dice, table: Relation, relations: list[Relation], budget: int = 2
    ) -> None:
        self._dice = dice
        self._table = table
        self._tables = [relation for relation in relations if relation.name.startswith("t")]
        self._queries = Queries(dice, relations, budget)
        self._expressions = self._queries.expressions
        self._plain = Expressions(dice)

    def statement(self) -> Statement:
        dice, name = self._dice, self._table.name
        sql = dice.choices([self._insert, self._update, self._delete], [5, 4, 1])[0]()
        if dice.chance(0.1):
            # The main query must still see the old rows.
            sql = sequence("WITH w AS (", sql, f" RETURNING t.*) TABLE w UNION ALL TABLE {name}")
        elif dice.chance(0.6):
            scope = self._table.scope("t")
            extra = self._expressions.of(self._plain.type(scope), scope)
            sql = sequence(sql, optional(" RETURNING t.*", optional(", ", extra)))
        return Statement(sql, may_violate_several=True)

    def load(self, rows: int) -> Statement:
        columns = list(self._table.with_roles("iurc").columns)
        skip = " ON CONFLICT DO NOTHING" if rows > 1 else ""
        sql = sequence(self._into(columns), self._values(columns, rows), skip)
        return Statement(sql, may_violate_several=rows > 1)

    def _into(self, columns: list[Column]) -> str:
        return f"INSERT INTO {self._table.name} AS t ({', '.join(c.name for c in columns)}) "

    def _literal(self, column: Column) -> str:
        if column.name == "id":
            return str(self._dice.randrange(MAX_ROWS))
        if column.name.startswith("r"):
            return self._dice.pick("NULL", "NULL", "0", "1", "2")
        return "DEFAULT" if self._dice.chance(0.05) else self._plain.literal(column.type, 0.15)

    def _values(self, columns: list[Column], count: int) -> Node:
        rows = (f"({', '.join(map(self._literal, columns))})" for _ in range(count))
        return sequence("VALUES ", some_of(rows))

    def _insert(self) -> Node:
        dice = self._dice
        key, *others = self._table.with_roles("iurc").columns
        columns = [key, *(column for column in others if dice.chance(0.85))]
        if dice.chance(0.7):
            source = self._values(columns, dice.randint(1, 3))
        else:
            query = self._queries.query([], limit=" LIMIT 3")
            scope = query.named("s").scope("s")
            items = [self._plain.fill([f"abs(coalesce({{int}}, 9)) % {MAX_ROWS}"], scope)]
            items += [self._plain.storable(column.type, scope) for column in columns[1:]]
            # The order decides which of two conflicting rows is kept.
            source = sequence(
                "SELECT ",
                commas(items),
                " FROM (",
                query.sql,
                ") s ORDER BY ",
                self._plain.total_order(scope),
            )
        conflict = dice.maybe(0.8, " ON CONFLICT DO NOTHING")
        if dice.chance(0.4):
            scope = self._table.scope("t") + self._table.with_roles("iurc").scope("excluded")
            conflict = optional(
                " ON CONFLICT (id) DO UPDATE",
                self._set("rc", scope),
                self._queries.where(scope, 0.3),
            )
        return sequence(self._into(columns), source, conflict)

    def _set(self, roles: str, scope: Scope) -> Sql:
        dice, candidates = self._dice, self._table.with_roles(roles).columns
        if not candidates:
            return " SET id = t.id"
        columns = dice.subset(candidates, 2)
        values: list[Sql] = [
            self._literal(column)
            if column.name[0] in "ir" or dice.chance(0.3)
            else self._expressions.storable(column.type, scope)
            for column in columns
        ]
        if dice.chance(0.15):
            return sequence(
                " SET (", commas(c.name for c in columns), ") = ROW(", commas(values), ")"
            )
        pairs = zip(columns, values, strict=True)
        return sequence(" SET ", some_of(sequence(c.name, " = ", value) for c, value in pairs))

    def _rows(self, keyword: str) -> tuple[Sql, Scope]:
        """The clauses that choose rows. A join finds at most one partner for each."""
        scope = self._table.scope("t")
        if self._dice.chance(0.75):
            return self._queries.where(scope, 0.95), scope
        other = self._dice.choice(self._tables)
        join = sequence(f" {keyword} {other.name} o WHERE o.id = ", self._plain.of("int", scope, 1))
        scope += other.scope("o")
        return sequence(
            join, self._dice.maybe(0.5, " AND ", self._expressions.condition(scope))
        ), scope

    def _update(self) -> Node:
        head = f"UPDATE {self._table.name} t"
        if self._dice.chance(0.3):
            # Keys change in one row at a time: in more, a collision depends on their order.
            row = f" WHERE id = {self._dice.randrange(MAX_ROWS)}"
            return sequence(head, self._set("iurc", self._table.scope("t")), row)
        rows, scope = self._rows("FROM")
        return sequence(head, self._set("rc", scope), rows)

    def _delete(self) -> Node:
        return sequence(f"DELETE FROM {self._table.name} t", self._rows("USING")[0])
