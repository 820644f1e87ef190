-- Lists of 10,000 values, on shop.sql. \gexec runs the statement that a query returns.
\if :{?rows} \else \set rows 200000 \endif

-- primary keys
select 'select count(*), sum(total) from purchase where id in ('
  || string_agg((i * 7919 % :rows + 1)::text, ', ' order by i) || ')'
from generate_series(1, 10000) i \gexec

-- texts of a unique index
select 'select count(*), min(name) from customer where email in ('
  || string_agg('''user' || i * 3 || '@example.org''', ', ' order by i) || ')'
from generate_series(1, 10000) i \gexec

-- an array of keys
select 'select count(*), sum(quantity) from item where purchase = any (''{'
  || string_agg((i * 7919 % :rows + 1)::text, ',' order by i) || '}'')'
from generate_series(1, 10000) i \gexec

-- a column without index
select 'select count(*) from purchase where total in (' || string_agg((i * 7)::text, ', ' order by i) || ')'
from generate_series(1, 10000) i \gexec
