-- The statements of TPC-C's five transactions, on tpcc.sql. Parameters give money in cents.

-- New-Order
prepare read_terms as
select w.tax, c.discount, c.last_name, c.has_bad_credit from warehouse w join customer c on c.warehouse = w.id
where w.id = $1 and c.district = $2 and c.id = $3;
prepare take_order_id as
update district set next_order = next_order + 1 where warehouse = $1 and id = $2 returning next_order - 1, tax;
prepare add_order as insert into orders values ($1, $2, $3, $4, localtimestamp, null, $5, $6);
prepare add_new_order as insert into new_order values ($1, $2, $3);
prepare read_item as select (price * 100)::int, name, notes from item where id = $1;
prepare take_stock as
update stock set quantity = quantity - $3 + case when quantity - $3 < 10 then 91 else 0 end, sold = sold + $3,
  orders = orders + 1, remote_orders = remote_orders + $4
where warehouse = $1 and item = $2 returning substr(infos, $5::int * 24 - 23, 24), quantity, notes;
prepare add_line as insert into order_line values ($1, $2, $3, $4, $5, $6, null, $7, $8::int * 0.01, $9);

-- Payment
prepare pay_warehouse as update warehouse set paid = paid + $2::int * 0.01 where id = $1 returning name, address;
prepare pay_district as
update district set paid = paid + $3::int * 0.01 where warehouse = $1 and id = $2 returning name, address;
prepare find_customers as
select id from customer where warehouse = $1 and district = $2 and last_name = $3 order by first_name;
prepare pay_customer as
update customer set balance = balance - $4::int * 0.01, paid = paid + $4::int * 0.01, payments = payments + 1,
  notes = case when has_bad_credit then left(id || ' paid ' || $4::int || ' ' || notes, 500) else notes end
where warehouse = $1 and district = $2 and id = $3 returning first_name, last_name, address, discount, balance;
prepare add_history as insert into history values ($1, $2, $3, $4, $5, localtimestamp, $6::int * 0.01, $7);

-- Order-Status
prepare read_customer as
select first_name, last_name, balance from customer where warehouse = $1 and district = $2 and id = $3;
prepare last_order as
select id, entered, carrier from orders where warehouse = $1 and district = $2 and customer = $3 order by id desc limit 1;
prepare read_lines as
select item, supplier, quantity, amount, delivered from order_line where warehouse = $1 and district = $2 and order_id = $3;

-- Delivery
prepare oldest_new_order as select id from new_order where warehouse = $1 and district = $2 order by id limit 1;
prepare remove_new_order as delete from new_order where warehouse = $1 and district = $2 and id = $3 returning id;
prepare set_carrier as update orders set carrier = $4 where warehouse = $1 and district = $2 and id = $3 returning customer;
prepare deliver_lines as
update order_line set delivered = localtimestamp where warehouse = $1 and district = $2 and order_id = $3
returning (amount * 100)::int;
prepare charge_customer as
update customer set balance = balance + $4::int * 0.01, deliveries = deliveries + 1
where warehouse = $1 and district = $2 and id = $3;

-- Stock-Level
prepare next_order_id as select next_order from district where warehouse = $1 and id = $2;
prepare count_low_stock as
select count(distinct s.item) from order_line l join stock s on s.warehouse = l.warehouse and s.item = l.item
where l.warehouse = $1 and l.district = $2 and l.order_id >= $3::int - 20 and l.order_id < $3::int and s.quantity < $4;
