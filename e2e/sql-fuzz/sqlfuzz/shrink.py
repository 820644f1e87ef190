"""Makes a script smaller while it still shows a difference."""

from collections.abc import Callable
from dataclasses import replace
from itertools import islice

from .tree import Statement, reductions

Test = Callable[[list[Statement]], bool]


def shrink(script: list[Statement], still_fails: Test) -> list[Statement]:
    """The last statement shows the difference, and is kept."""
    without_queries = [s for s in script[:-1] if not s.is_query] + script[-1:]
    script = next(filter(still_fails, [script[-1:], without_queries]), script)
    # A smaller query needs fewer tables, and trying one is cheap.
    if script[-1].is_query:
        script = _reduce_statement(script, len(script) - 1, still_fails)
    script = _drop_statements(script, still_fails)
    for index in reversed(range(len(script))):
        script = _reduce_statement(script, index, still_fails)
    return _drop_statements(script, still_fails)


def _drop_statements(script: list[Statement], still_fails: Test) -> list[Statement]:
    size = len(script) - 1
    while size > 0:
        for end in range(len(script) - 1, 0, -size):
            candidate = script[: max(end - size, 0)] + script[end:]
            if still_fails(candidate):
                script = candidate
        size = min(size, len(script)) // 2
    return script


def _reduce_statement(script: list[Statement], index: int, still_fails: Test) -> list[Statement]:
    tried = 0
    start = script[index]
    while True:
        statement = script[index]
        length = len(str(statement.sql))
        for sql in islice(reductions(statement.sql), tried, None):
            candidate = [*script[:index], replace(statement, sql=sql), *script[index + 1 :]]
            if len(str(sql)) < length and still_fails(candidate):
                script = candidate
                break
            tried += 1
        else:
            # What was needed earlier in this pass may be unused now.
            return script if statement is start else _reduce_statement(script, index, still_fails)
