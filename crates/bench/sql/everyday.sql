-- What applications and their ORMs ask of shop.sql and shop-extras.sql.
-- A query begins with its name and ends at an empty line. Its order leaves no ties.

-- row by key
select * from purchase where id = 777;

-- row by unique index
select * from customer where email = 'user7@example.org';

-- keyset page
select * from purchase where (created, id) > ('2025-04-01 00:00Z', 0) order by created, id limit 20;

-- keyset page backwards
select * from purchase where id < 150000 order by id desc limit 20;

-- offset page
select id, created, total from purchase order by created desc, id desc limit 20 offset 1000;

-- max of key
select max(id) from purchase;

-- min and max of index
select min(created), max(created) from purchase;

-- two indexes
select id from purchase where status = 'done' and customer = 42 order by id;

-- or of columns
select id from purchase where customer = 42 or id = 5 order by id;

-- in list
select * from purchase where customer in (3, 14, 15, 92, 65, 35, 89, 79, 32, 38) order by id;

-- in list of pairs
select * from item where (purchase, line) in ((10, 0), (200, 1), (900, 1), (150000, 0)) order by purchase, line;

-- is null
select id from purchase where shipped is null order by id;

-- one day
select count(*), sum(total) from purchase where created >= '2025-01-01 12:00Z' and created < '2025-01-02 12:00Z';

-- like prefix
select id, email from customer where email like 'user123%' order by email limit 10;

-- expression index
select id, name from customer where lower(email) = lower('User77@Example.org');

-- partial index
select id, product from review where not approved order by written, id limit 20;

-- descending index
select id, stars, body from review where product = 7 order by written desc, id desc limit 5;

-- covering index
select count(*), avg(stars) from review where customer between 100 and 199;

-- second column of index
select id, name from customer where country = 'c7' and name >= '8' order by name limit 25;

-- any row
select exists (select from purchase where customer = 42 and total > 100);

-- in subquery
select id from purchase where customer in (select id from customer where email = 'user7@example.org') order by id;

-- exists
select id from customer c where exists (select from purchase p where p.customer = c.id and p.status = 'open') order by id;

-- not exists
select id from customer c where not exists (select from review r where r.customer = c.id and r.stars = 5)
order by id limit 20;

-- not in
select id from product
where category = 7 and id not in (select product from review where customer between 1 and 200) order by id;

-- filter on second table
select p.id from purchase p join customer c on c.id = p.customer where c.email = 'user7@example.org' order by 1;

-- page with join
select p.id, c.name from purchase p join customer c on c.id = p.customer order by p.created desc limit 20;

-- four tables
select p.id, i.line, d.price * i.quantity
from item i join product d on d.id = i.product join purchase p on p.id = i.purchase join customer c on c.id = p.customer
where c.email = 'user42@example.org' order by 1, 2;

-- page with left joins
select p.id, c.email, i.line, d.price
from (select * from purchase order by id desc limit 10) p
  left join customer c on c.id = p.customer left join item i on i.purchase = p.id left join product d on d.id = i.product
order by p.id desc, i.line;

-- left join with count
select c.id, count(r.id) from customer c left join review r on r.customer = c.id
where c.id between 100 and 149 group by c.id order by c.id;

-- left join without match
select c.id from customer c left join review r on r.customer = c.id and r.stars = 1
where c.country = 'c3' and r.id is null order by 1;

-- scalar subqueries
select c.id, (select count(*) from purchase p where p.customer = c.id),
  (select max(written) from review r where r.customer = c.id)
from customer c order by c.id limit 20;

-- top three by lateral
select d.id, r.id, r.stars from product d
  cross join lateral (select * from review where product = d.id order by written desc, id desc limit 3) r
where d.category = 7 order by 1, 2;

-- top three by window
select customer, id from (
  select customer, id, row_number() over (partition by customer order by total desc, id) as place
  from purchase where customer between 1 and 50) ranked
where place <= 3 order by customer, place;

-- latest by distinct on
select distinct on (customer) customer, id, created from purchase where customer in (5, 6, 7, 8)
order by customer, created desc;

-- distinct with join
select distinct c.country from customer c join purchase p on p.customer = c.id join item i on i.purchase = p.id
where i.product = 7 order by 1;

-- distinct values
select distinct country from customer order by 1;

-- union
select id from purchase where customer = 42 union select purchase from item where product = 7 order by 1 limit 50;

-- grouped subquery
select * from (select customer, sum(total) from purchase group by 1) s where customer = 42;

-- common table expression
with recent as (select * from purchase order by created desc limit 100)
select c.country, count(*) from recent r join customer c on c.id = r.customer group by 1 order by 1;

-- view with join
select id, total from purchase_detail where email = 'user7@example.org' order by created desc limit 5;

-- view with grouping
select * from customer_total where customer in (7, 42) order by customer;

-- count by index
select count(*) from purchase where status = 'done';

-- count by status
select status, count(*), sum(total) from purchase group by status order by status;

-- search without index
select id from customer where name like '%abc%' order by id;

-- top ten
select id from purchase order by total desc, id limit 10;

-- report
select country, sum(total) from purchase p join customer c on c.id = p.customer group by 1 order by 1;

-- parameters of a page
prepare page (timestamptz, int, int) as
select * from purchase where (created, id) < ($1, $2) order by created desc, id desc limit $3;
execute page ('2025-03-01 00:00Z', 0, 20);

-- parameter of a join
prepare purchases (text) as
select p.id, p.total from purchase p join customer c on c.id = p.customer where c.email = $1 order by p.id;
execute purchases ('user99@example.org');

-- parameter with an array
prepare items (int[]) as select * from item where purchase = any ($1) order by purchase, line;
execute items ('{5,50,500,5000,50000,6,60,600,6000,60000}');

-- parameter with a rare value
prepare by_status (text) as select id, customer from purchase where status = $1 order by id limit 200;
execute by_status ('open');

-- update by index
begin;
update purchase set total = total + 1 where customer = 42;
rollback;

-- update with join
begin;
update purchase p set status = 'held' from customer c where c.id = p.customer and c.email = 'user7@example.org';
rollback;

-- delete with join
begin;
delete from item i using purchase p where p.id = i.purchase and p.customer = 42;
rollback;

-- delete with subquery
begin;
delete from review where id in (select id from review where not approved order by written, id limit 10);
rollback;
