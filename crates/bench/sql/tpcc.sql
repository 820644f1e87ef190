-- The tables of TPC-C for :warehouses warehouses. Load them into an empty schema.
-- With :rows = 2000000 they have the standard's sizes: 100,000 items, 3,000 customers a district.
\if :{?rows} \else \set rows 200000 \endif
\if :{?warehouses} \else \set warehouses 10 \endif

create table warehouse (
  id int primary key, name text not null, address text not null, tax numeric(4,4) not null, paid numeric(14,2) not null);
create table district (
  warehouse int, id int, name text not null, address text not null, tax numeric(4,4) not null,
  paid numeric(14,2) not null, next_order int not null, primary key (warehouse, id));
create table customer (
  warehouse int, district int, id int, first_name text not null, last_name text not null, address text not null,
  has_bad_credit boolean not null, discount numeric(4,4) not null, balance numeric(14,2) not null,
  paid numeric(14,2) not null, payments int not null, deliveries int not null, notes text not null,
  primary key (warehouse, district, id));
create table history (
  customer_warehouse int not null, customer_district int not null, customer int not null, warehouse int not null,
  district int not null, at timestamp not null, amount numeric(6,2) not null, note text not null);
create table orders (
  warehouse int, district int, id int, customer int not null, entered timestamp not null, carrier int,
  lines int not null, is_local boolean not null, primary key (warehouse, district, id));
create table new_order (warehouse int, district int, id int, primary key (warehouse, district, id));
create table order_line (
  warehouse int, district int, order_id int, line int, item int not null, supplier int not null, delivered timestamp,
  quantity int not null, amount numeric(6,2) not null, info text not null,
  primary key (warehouse, district, order_id, line));
create table item (id int primary key, name text not null, price numeric(5,2) not null, notes text not null);
create table stock (
  warehouse int, item int, quantity int not null, sold int not null, orders int not null, remote_orders int not null,
  infos text not null, notes text not null, primary key (warehouse, item));

insert into item select i, left(md5(i::text), 20), (i * 7919 % 9901 + 100) * 0.01, md5((-i)::text)
from generate_series(1, :rows / 20) i;
insert into warehouse select w, 'house ' || w, repeat(md5(w::text), 2), w * 37 % 2001 * 0.0001, :rows * 3 / 2000 * 100
from generate_series(1, :warehouses) w;
insert into stock select w, i, (w * 31 + i * 17) % 91 + 10, 0, 0, 0, left(repeat(md5(i::text), 8), 240), md5((w + i)::text)
from generate_series(1, :warehouses) w, generate_series(1, :rows / 20) i;
insert into district
select w, d, 'area ' || d, repeat(md5(d::text), 2), (w + d) * 41 % 2001 * 0.0001, :rows * 3 / 2000 * 10, :rows * 3 / 2000 + 1
from generate_series(1, :warehouses) w, generate_series(1, 10) d;
insert into customer
select w, d, c, left(md5(c::text), 12), 'name ' || c % (:rows / 2000), repeat(md5((d + c)::text), 2), (c + d) % 10 = 0,
  c * 43 % 5001 * 0.0001, -10, 10, 1, 0, repeat(md5((w + c)::text), 12)
from generate_series(1, :warehouses) w, generate_series(1, 10) d, generate_series(1, :rows * 3 / 2000) c;
insert into history select warehouse, district, id, warehouse, district, timestamp '2025-01-01', 10, 'opening' from customer;

-- Each customer has one order. The last three tenths are not delivered yet.
insert into orders
select warehouse, district, id, id::bigint * 104729 % (:rows * 3 / 2000) + 1, timestamp '2025-01-01',
  case when id <= :rows * 21 / 20000 then id % 10 + 1 end, (id * 7 + district) % 11 + 5, true
from customer;
insert into new_order select warehouse, district, id from orders where carrier is null;
insert into order_line
select warehouse, district, id, line, (id::bigint * 15 + line + district * 977) * 7919 % (:rows / 20) + 1, warehouse,
  case when carrier is not null then entered end, 5,
  case when carrier is null then (id * 131 + line * 977) % 99999 * 0.01 else 0 end, left(md5(line::text), 24)
from orders, generate_series(1, 15) line where line <= lines;

create index on customer (warehouse, district, last_name, first_name);
create index on orders (warehouse, district, customer, id);
analyze warehouse, district, customer, history, orders, new_order, order_line, item, stock;
