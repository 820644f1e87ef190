"""Random partition keys, and trees of partitions."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import count, pairwise

from . import vocabulary
from .expressions import Dice
from .schema import Column
from .server import Server

# The hash of these types is not PostgreSQL's, so their rows would lie in other partitions.
UNHASHED = ("mood", "jsonb")


@dataclass(frozen=True, slots=True)
class Key:
    strategy: str
    parts: tuple[Column, ...]
    """The name of a part may be an expression."""

    def __str__(self) -> str:
        return f" PARTITION BY {self.strategy} ({', '.join(part.name for part in self.parts)})"


class Partitions:
    """Partitions the tables of one script, each by some of the columns that it offers."""

    def __init__(self, dice: Dice, postgres: Server) -> None:
        self._dice = dice
        self._postgres = postgres
        self._numbers = count(100)
        self._offered: Sequence[Column] = ()
        self._key: Key | None = None

    def clause(self, offered: Sequence[Column]) -> str:
        """PARTITION BY for the table that is created next."""
        self._offered = offered
        self._key = self._new_key()
        return str(self._key)

    def of(self, table: str, columns: Sequence[str]) -> Iterator[str]:
        """The partitions of that table."""
        if self._key:
            yield from self._below(table, self._key, columns, depth=1)

    def _new_key(self) -> Key:
        parts = self._dice.subset(self._offered, 2)
        strategies = ["RANGE", "RANGE"] + ["LIST"] * (len(parts) == 1)
        strategies += ["HASH"] * all(part.type not in UNHASHED for part in parts)
        return Key(self._dice.choice(strategies), tuple(parts))

    def _below(self, parent: str, key: Key, columns: Sequence[str], depth: int) -> Iterator[str]:
        dice = self._dice
        for bound in self._bounds(key):
            name = f"p{next(self._numbers)}"
            own = self._new_key() if depth < 3 and dice.chance(0.15) else None
            if dice.chance(0.7):
                yield f"CREATE TABLE {name} PARTITION OF {parent} {bound}{own or ''}"
            else:
                # It has its columns in another order, and a gap in their numbers.
                shuffled = ", ".join(dice.sample([*columns, "1 AS gone"], len(columns) + 1))
                yield f"CREATE TABLE x{name} AS SELECT {shuffled} FROM {parent} WITH NO DATA"
                yield f"ALTER TABLE x{name} DROP gone"
                yield from self._required(parent, f"x{name}")
                yield f"ALTER TABLE {parent} ATTACH PARTITION x{name} {bound}"
                # The attachment fails if the parent has checks or generated columns.
                yield f"CREATE TABLE {name} PARTITION OF {parent} {bound}"
                continue
            if own:
                yield from self._below(name, own, columns, depth + 1)
            elif dice.chance(0.3):
                yield f"CREATE INDEX ON {name} ({', '.join(dice.subset(columns, 2))})"

    def _required(self, parent: str, table: str) -> Iterator[str]:
        answer = self._postgres.require(f"""
            SELECT attname FROM pg_attribute
            WHERE attrelid = to_regclass('{parent}') AND attnum > 0 AND attnotnull""")
        for (name,) in answer.rows:
            yield f"ALTER TABLE {table} ALTER {name} SET NOT NULL"

    def _bounds(self, key: Key) -> list[str]:
        dice = self._dice
        if key.strategy == "HASH":
            slots = dice.pick([(1, 0)], [(3, 0), (3, 1), (3, 2)], [(2, 0), (4, 1), (4, 3)])
            return [f"FOR VALUES WITH (MODULUS {m}, REMAINDER {r})" for m, r in slots]
        if key.strategy == "LIST":
            values = [*self._values(key.parts[0].type), "NULL"]
            dice.shuffle(values)
            lists = [values[start : start + dice.randint(1, 2)] for start in (0, 2, 4)]
            bounds = [f"FOR VALUES IN ({', '.join(listed)})" for listed in lists if listed]
        else:
            pairs = (pair for pair in pairwise(self._ends(key)) if dice.chance(0.85))
            bounds = [f"FOR VALUES FROM ({start}) TO ({end})" for start, end in pairs]
        bounds.append("DEFAULT")
        dice.shuffle(bounds)
        return bounds

    def _ends(self, key: Key) -> list[str]:
        """Some ends of ranges, in ascending order."""
        dice, (first, *rest) = self._dice, key.parts
        ends = [", ".join(["MINVALUE"] * len(key.parts))]
        for value in self._values(first.type):
            further = ["MINVALUE", *self._values(rest[0].type), "MAXVALUE"] if rest else []
            ends += [f"{value}, {second}" for second in further] or [value]
        ends.append(", ".join(["MAXVALUE"] * len(key.parts)))
        return [ends[at] for at in sorted(dice.sample(range(len(ends)), min(5, len(ends))))]

    def _values(self, type_: str) -> list[str]:
        """The constants of a type as literals, in ascending order."""
        rows = ", ".join(f"('{text}'::{type_})" for text in vocabulary.CONSTANTS[type_])
        answer = self._postgres.require(
            f"SELECT quote_literal(v) FROM (VALUES {rows}) t (v) GROUP BY v ORDER BY v"
        )
        return [literal or "" for (literal,) in answer.rows]
