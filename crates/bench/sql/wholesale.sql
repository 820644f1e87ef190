-- A wholesaler whose sales have about :rows lines. Load it into an empty schema.
-- Remainders of different primes stand in for random numbers, so that every system gets equal rows.
\if :{?rows} \else \set rows 200000 \endif

create table area (id int primary key, name text not null);
create table country (id int primary key, area int not null, name text not null);
create table vendor (id int primary key, country int not null, name text not null, rating int not null, note text);
create table article (
  id int primary key, name text not null, brand text not null, material text not null, weight int not null,
  list_price numeric(10,2) not null);
create table offer (
  article int, vendor int, in_stock int not null, cost numeric(10,2) not null, primary key (article, vendor));
create table client (
  id int primary key, country int not null, name text not null, trade text not null, credit numeric(10,2) not null);
create table sale (
  id int primary key, client int not null, ordered date not null, channel text not null, urgent boolean not null,
  note text not null);
create table sale_line (
  sale int, line int, article int not null, vendor int not null, quantity int not null, price numeric(10,2) not null,
  rebate numeric(3,2) not null, promised date not null, delivered date, carrier text not null,
  returned boolean not null, primary key (sale, line));

insert into area values (0, 'north'), (1, 'east'), (2, 'south'), (3, 'west'), (4, 'overseas');
insert into country select i, i % 5, 'country ' || i from generate_series(0, 24) i;
insert into vendor
select i, i * 7 % 101 % 25, 'vendor ' || i, i * 13 % 47 % 10, case when i % 17 = 0 then 'under audit since spring' end
from generate_series(1, :rows / 200) i;
insert into article
select i, (array['red', 'blue', 'plain', 'coated', 'heavy', 'light', 'round'])[i % 7 + 1] || ' '
    || (array['bolt', 'hinge', 'pipe', 'valve', 'panel', 'cable', 'clamp', 'wheel', 'rail', 'hook', 'seal'])[i % 11 + 1],
  'brand ' || i * 31 % 251 % 20, (array['steel', 'brass', 'oak', 'rubber', 'glass', 'nylon'])[i * 17 % 257 % 6 + 1],
  i * 29 % 263 % 50 + 1, (i * 7919 % 49999 + 100) * 0.01
from generate_series(1, :rows / 20) i;
insert into offer
select a, (a + n * (:rows / 800)) % (:rows / 200) + 1, (a * 131 + n * 977) % 4999, ((a * 7919 % 49999 + 100) * (50 + (a + n * 7) % 30)) * 0.0001
from generate_series(1, :rows / 20) a, generate_series(0, 3) n;
insert into client
select i, i * 11 % 103 % 25, 'client ' || i, (array['builder', 'plumber', 'retailer', 'factory', 'farm'])[i * 19 % 107 % 5 + 1],
  i * 7907 % 99991 * 0.1
from generate_series(1, :rows / 40) i;

-- A fifth of the clients has bought nothing.
insert into sale
select i, i * 48271 % 999983 % (:rows / 50) + 1, date '2020-01-01' + (i * 16807 % 65521 % 1826)::int,
  (array['web', 'web', 'phone', 'agent', 'counter'])[i * 23 % 109 % 5 + 1], i * 37 % 113 < 20,
  case when i % 53 = 0 then 'call before delivery ' else 'ref ' end || md5(i::text)
from generate_series(1, :rows / 4::bigint) i;
insert into sale_line
select sale, line, article, (article + k % 4 * (:rows / 800)) % (:rows / 200) + 1, k * 41 % 1013 % 40 + 1,
  (article * 7919 % 49999 + 100) * 0.01, k * 43 % 1019 % 11 * 0.01, ordered + (k * 47 % 1021 % 30 + 10)::int,
  case when k % 97 <> 0 then ordered + (k * 53 % 1031 % 35 + 1)::int end,
  (array['road', 'rail', 'sea', 'air', 'courier', 'pickup'])[k * 59 % 1033 % 6 + 1], k * 61 % 1039 < 60
from (
  select i as sale, line, i * 7 + line as k, (i * 7 + line) * 69621 % 999979 % (:rows / 20) + 1 as article,
    date '2020-01-01' + (i * 16807 % 65521 % 1826)::int as ordered
  from generate_series(1, :rows / 4::bigint) i, generate_series(1, 7) line where line <= i * 67 % 127 % 7 + 1) drawn;

create index on offer (vendor);
create index on sale (client);
create index on sale (ordered);
create index on sale_line (article, vendor);
analyze area, country, vendor, article, offer, client, sale, sale_line;
