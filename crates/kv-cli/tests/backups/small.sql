-- What is hard to dump: sequences in every state, quotes, and circular foreign keys.
create schema small;
create sequence small.unused start 7;
create sequence small.down increment -2 minvalue -1000 cycle;
select nextval('small.down'), nextval('small.down');
create table small.note (
    id serial primary key,
    "it's ""odd""""" text default 'a''''b' check ("it's ""odd""""" <> 'c\''d'),
    twice text generated always as ("it's ""odd""""" || '''''') stored,
    kind int
);
comment on column small.note."it's ""odd""""" is 'it''s \ odd';
create index on small.note ((twice || '\''')) where twice <> '''''';
create table small.kind (id int primary key, example int references small.note);
alter table small.note add foreign key (kind) references small.kind;
insert into small.note default values;
insert into small.note ("it's ""odd""""") values (E'tab\there\r\n\\.\n'), (null);
insert into small.kind values (1, 2);
update small.note set kind = 1;
create table small.nothing ();
insert into small.nothing default values;

create view small.quotes as select 'c\''d' as "a""""b", 'a''''b' as s, count(*) over () from small.note;
create view small.frames as
    select id, sum(id) over (order by kind rows unbounded preceding exclude ties) as ties, count(*) over v
    from small.note where id between symmetric 9 and 1
    window w as (order by id), v as (w rows unbounded preceding exclude current row);
create view small.sets as select kind, count(*) from small.note group by distinct rollup (kind), rollup (kind);
create view small.zipped as
    select * from rows from (generate_series(1, 2), generate_series(5, 7)) as z(a, b)
    order by b fetch first (1 + 1) rows only;
