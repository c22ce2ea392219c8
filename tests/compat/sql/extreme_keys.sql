-- The largest and smallest numerics as keys. From 1e65534 on, the exponent needs more than two bytes.
create table extremes (n numeric primary key, m numeric, a numeric[], i int);
create index on extremes (m desc);
insert into extremes select n, n, array[n], i from unnest(
    '{1e131071, -1e131071, 1e-16383, -1e-16383, 0, 9.9e65533, 1e65534, -1e65534, infinity}'::numeric[]
) with ordinality given (n, i);
create unique index on extremes (a);
insert into extremes (n) values (10e65533) on conflict do nothing;
select i from extremes order by n;
select min(i) from extremes group by m order by m desc;
select i from extremes where n in (1e131071, 1e-16383, 2e65534) order by n;
select i from extremes where n > 9.9e65533 and n <= 1e65534;
select i from extremes where m between -1e65534 and -1e-16383 order by m;
drop table extremes;
