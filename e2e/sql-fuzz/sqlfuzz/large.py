"""Tables with enough rows for statistics, indexes and join orders to matter."""

from itertools import count

from . import vocabulary
from .expressions import Dice, Expressions
from .partitions import Partitions
from .schema import Column, Relation
from .tree import Node, Sql, commas, optional, sequence, some_of

SIZES = [250, 8, 120, 40]
"""The rows of the tables of a script."""

# A prime above all sizes: multiples of different row numbers have different remainders.
PRIME = 251

# More values than the constants, among which these still occur.
SPREAD = {
    "int": "{} - 2",
    "bigint": "{} - 1",
    "numeric": "({} - 2) * 0.50",
    "float8": "{} * 0.25",
    "text": "(ARRAY['a', 'ab', 'b', 'A'])[i % 4 + 1] || {}",
    "date": "date '2024-02-20' + {}",
    "timestamp": "timestamp '2024-02-28' + {} * interval '6 hours'",
}

INDEXED_EXPRESSIONS = {
    "int": ["({} + 1)", "({} % 3)", "abs({})", "coalesce({}, 0)"],
    "text": ["lower({})", "length({})", "({} || 'b')"],
    "timestamp": ["({}::date)"],
    "jsonb": ["({} ->> 'a')"],
}


class LargeTables:
    """Makes the tables of one script, their rows and their indexes."""

    def __init__(self, dice: Dice) -> None:
        self._dice = dice
        self._expressions = Expressions(dice)
        self._numbers = count(10)
        self._rows: dict[str, Node] = {}

    def table(self, partitions: Partitions | None) -> Node:
        dice, size = self._dice, SIZES[len(self._rows)]
        name, unique = f"t{next(self._numbers)}", f"u{next(self._numbers)}"
        types = ["int", *(self._expressions.type([]) for _ in range(dice.randint(2, 4)))]
        columns = [Column(f"c{next(self._numbers)}", type_) for type_ in types]
        # The first column has no NULLs at times, which allows more rewrites.
        is_required = dice.chance(0.4)
        keys = ["PRIMARY KEY (id)"] * 3 + ["UNIQUE (id)"]
        keys += [f"PRIMARY KEY ({columns[0].name}, id), UNIQUE (id)"] * 2 * is_required
        elements = ["id int NOT NULL", f"{unique} int"]
        values = ["i", self._with_nulls(f"i * {dice.randrange(1, PRIME)} % {PRIME}")]
        for column in columns:
            declaration = dice.choice(vocabulary.DECLARATIONS.get(column.type, [column.type]))
            has_nulls = not (is_required and column is columns[0])
            elements.append(f"{column.name} {declaration}{'' if has_nulls else ' NOT NULL'}")
            value = self._value(column.type)
            values.append(self._with_nulls(value) if has_nulls else value)
        # The parts of the sum let a script shrink to fewer rows.
        parts = [optional(f" + {size >> shift}") for shift in range(1, size.bit_length())]
        self._rows[name] = sequence(
            f"INSERT INTO {name} SELECT ",
            commas(values),
            " FROM generate_series(0, 0",
            *parts,
            ") i ORDER BY i ON CONFLICT DO NOTHING",
        )
        key, clause = dice.choice(keys), ""
        if partitions and dice.chance(0.3):
            clause = partitions.clause([Column("id", "int")])
        elif partitions:
            # A unique key has all columns of the partition keys, and so allows no expression there.
            offered = dice.subset(columns, 3)
            key = f"UNIQUE NULLS NOT DISTINCT (id, {', '.join(it.name for it in offered)})"
            if dice.chance(0.2):
                key = "CHECK (true)"
                offered.append(Column(f"({columns[0].name} % 3)", "int"))
            clause = partitions.clause(offered)
        return sequence(f"CREATE TABLE {name} (", commas([*elements, key]), ")", clause)

    def rows(self, table: Relation) -> Node:
        """Inserts those of the table's first rows that are missing."""
        return self._rows[table.name]

    def _number(self, limit: int) -> str:
        """A number below the limit for row i, either evenly spread or mostly small."""
        number = f"i * {self._dice.randrange(1, PRIME)} % {PRIME} % {limit}"
        return f"({number} / (i % 5 + 1))" if self._dice.chance(0.3) else f"({number})"

    def _value(self, type_: str) -> str:
        if type_ in SPREAD and self._dice.chance(0.5):
            return SPREAD[type_].format(self._number(self._dice.pick(5, 12, 40, 200)))
        constants = vocabulary.CONSTANTS[type_]
        cases = " ".join(f"WHEN {i} THEN '{value}'" for i, value in enumerate(constants))
        return f"(CASE {self._number(len(constants))} {cases} END)::{type_}"

    def _with_nulls(self, value: str) -> str:
        period = self._dice.pick(2, 7, 7, 31, PRIME)
        return f"CASE WHEN i % {period} <> {self._dice.randrange(period)} THEN {value} END"

    def index(self, table: Relation) -> Node:
        """Mostly of the plain forms that a planner can match with a query."""
        dice = self._dice
        # Writes of several rows leave these columns alone, so their order causes no collisions.
        is_unique = dice.chance(0.15)
        candidates = table.with_roles("iu") if is_unique else table
        keys: list[Sql] = []
        for column in dice.subset(candidates.columns, 3):
            forms = [] if is_unique else INDEXED_EXPRESSIONS.get(column.type, [])
            key = dice.choice(forms) if forms and dice.chance(0.2) else "{}"
            keys.append(key.format(column.name) + dice.direction())
        included = ", ".join(column.name for column in dice.subset(table.columns, 2))
        return sequence(
            f"CREATE {'UNIQUE ' * is_unique}INDEX i{next(self._numbers)} ON {table.name} (",
            some_of(keys),
            ")",
            dice.maybe(0.25, f" INCLUDE ({included})"),
            dice.maybe(
                0.25, " WHERE ", self._expressions.indexable(dice.choice(candidates.scope()))
            ),
        )
