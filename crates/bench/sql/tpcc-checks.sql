-- TPC-C's consistency conditions, on tpcc.sql. Each query counts the rows that break one.

-- a warehouse was paid what its districts were
select count(*) from warehouse w left join (select warehouse, sum(paid) as paid from district group by 1) d on d.warehouse = w.id
where w.paid is distinct from d.paid;

-- a district was paid what the history says
select count(*) from district d
  left join (select warehouse, district as id, sum(amount) as paid from history group by 1, 2) h using (warehouse, id)
where d.paid is distinct from h.paid;

-- orders are numbered without gaps up to the district's counter
select count(*) from district d
  left join (select warehouse, district as id, max(id) as last, count(*) as n from orders group by 1, 2) o using (warehouse, id)
where d.next_order - 1 is distinct from o.last or o.last <> o.n;

-- new orders are the latest orders, without gaps
select count(*) from district d
  join (select warehouse, district as id, min(id) as first, max(id) as last, count(*) as n from new_order group by 1, 2) o
  using (warehouse, id)
where o.last <> d.next_order - 1 or o.last - o.first + 1 <> o.n;

-- exactly the new orders have no carrier
select count(*) from (select warehouse, district, id from orders where carrier is null) o
  full join new_order n using (warehouse, district, id)
where o.id is null or n.id is null;

-- an order has all its lines, which are delivered if it has a carrier
select count(*) from orders o
  full join (select warehouse, district, order_id as id, count(*) as n, count(delivered) as delivered from order_line group by 1, 2, 3) l
  using (warehouse, district, id)
where o.lines is distinct from l.n or l.delivered <> case when o.carrier is null then 0 else l.n end;

-- a customer has paid what the history says
select count(*) from customer c
  left join (
    select customer_warehouse as warehouse, customer_district as district, customer as id, sum(amount) as paid, count(*) as n
    from history group by 1, 2, 3) h using (warehouse, district, id)
where c.paid is distinct from h.paid or c.payments <> h.n;

-- a customer owes what was delivered and not paid
select count(*) from customer c
  left join (
    select o.warehouse, o.district, o.customer as id, sum(l.amount) as delivered
    from orders o join order_line l on l.warehouse = o.warehouse and l.district = o.district and l.order_id = o.id
    where l.delivered is not null group by 1, 2, 3) d using (warehouse, district, id)
where c.balance + c.paid <> coalesce(d.delivered, 0);
