-- Joins of 20, 40 and 60 of small-tables.sql. \gexec runs the statement that a query returns.

-- chain of 20
select 'select count(*), sum(t20.next) from t1 '
  || string_agg(format('join t%s on t%1$s.id = t%s.next', n, n - 1), ' ' order by n)
from generate_series(2, 20) n \gexec

-- star of 20 for one row
select 'select ' || string_agg(format('t%s.label', n), ', ' order by n) || ' from t1 '
  || string_agg(format('left join t%s on t%1$s.id = t1.next', n), ' ' order by n) || ' where t1.id = 7'
from generate_series(2, 20) n \gexec

-- 20 in no order
select 'select t1.label from t1, ' || string_agg('t' || n, ', ' order by n * 37 % 61) || ' where t20.id = 7 and '
  || string_agg(format('t%s.next = t%s.id', n, n - 1), ' and ' order by n)
from generate_series(2, 20) n \gexec

-- chain of 40
select 'select count(*), sum(t40.next) from t1 '
  || string_agg(format('join t%s on t%1$s.id = t%s.next', n, n - 1), ' ' order by n)
from generate_series(2, 40) n \gexec

-- star of 40 for one row
select 'select ' || string_agg(format('t%s.label', n), ', ' order by n) || ' from t1 '
  || string_agg(format('left join t%s on t%1$s.id = t1.next', n), ' ' order by n) || ' where t1.id = 7'
from generate_series(2, 40) n \gexec

-- 40 in no order
select 'select t1.label from t1, ' || string_agg('t' || n, ', ' order by n * 37 % 61) || ' where t40.id = 7 and '
  || string_agg(format('t%s.next = t%s.id', n, n - 1), ' and ' order by n)
from generate_series(2, 40) n \gexec

-- chain of 60
select 'select count(*), sum(t60.next) from t1 '
  || string_agg(format('join t%s on t%1$s.id = t%s.next', n, n - 1), ' ' order by n)
from generate_series(2, 60) n \gexec

-- star of 60 for one row
select 'select ' || string_agg(format('t%s.label', n), ', ' order by n) || ' from t1 '
  || string_agg(format('left join t%s on t%1$s.id = t1.next', n), ' ' order by n) || ' where t1.id = 7'
from generate_series(2, 60) n \gexec

-- 60 in no order
select 'select t1.label from t1, ' || string_agg('t' || n, ', ' order by n * 37 % 61) || ' where t60.id = 7 and '
  || string_agg(format('t%s.next = t%s.id', n, n - 1), ' and ' order by n)
from generate_series(2, 60) n \gexec
