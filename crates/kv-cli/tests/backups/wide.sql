-- Tables with rows of 3 KB, 100 KB and nearly 1 MiB. Each exceeds the 10 MiB of a transaction.
create table article (id serial primary key, title text unique, body text);
insert into article (title, body) select 'a' || g, repeat(md5(g::text), 94) from generate_series(1, 3700) g;

create table scan (id bigint generated always as identity (start 100 increment 5) primary key, body text);
create index on scan (length(body));
insert into scan (body)
select md5(g::text) || (select string_agg(md5(n::text), '') from generate_series(1, 3199) n)
from generate_series(1, 110) g;
alter table scan rename to page;

-- The repetitions are too far apart to be compressed.
create table upload as
select g as id, repeat(md5(g::text) || (select left(body, 79968) from page order by id limit 1), 13) as body
from generate_series(1, 12) g;
alter table upload alter id type bigint;
create index on upload (id);
