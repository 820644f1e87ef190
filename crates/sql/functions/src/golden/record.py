#!/usr/bin/env python3
"""Writes the results of PostgreSQL behind the expressions of the files beside this program.

Usage: record.py [options of psql], for example: record.py -h localhost -U postgres
"""

import pathlib
import re
import subprocess
import sys

# An expression becomes a query with one column. `sum of _int4 '{1,2}'` aggregates the elements.
PRELUDE = r"""
SET extra_float_digits = 1; SET timezone = 'UTC';
CREATE FUNCTION pg_temp.attempt(query text) RETURNS text LANGUAGE plpgsql AS $body$
DECLARE result text;
BEGIN
  EXECUTE 'SELECT string_agg(CASE WHEN x IS NULL THEN ''NULL'' ELSE concat(x) END, '' ; '') FROM ('
    || query || ') AS t(x)' INTO result;
  RETURN replace(coalesce(result, 'no rows'), E'\n', '\n');
EXCEPTION WHEN others THEN
  RETURN 'ERROR ' || sqlstate || ' ' || sqlerrm;
END $body$;
"""


def query(expression):
    aggregate = re.fullmatch(r"(\w+) of (.*)", expression)
    if not aggregate:
        return f"SELECT {expression}"
    name, arrays = aggregate.groups()
    columns = ", ".join("ab"[: len(re.findall(r"\b_\w+ '", arrays))])
    return f"SELECT {name}({columns}) FROM unnest({arrays}) AS t({columns})"


def main():
    for path in sorted(pathlib.Path(__file__).parent.glob("*.txt")):
        lines = path.read_text().splitlines()
        expressions = [line.split(" => ")[0] for line in lines if line and not line.startswith("#")]
        script = PRELUDE + "".join(
            f"SELECT pg_temp.attempt($query${query(expression)}$query$);\n" for expression in expressions
        )
        command = ["psql", "-qAtX", "-v", "ON_ERROR_STOP=1", *sys.argv[1:]]
        results = subprocess.run(command, input=script, text=True, capture_output=True, check=True)
        results = iter(results.stdout.split("\n"))
        path.write_text(
            "".join(
                f"{line.split(' => ')[0]} => {next(results)}\n" if line and not line.startswith("#") else line + "\n"
                for line in lines
            )
        )


main()
