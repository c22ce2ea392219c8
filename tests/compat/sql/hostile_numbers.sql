-- Numbers with too many digits for any type, wherever text is parsed as a number. Python's `int` raises its own error
-- for them.

-- literals
select 111111111111111111111111111111111111111111;
select 0000000000000000000000000000000000000000000000000001;
select 1e99999999999;
select 1e9223372036854775807;
select 1e-99999999999;
select 1e131072;
select 1e-16384;
select 1 order by 99999999999;
select 1 group by 111111111111111111111111111111111111111111;
select 1 limit 111111111111111111111111111111111111111111;
create table hostile_numbers (a varchar(99999999999));
create table hostile_numbers (a numeric(99999999999));
create sequence hostile_numbers start 99999999999999999999999999;

-- dates and times: PostgreSQL limits the total length of the fields, regardless of the separators
select repeat('1', 5000)::timestamptz;
select repeat('1', 5000)::date;
select repeat('1', 100)::timestamptz;
select (repeat('1', 100) || '-01-01')::date;
select ('2000-01-01 00:00:00.' || repeat('1', 132))::timestamp;
select ('2000-01-01 00:00:00.' || repeat('1', 133))::timestamp;
select ('2000-01-01 00:00:00.' || repeat('1', 108))::date;
select ('2000-01-01 00:00:00.' || repeat('1', 109))::date;
select ('00:00:00.' || repeat('1', 119))::time;
select ('00:00:00.' || repeat('1', 120))::timetz;
select (repeat(' ', 5000) || '2000-01-01' || repeat('!', 5000) || '10:00')::timestamp;
select ('00:00:00+' || repeat('1', 100))::timetz;
select repeat('1', 5000)::interval;
select (repeat('1', 100) || ' days')::interval;
select (repeat('1', 5000) || ' days')::interval;
select ('1.' || repeat('1', 251) || ' s')::interval;
select ('1.' || repeat('1', 252) || ' s')::interval;
select ('P' || repeat('1', 100) || 'D')::interval;
select ('P' || repeat('1', 5000) || 'D')::interval;
select ('P' || repeat('0', 5000) || '1D')::interval;
select ('P0001-' || repeat('1', 5000) || '-1')::interval;
select 'P1e1D'::interval, 'P-.5D'::interval, 'PT1.1S'::interval;
select 'P+1D'::interval;
select 'P1000000000000001D'::interval;
select to_date(repeat('1', 5000), 'YYYY');
select to_timestamp(repeat('1', 5000), 'SSSS');

-- numbers
select ('1e' || repeat('1', 5000))::numeric;
select ('1e' || repeat('0', 5000) || '1')::numeric;
select ('1e' || repeat('1', 5000))::float8;
select (repeat('1', 300) || 'x')::float8;
select repeat('1', 5000)::int;
select (repeat('0', 5000) || '1')::int;

-- arrays, addresses, documents
select ('[' || repeat('1', 5000) || ':3]={1}')::int[];
select ('[' || repeat('1', 5000) || ']={1}')::int[];
select '[2147483647:2147483647]={1}'::int[];
select '[ 1 : 1 ]={1}'::int[];
select ('1.1.1.1/' || repeat('1', 5000))::inet;
select ('1.1.1.1/' || repeat('0', 5000) || '1')::inet;
select ('(1,' || repeat('1', 5000) || ')')::tid;
select jsonb_build_array(1) #> array[repeat('1', 5000)];
select jsonb_build_array(1) #> array[repeat('0', 5000)];
select jsonb_set('[1]', array[repeat('1', 5000)], '2');

-- functions
select format('%' || repeat('1', 5000) || 's', 'a');
select format('%' || repeat('1', 5000) || '$s', 'a');
select format('%*s', 3000000000, 'a');
select format('%*s', 'x'::text, 'a');
select format('%*s', 1.5, 'a');
select regexp_replace('a', 'a{' || repeat('1', 5000) || '}', 'b');
select regexp_replace('a', 'a{' || repeat('0', 5000) || '1}', 'b');
select regexp_replace('a', '(a)\' || repeat('1', 5000), 'b');
select 'a{²}' ~ 'a{²}', format('%²$s', 'a');
select '[١:١]={1}'::int[];
select 'a' ~ '\ud800', 'a' ~ '[\ud800-\udfff]|a';
select md5(pg_size_pretty(repeat('9', 6000)::numeric));
select pg_size_bytes(repeat('9', 6000));
select pg_size_bytes('1e400000');
select pg_size_bytes('1.5.5');
select to_char(1.5::float8, '9V' || repeat('9', 400));
select '{{=r/postgres}}'::aclitem[], aclexplode('{{=r/postgres}}');
select 'x'::aclitem;
select 'postgres=zz/postgres'::aclitem;
select 'postgres=r*wa*/postgres x'::aclitem;
select 'postgres=r*wa*/postgres'::aclitem::text, 'group "postgres" =/postgres'::aclitem::text;

-- settings
select set_config('timezone', '+' || repeat('1', 400), false);
select set_config('timezone', 'EST' || repeat('1', 30), false);
select set_config('timezone', 'nan', false);
select set_config('work_mem', repeat('1', 400), false);
select set_config('work_mem', '1e400', false);
select set_config('work_mem', '1e30', false);
select set_config('work_mem', '0x' || repeat('f', 5000), false);
select set_config('random_page_cost', 'nan', false);
