-- Tables with rows of 3 KB, 100 KB and nearly 1 MiB. Each exceeds the 10 MiB of a transaction.
create table article (id serial primary key, title text unique, body text);
insert into article (title, body) select 'a' || g, repeat(md5(g::text), 94) from generate_series(1, 3700) g;

create table scan (id bigint generated always as identity (start 100 increment 5) primary key, body text);
create index on scan (length(body));
insert into scan (body) select repeat(md5(g::text), 3200) from generate_series(1, 110) g;
alter table scan rename to page;

create table upload as select g as id, repeat(md5(g::text), 32500) as body from generate_series(1, 12) g;
alter table upload alter id type bigint;
create index on upload (id);
