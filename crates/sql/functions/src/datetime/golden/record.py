#!/usr/bin/env python3
"""Renews the answers of PostgreSQL in *.recorded: record.py <arguments of psql>

A line has fields with tabs between them: a time zone, an operation, its arguments as `type:text`, and
the answer, which is `!` with SQLSTATE and message for an error. The operation is `in` (the text form
of a type), `cast TYPE`, an operator or a function. To add a case, write any answer, and run this.

PostgreSQL 17 or later renews infinite.recorded, and an older one all the others.
"""
import glob, os, subprocess, sys

TRY = """
CREATE FUNCTION pg_temp.attempt(zone text, query text) RETURNS text LANGUAGE plpgsql AS $$
DECLARE result text;
BEGIN
  PERFORM set_config('TimeZone', zone, false);
  EXECUTE 'SELECT (' || query || ')::text' INTO result;
  RETURN coalesce(result, 'NULL');
EXCEPTION WHEN OTHERS THEN RETURN '!' || SQLSTATE || ' ' || SQLERRM;
END $$;
"""


def quote(text):
    return "'" + text.replace("'", "''") + "'"


def query(operation, arguments):
    values = []
    for argument in arguments:
        name, _, text = argument.partition(":")
        values.append("NULL::" + name if text == "NULL" else f"CAST({quote(text)} AS {name})")
    if operation == "in":
        return values[0]
    if operation.startswith("cast "):
        return f"CAST({values[0]} AS {operation[5:]})"
    if not operation[0].isalpha():
        return f" {operation} ".join(values) if len(values) == 2 else f"{operation} {values[0]}"
    return f'pg_catalog."{operation}"({", ".join(values)})'


def main():
    version = int(subprocess.check_output(["psql", "-qAtX", "-c", "SHOW server_version_num", *sys.argv[1:]]))
    for path in sorted(glob.glob(os.path.join(os.path.dirname(os.path.abspath(__file__)), "*.recorded"))):
        if path.endswith("infinite.recorded") != (version >= 170000):
            continue
        cases = [line.rstrip("\n").rpartition("\t")[0] for line in open(path)]
        script = [TRY]
        for case in cases:
            zone, operation, *arguments = case.split("\t")
            script.append(f"SELECT pg_temp.attempt({quote(zone)}, {quote(query(operation, arguments))});")
        command = ["psql", "-qAtX", "-R", "\x1e", *sys.argv[1:]]
        output = subprocess.run(command, input="\n".join(script), text=True, capture_output=True, check=True)
        results = [line.replace("\n", "\\n") for line in output.stdout.split("\n")[: len(cases)]]
        assert len(results) == len(cases), output.stderr
        with open(path, "w") as recorded:
            for case, result in zip(cases, results):
                recorded.write(f"{case}\t{result}\n")


main()
