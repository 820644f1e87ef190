-- What everyday.sql needs besides shop.sql: reviews, other kinds of indexes, and views.
\if :{?rows} \else \set rows 200000 \endif

create table review (
  id bigint primary key, product int not null, customer int not null, stars smallint not null,
  written date not null, approved boolean not null, body text);
insert into review
select i, i * 48271 % 65521 % (:rows / 100) + 1, i * 16807 % 999983 % (:rows / 10) + 1, i * i % 1009 % 5 + 1,
  date '2025-01-01' + (i / 100)::int, i % 500 <> 0, case when i % 3 <> 0 then md5(i::text) end
from generate_series(1, :rows / 4::bigint) i;

create index on review (product, written desc, id desc);
create index on review (customer) include (stars);
create index on review (written, id) where not approved;
create index on customer (lower(email));
create index on customer (country, name);
create index on product (category, price desc);

create view purchase_detail as
select p.id, p.created, p.status, p.total, c.id as customer, c.email, c.country
from purchase p join customer c on c.id = p.customer;
create view customer_total as select customer, count(*) as purchases, sum(total) as total from purchase group by customer;
analyze customer, product, review;
