"""Runs scripts on both servers."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from psycopg.pq import TransactionStatus

from .modes import Mode
from .script import script_of
from .server import Answer, Server, difference
from .shrink import shrink
from .tree import Statement


@dataclass(frozen=True, slots=True)
class Finding:
    """A script whose last statement gets different answers."""

    script: list[Statement]
    what: str
    expected: Answer
    found: Answer
    mode: Mode

    def __str__(self) -> str:
        answers = [f"-- PostgreSQL: {self.expected}", f"-- Meridian:   {self.found}"]
        mode = [f"SET {name} = {value}; -- only Meridian" for name, value in self.mode.items()]
        return "\n".join([*mode, *map(str, self.script), *answers])


@dataclass(slots=True)
class Totals:
    """PostgreSQL's answers, which tell whether the statements test anything."""

    statements: int = 0
    with_rows: int = 0
    errors: Counter[str] = field(default_factory=Counter)

    def add(self, answer: Answer) -> None:
        self.statements += 1
        self.with_rows += bool(answer.rows)
        if answer.sqlstate:
            self.errors[answer.sqlstate] += 1

    def __str__(self) -> str:
        total = max(self.statements, 1)
        codes = ", ".join(f"{code}: {count}" for code, count in self.errors.most_common(8))
        return (
            f"{self.statements} statements, {self.with_rows / total:.1%} with rows, "
            f"{self.errors.total() / total:.1%} errors ({codes})"
        )


class Fuzzer:
    def __init__(self, postgres: Server, meridian: Server, modes: Sequence[Mode] = ({},)) -> None:
        self._modes = modes
        self.totals = Totals()
        self._postgres = postgres
        self._meridian = meridian
        # The statements that have made the state of both servers, if that is known.
        self._applied: list[Statement] | None = None

    def run(self, seed: int) -> Finding | None:
        """Runs the script of a seed up to its first difference."""
        mode = self._modes[seed % len(self._modes)]
        self._meridian.set_mode(mode)
        self._reset()
        script = []
        for statement in script_of(seed, self._postgres):
            script.append(statement)
            expected, found = self._postgres.run(statement), self._meridian.run(statement)
            self.totals.add(expected)
            if what := difference(statement, expected, found):
                return Finding(script, what, expected, found, mode)
        return None

    def shrink(self, finding: Finding) -> Finding:
        def still_fails(script: list[Statement]) -> bool:
            nonlocal finding
            expected, found = self._replay(script)
            if difference(script[-1], expected, found) != finding.what:
                return False
            finding = replace(finding, script=script, expected=expected, found=found)
            return True

        self._meridian.set_mode(finding.mode)
        self._applied = None
        shrink(finding.script, still_fails)
        return finding

    def _reset(self) -> None:
        self._applied = None
        self._postgres.reset()
        self._meridian.reset()

    def _replay(self, script: list[Statement]) -> tuple[Answer, Answer]:
        """The answers to the last statement."""
        *setup, last = script
        if setup != self._applied:
            self._reset()
            for statement in setup:
                self._postgres.run(statement)
                self._meridian.run(statement)
        answers = self._postgres.run(last), self._meridian.run(last)
        has_failed = TransactionStatus.INERROR in (self._postgres.status, self._meridian.status)
        self._applied = setup if last.is_query and not has_failed else None
        return answers
