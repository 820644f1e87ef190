-- The tables t1 to t60, with 100 rows each. \gexec runs the statements that a query returns.

select 'create table t' || n || ' (id int primary key, next int not null, label text not null)'
from generate_series(1, 60) n order by n \gexec
select 'insert into t' || n || ' select i, (i * 7 + ' || n || ') % 100 + 1, ''row '' || i from generate_series(1, 100) i'
from generate_series(1, 60) n order by n \gexec
select 'analyze t' || n from generate_series(1, 60) n order by n \gexec
