select count(*), md5(string_agg(id || title || md5(body), '' order by id)) from article;
select count(*), md5(string_agg(id || md5(body), '' order by id)) from page;
select count(*), md5(string_agg(id || md5(body), '' order by id)) from upload;
select sequencename, last_value from pg_sequences where schemaname = 'public' order by 1;
