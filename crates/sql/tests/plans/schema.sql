CREATE TABLE shop (id int PRIMARY KEY, city varchar(20));
CREATE INDEX shop_city ON shop (city DESC);
CREATE TABLE sale (shop int, day int, total int, PRIMARY KEY (shop, day));
CREATE TABLE note (id int PRIMARY KEY, about int, code int UNIQUE);
CREATE VIEW doubled AS SELECT shop, total * 2 AS twice FROM sale;
CREATE VIEW open_shop WITH (security_barrier) AS SELECT * FROM shop WHERE city <> '';
