-- Reports on wholesale.sql.
-- A query begins with its name and ends at an empty line. Its order leaves no ties.

-- totals by carrier
select carrier, returned, count(*), sum(quantity), sum(quantity * price * (1 - rebate)), avg(rebate), max(delivered)
from sale_line where promised < date '2024-10-01' group by carrier, returned order by carrier, returned;

-- cost of large rebates
select count(*), sum(quantity * price * rebate) from sale_line
where rebate >= 0.08 and quantity > 30 and promised between date '2022-01-01' and date '2022-12-31';

-- largest open sales
select s.id, c.name, sum(l.quantity * l.price) as worth
from client c join sale s on s.client = c.id join sale_line l on l.sale = s.id
where c.trade = 'factory' and l.delivered is null group by s.id, c.name order by worth desc, s.id limit 15;

-- revenue by month
select date_trunc('month', s.ordered::timestamp) as month, count(distinct s.client), sum(l.quantity * l.price)
from sale s join sale_line l on l.sale = s.id
where s.ordered >= date '2024-01-01' group by month order by month;

-- late sales by channel
select channel, count(*) from sale s
where ordered between date '2023-01-01' and date '2023-06-30'
  and exists (select from sale_line l where l.sale = s.id and l.delivered > l.promised + 14)
group by channel order by channel;

-- punctuality of carriers
select l.carrier, count(*) filter (where l.delivered <= l.promised), count(*) filter (where l.delivered > l.promised)
from sale_line l join sale s on s.id = l.sale where s.urgent group by l.carrier order by l.carrier;

-- trade within an area
select home.name, count(*), sum(l.quantity * l.price)
from sale_line l, sale s, client c, vendor v, country home, country origin, area a
where s.id = l.sale and c.id = s.client and v.id = l.vendor and home.id = c.country and origin.id = v.country
  and origin.area = home.area and a.id = home.area and a.name = 'south' and s.ordered >= date '2023-01-01'
group by home.name order by home.name;

-- imports of a material
select origin.name, extract(year from s.ordered) as year, sum(l.quantity * t.weight)
from area a, country home, client c, sale s, sale_line l, article t, vendor v, country origin
where a.name = 'west' and home.area = a.id and c.country = home.id and s.client = c.id and l.sale = s.id
  and t.id = l.article and t.material = 'glass' and t.weight > 40 and v.id = l.vendor and origin.id = v.country
  and origin.area <> a.id
group by origin.name, year order by origin.name, year;

-- margin by area and trade
select a.name, c.trade, sum(l.quantity * (l.price * (1 - l.rebate) - o.cost)) as margin
from sale_line l
  join offer o on o.article = l.article and o.vendor = l.vendor join article t on t.id = l.article
  join vendor v on v.id = l.vendor join sale s on s.id = l.sale join client c on c.id = s.client
  join country n on n.id = c.country join area a on a.id = n.area
where t.name like '%valve' and v.rating >= 3 group by a.name, c.trade order by margin desc, a.name, c.trade;

-- clients who return most
select c.id, c.name, n.name, count(*) as returns, sum(l.quantity * l.price) as worth
from sale_line l join sale s on s.id = l.sale join client c on c.id = s.client join country n on n.id = c.country
where l.returned and s.channel = 'web' group by c.id, c.name, n.name order by worth desc, c.id limit 25;

-- cheapest offers
select t.id, v.name, n.name, o.cost
from article t join offer o on o.article = t.id join vendor v on v.id = o.vendor join country n on n.id = v.country
where t.brand = 'brand 3' and t.material = 'brass'
  and o.cost = (select min(cost) from offer other where other.article = t.id and other.in_stock > 500)
order by t.id, v.name;

-- vendors with much stock
select vendor, sum(in_stock * cost) as worth from offer group by vendor
having sum(in_stock * cost) > (select 1.1 * sum(in_stock * cost) / count(distinct vendor) from offer)
order by worth desc, vendor limit 30;

-- clients by number of sales
select sales / 3 * 3 as at_least, count(*), avg(credit) from (
  select c.id, c.credit, count(s.id) as sales
  from client c left join sale s on s.client = c.id and s.note not like 'call%' group by c.id, c.credit) counted
group by 1 order by 1;

-- best brand of each area
with revenue as (
  select n.area, t.brand, sum(l.quantity * l.price) as total
  from sale_line l join article t on t.id = l.article join vendor v on v.id = l.vendor join country n on n.id = v.country
  where l.promised >= date '2024-01-01' group by n.area, t.brand)
select a.name, r.brand, r.total from revenue r join area a on a.id = r.area
where r.total = (select max(total) from revenue best where best.area = r.area) order by a.name, r.brand;

-- sources without audit
select t.material, t.brand, count(distinct o.vendor) as vendors from offer o join article t on t.id = o.article
where t.weight between 10 and 20 and o.vendor not in (select id from vendor where note like '%audit%')
group by t.material, t.brand order by vendors desc, t.material, t.brand limit 40;

-- unusually large lines
select t.material, count(*), sum(l.quantity) from sale_line l join article t on t.id = l.article
where t.brand = 'brand 7' and t.weight < 10
  and l.quantity > (select 1.5 * avg(quantity) from sale_line usual where usual.article = l.article)
group by t.material order by t.material;

-- clients of heavy sales
select c.name, s.id, s.ordered from sale s join client c on c.id = s.client
where s.id in (select sale from sale_line group by sale having sum(quantity * price) > 65000)
order by s.ordered desc, s.id limit 50;

-- three campaigns
select t.material, sum(l.quantity * l.price * (1 - l.rebate)) from sale_line l, article t
where (t.id = l.article and t.material = 'oak' and t.weight > 45 and l.carrier = 'sea')
  or (t.id = l.article and t.material = 'nylon' and t.brand = 'brand 1' and l.quantity < 5)
  or (t.id = l.article and t.name = 'red pipe' and l.rebate = 0)
group by t.material order by t.material;

-- vendors short of stock
select v.id, v.name from vendor v join country n on n.id = v.country
where n.area = 1 and v.id in (
  select o.vendor from offer o
  where o.article in (select id from article where material = 'rubber')
    and o.in_stock < (select sum(quantity) from sale_line l where l.article = o.article and l.vendor = o.vendor))
order by v.id;

-- sole cause of a return
select v.name, count(*) as sales
from vendor v join sale_line l on l.vendor = v.id join sale s on s.id = l.sale
where v.rating < 2 and l.returned and s.channel <> 'counter'
  and exists (select from sale_line kept where kept.sale = l.sale and not kept.returned)
  and not exists (select from sale_line other where other.sale = l.sale and other.returned and other.line <> l.line)
group by v.name order by sales desc, v.name limit 20;

-- idle clients with credit
select n.name, count(*), sum(c.credit) from client c join country n on n.id = c.country
where c.credit > (select avg(credit) from client where trade = 'retailer')
  and not exists (select from sale s where s.client = c.id and s.ordered >= date '2024-01-01')
group by n.name order by n.name;

-- growth by channel
select channel, year, total, total - lag(total) over (partition by channel order by year) from (
  select s.channel, extract(year from s.ordered) as year, sum(l.quantity * l.price) as total
  from sale s join sale_line l on l.sale = s.id group by 1, 2) yearly
order by channel, year;
