"""The statements of one seed."""

from collections.abc import Iterable, Iterator

from psycopg.pq import TransactionStatus

from . import vocabulary
from .calls import SETUP, Calls
from .definitions import Definitions
from .expressions import Dice, Expressions
from .large import SIZES, LargeTables
from .partitions import Partitions
from .plans import Plans
from .queries import Queries
from .schema import Index, Relation, read_indexes, read_relations
from .server import Server
from .tree import Sql, Statement, sequence
from .writes import Writes


def script_of(seed: int, postgres: Server) -> Iterable[Statement]:
    if seed % 5 == 0:
        return script_of_calls(seed)
    return Script(seed, postgres) if seed % 2 else PlannerScript(seed, postgres)


def script_of_calls(seed: int) -> Iterator[Statement]:
    calls = Calls(Dice(seed))
    yield from map(Statement, SETUP)
    for _ in range(12):
        yield from calls.transaction()
        for _ in range(3):
            yield calls.query()


class Script:
    """Each statement must have run on PostgreSQL before the next one is asked for."""

    STEPS = 220
    TABLES = 3

    def __init__(self, seed: int, postgres: Server) -> None:
        self._dice = Dice(seed)
        self._postgres = postgres
        self._definitions = Definitions(self._dice)
        self._relations: list[Relation] = []
        self._savepoints = 0
        self._partitions = Partitions(self._dice, postgres) if seed % 3 == 0 else None

    @property
    def _tables(self) -> list[Relation]:
        return [relation for relation in self._relations if relation.name.startswith("t")]

    def __iter__(self) -> Iterator[Statement]:
        yield Statement("CREATE TYPE mood AS ENUM ('sad', 'ok', 'glad')")
        for _ in range(self.STEPS):
            if self._postgres.status == TransactionStatus.INERROR:
                yield from self._change(self._transaction_control())
            elif len(self._tables) < self.TABLES:
                yield from self._new_table()
            else:
                yield from self._step(self._dice.choice(self._tables))
        yield from self._change("COMMIT")
        for relation in self._relations:
            yield Statement(f"TABLE {relation.name}")

    def _change(self, sql: Sql) -> Iterator[Statement]:
        """A statement after which there may be other relations."""
        yield Statement(sql, may_violate_several=" TYPE " in str(sql))
        if self._postgres.status != TransactionStatus.INERROR:
            self._relations = read_relations(self._postgres)

    def _new_table(self) -> Iterator[Statement]:
        old = self._tables
        yield from self._change(self._definitions.table(old, self._partitions))
        for table in self._tables:
            if table not in old:
                yield from self._add_partitions(table)
                for _ in range(self._dice.randrange(3)):
                    yield Statement(self._definitions.index(table))
                for rows in (1, 4, 4, 4):
                    yield Writes(self._dice, table, self._relations).load(rows)

    def _add_partitions(self, table: Relation) -> Iterator[Statement]:
        # A failure would end a transaction block, and with it the table.
        if self._partitions and self._postgres.status == TransactionStatus.IDLE:
            for sql in self._partitions.of(table.name, [column.name for column in table.columns]):
                yield from self._change(sql)

    def _step(self, table: Relation) -> Iterator[Statement]:
        dice, relations = self._dice, self._relations
        weights = {
            "query": 56,
            "lookup": 6,
            "fallible": 4,
            "write": 18,
            "load": 3,
            "index": 1,
            "analyze": 2,
            "derived": 2,
            "change": 4,
        }
        weights["control"] = 2 if self._postgres.status == TransactionStatus.IDLE else 15
        match dice.choices(list(weights), list(weights.values()))[0]:
            case "query":
                yield Queries(dice, relations, budget=dice.randint(1, 4)).statement()
            case "lookup":
                yield self._lookup(table)
            case "fallible":
                yield Statement(
                    sequence("SELECT ", Expressions(dice).fill(vocabulary.FALLIBLE, []))
                )
            case "write":
                yield Writes(dice, table, relations).statement()
            case "load":
                yield Writes(dice, table, relations).load(dice.pick(1, 4))
            case "index":
                yield Statement(self._definitions.index(table))
            case "analyze":
                yield Statement(f"ANALYZE {table.name}")
            case "derived":
                yield from self._change(self._definitions.derived(relations))
            case "change":
                yield from self._change(self._definitions.change(table))
            case _:
                yield from self._change(self._transaction_control())

    def _lookup(self, table: Relation) -> Statement:
        """A query with parameters, whose filter and order an index may serve."""
        dice = self._dice
        columns = dice.subset(table.columns, 2)
        tests = [
            f"{column.name} {dice.choice(vocabulary.WORDS['cmp'])} ${number}"
            for number, column in enumerate(columns, 1)
        ]
        keys = ", ".join(column.name + dice.direction() for column in columns)
        sql = sequence(
            f"SELECT {', '.join(column.name for column in columns)} FROM {table.name}",
            f" WHERE {dice.pick(' AND ', ' OR ').join(tests)} ORDER BY {keys}",
            dice.maybe(0.5, " LIMIT 2"),
            dice.maybe(0.1, " FOR UPDATE"),
        )
        values = tuple(dice.choice(vocabulary.CONSTANTS[column.type]) for column in columns)
        return Statement(sql, is_ordered=True, parameters=values)

    def _transaction_control(self) -> str:
        if self._postgres.status == TransactionStatus.IDLE:
            self._savepoints = 0
            return self._dice.pick(
                "BEGIN", "BEGIN", "START TRANSACTION ISOLATION LEVEL SERIALIZABLE"
            )
        choices = ["COMMIT", "ROLLBACK", *["ROLLBACK TO s"] * 3 * self._savepoints]
        if self._postgres.status == TransactionStatus.INTRANS:
            choices += ["SAVEPOINT s"] * 3 + ["RELEASE s"] * self._savepoints
        sql = self._dice.choice(choices)
        self._savepoints += {"SAVEPOINT s": 1, "RELEASE s": -1}.get(sql, 0)
        return sql


