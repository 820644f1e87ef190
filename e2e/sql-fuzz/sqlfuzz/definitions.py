"""Random tables, indexes and views, and changes of them."""

from itertools import count

from . import vocabulary
from .expressions import Dice, Expressions
from .partitions import Partitions
from .queries import Queries
from .schema import Column, Relation
from .tree import Node, Sql, descendants, optional, sequence, some_of


class Definitions:
    """Makes the DDL of one script."""

    def __init__(self, dice: Dice) -> None:
        self._dice = dice
        self._expressions = Expressions(dice)
        self._numbers = count(10)
        self._drops: list[str] = []

    def _name(self, initial: str) -> str:
        return f"{initial}{next(self._numbers)}"

    def _declaration(self, type_: str) -> str:
        return self._dice.choice(vocabulary.DECLARATIONS.get(type_, [type_]))

    def _column(self, initial: str) -> tuple[Column, Node]:
        dice = self._dice
        column = Column(self._name(initial), self._expressions.type([]))
        default = dice.maybe(
            0.3, " DEFAULT ", self._expressions.literal(column.type), dice.maybe(0.1, " NOT NULL")
        )
        return column, sequence(f"{column.name} {self._declaration(column.type)}", default)

    def _generated(self, table: Relation) -> Node:
        type_ = self._expressions.type(table.scope())
        scope = table.with_roles("iuc").scope()
        value = self._expressions.storable(type_, scope)
        # PostgreSQL 15 folds constants here before it has assigned collations, and then fails.
        if any(node.type == "text" for node in descendants(value)):
            value = self._expressions.fill(["coalesce({T}, {T})"], scope, 0, type_)
        return sequence(f"{self._name('g')} {type_} GENERATED ALWAYS AS (", value, ") STORED")

    def _check(self, table: Relation) -> Node:
        name = self._name("k")
        self._drops.append(f"ALTER TABLE {table.name} DROP CONSTRAINT {name}")
        return sequence(
            f"CONSTRAINT {name} CHECK (id < 10 OR ", self._expressions.condition(table.scope()), ")"
        )

    def table(self, others: list[Relation], partitions: Partitions | None) -> Node:
        dice = self._dice
        made = [self._column(initial) for initial in "cu" + "c" * dice.randrange(4)]
        table = Relation(self._name("t"), (Column("id", "int"), *(column for column, _ in made)))
        composite = f"UNIQUE, PRIMARY KEY ({table.columns[1].name}, id)"
        key = dice.choices(["PRIMARY KEY", "NOT NULL UNIQUE", composite], [5, 2, 1])[0]
        elements: list[Sql] = [f"id int {key}"]
        elements += [sql for _, sql in made]
        # With two foreign keys, the outcome could depend on the order of their actions.
        if others and dice.chance(0.3):
            on_delete, on_update = dice.choices(
                ["CASCADE", "SET NULL", "RESTRICT", "NO ACTION"], k=2
            )
            elements.append(
                sequence(
                    f"{self._name('r')} int",
                    optional(
                        f" REFERENCES {dice.choice(others).name} (id)",
                        f" ON DELETE {on_delete} ON UPDATE {on_update}",
                        dice.maybe(0.2, " INITIALLY DEFERRED"),
                    ),
                )
            )
        if dice.chance(0.2):
            elements.append(self._generated(table))
        if dice.chance(0.2):
            elements.append(self._check(table))
        if dice.chance(0.2):
            elements.append(
                f"UNIQUE {dice.pick('', 'NULLS NOT DISTINCT ')}({table.columns[2].name})"
            )
        clause = partitions.clause(table.columns[:1]) if partitions else ""
        return sequence(f"CREATE TABLE {table.name} (", some_of(elements), ")", clause)

    def index(self, table: Relation) -> Node:
        dice, name = self._dice, self._name("i")
        self._drops.append(f"DROP INDEX {name}")
        unique = "UNIQUE " if dice.chance(0.15) else ""
        scope = (table.with_roles("iu") if unique else table).scope()
        keys = [
            sequence("(", self._expressions.of(key.type, scope), ")")
            if dice.chance(0.2)
            else key.sql
            for key in dice.subset(scope, 3)
        ]
        return sequence(
            f"CREATE {unique}INDEX {name} ON {table.name} (",
            some_of(sequence(key, dice.direction()) for key in keys),
            ")",
            dice.maybe(0.15, f" INCLUDE ({dice.choice(table.columns).name})"),
            dice.maybe(0.25, " WHERE ", self._expressions.condition(scope)),
        )

    def derived(self, relations: list[Relation]) -> Node:
        """A view, or a snapshot of a query that is never written."""
        kind, initial = ("VIEW", "v") if self._dice.chance(0.8) else ("TABLE", "s")
        name = self._name(initial)
        self._drops.append(f"DROP {kind} {name}{self._dice.pick('', ' CASCADE')}")
        budget = self._dice.randrange(3)
        query = Queries(self._dice, relations, budget).query(
            [], limit=" LIMIT 12" if budget > 1 else ""
        )
        return sequence(f"CREATE {kind} {name} AS ", query.sql)

    def change(self, table: Relation) -> Sql:
        dice = self._dice
        cascade = dice.pick("", " CASCADE")
        match dice.randrange(16):
            case 0:
                return f"{dice.pick('DROP TABLE', 'TRUNCATE')} {table.name}{cascade}"
            case 1 | 2 if self._drops:
                return self._drops.pop(dice.randrange(len(self._drops)))
            case 3:
                action: Sql = f"RENAME TO {self._name('t')}"
            case 4:
                action = sequence("ADD ", self._check(table), dice.maybe(0.3, " NOT VALID"))
            case 5:
                action = sequence("ADD ", self._generated(table))
            case number if number > 7 and len(table.columns) > 1:
                action = self._change_column(table, dice.choice(table.columns[1:]), cascade)
            case _:
                action = sequence("ADD ", self._column("c")[1])
        return sequence(f"ALTER TABLE {table.name} ", action)

    def _change_column(self, table: Relation, column: Column, cascade: str) -> Sql:
        dice, alter = self._dice, f"ALTER {column.name}"
        match dice.randrange(6):
            case 0:
                return f"DROP {column.name}{cascade}"
            case 1:
                return f"{alter} {dice.pick('SET NOT NULL', 'DROP NOT NULL', 'DROP DEFAULT')}"
            case 2:
                return sequence(
                    f"{alter} SET DEFAULT ", self._expressions.storable(column.type, [])
                )
            case 3 | 4 if column.name[0] in "uc":
                using = self._expressions.storable(column.type, table.scope())
                return sequence(
                    f"{alter} TYPE {self._declaration(column.type)}",
                    dice.maybe(0.6, " USING ", using),
                )
            case _:
                return f"RENAME {column.name} TO {self._name(column.name[0])}"
