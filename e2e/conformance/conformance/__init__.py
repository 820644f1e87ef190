"""Finds where Meridian differs from PostgreSQL 15, and compares that with `gaps.txt`.

PostgreSQL's own catalogs say what there is to compare, so nothing here lists functions, relations
or extensions.

| module | purpose |
|---|---|
| `signatures` | types, functions, operators, casts and settings: whether and how they are listed |
| `calls`, `samples` | their results for sample values |
| `catalogs`, `names` | the columns, keys and rows of `pg_catalog` and `information_schema` |
| `protocol`, `scenarios` | the messages that answer those of a client |
| `internals` | what is left out, and why |
| `gaps` | the list |
| `wire` | a client that shows every message |
"""
