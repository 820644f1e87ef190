select sequencename, last_value from pg_sequences where schemaname = 'small' order by 1;
select to_json(n) from small.note n order by id;
select count(*) from small.nothing;
select * from small.quotes;
select id, count from small.frames order by id;
select * from small.sets order by 1;
select * from small.zipped;