class PlannerScript(Script):
    """Fewer kinds of statements, on tables of up to a few hundred rows with many indexes."""

    STEPS = 150
    TABLES = len(SIZES)

    def __init__(self, seed: int, postgres: Server) -> None:
        super().__init__(seed, postgres)
        self._large = LargeTables(self._dice)
        self._indexes: list[Index] = []

    def _change(self, sql: Sql) -> Iterator[Statement]:
        yield from super()._change(sql)
        if self._postgres.status != TransactionStatus.INERROR:
            self._indexes = read_indexes(self._postgres)

    def _new_table(self) -> Iterator[Statement]:
        yield from self._change(self._large.table(self._partitions))
        table = self._tables[-1]
        yield from self._add_partitions(table)
        # Indexes and statistics are made before the rows or after them.
        steps: list[Sql] = [self._large.index(table) for _ in self._dice.times(4)]
        steps += [self._large.rows(table), f"ANALYZE {table.name}"]
        self._dice.shuffle(steps)
        for sql in steps:
            yield from self._change(sql)

    def _step(self, table: Relation) -> Iterator[Statement]:
        dice = self._dice
        plans = Plans(dice, self._tables, self._indexes)
        weights = {
            "query": 75,
            "lookup": 5,
            "planned write": 7,
            "write": 3,
            "refill": 3,
            "index": 2,
            "analyze": 3,
        }
        weights["control"] = 2 if self._postgres.status == TransactionStatus.IDLE else 8
        match dice.choices(list(weights), list(weights.values()))[0]:
            case "query":
                yield plans.query()
            case "lookup":
                yield self._lookup(table)
            case "planned write":
                yield plans.write()
            case "write":
                yield Writes(dice, table, self._relations, budget=0).statement()
            case "refill":
                yield Statement(self._large.rows(table))
            case "index":
                yield from self._change(self._large.index(table))
            case "analyze":
                yield Statement(f"ANALYZE {table.name}")
            case _:
                yield from self._change(self._transaction_control())
