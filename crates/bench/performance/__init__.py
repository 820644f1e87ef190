"""The modules of report.py. Each imports only from those further down:

measure | pages    run kv-bench; fill the marked regions of the pages
parts              what is measured: the commands of each table
tables | plot      Markdown and SVG, from the rows that kv-bench prints
results | turns    rows and their files; programs that take short turns on the processors
"""
