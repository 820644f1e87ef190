"""A differential fuzzer: it runs random scripts on PostgreSQL 15 and Meridian, and compares.

Each seed gives one script of tables, data, queries, writes, schema changes and transactions. Rows,
the names and types of columns, command tags and SQLSTATEs must be equal. A script that shows a
difference is shrunk and printed.

Odd seeds try all of the language on a dozen rows, and even seeds the planner on a few hundred. But
every fifth seed tries volatile and table-reading functions, with triggers and policies. Of the
others, every third has partitioned tables. The seed also chooses one of the `MODES` of Meridian.

Only statements with a defined result are generated:

- Expressions over rows cannot fail, because the order of evaluation is up to the planner.
  Operations that can fail get statements of their own.
- Values that are equal also look the same, because grouping may keep any of them.
- Whatever depends on the order of rows sorts by all columns.
- A write of several rows may report the violation of any of them.
"""
