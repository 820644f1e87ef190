-- A shop with :rows purchases. Load it into an empty schema: psql -v rows=200000 -f shop.sql
\if :{?rows} \else \set rows 200000 \endif

create table customer (id int primary key, email text not null, country text not null, name text not null);
create table product (id int primary key, category int not null, price numeric(8,2) not null);
create table purchase (
  id int primary key, customer int not null, status text not null, created timestamptz not null,
  total numeric(10,2) not null, shipped timestamptz);
create table item (purchase int, line int, product int not null, quantity int not null, primary key (purchase, line));

insert into customer select i, 'user' || i || '@example.org', 'c' || i % 40, md5(i::text)
from generate_series(1, :rows / 10) i;
insert into product select i, i % 50, i % 900 + 0.5 from generate_series(1, :rows / 100) i;
insert into purchase
select i, i * 7919::bigint % (:rows / 10) + 1, case when i % 2000 = 0 then 'open' else 'done' end,
  timestamptz '2025-01-01 00:00Z' + i * interval '1 minute', i * 31 % 5000,
  case when i % 2000 <> 0 then timestamptz '2025-01-02 00:00Z' + i * interval '1 minute' end
from generate_series(1, :rows) i;
insert into item select i / 2, i % 2, i * 13 % (:rows / 100) + 1, i % 5 + 1 from generate_series(2, :rows * 2 + 1) i;

create unique index on customer (email);
create index on purchase (status);
create index on purchase (customer);
create index on purchase (created, id);
create index on purchase (shipped);
create index on item (product);
analyze customer, product, purchase, item;
