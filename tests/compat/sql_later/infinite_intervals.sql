CREATE TABLE spans (span interval day to second(0) PRIMARY KEY);
INSERT INTO spans VALUES ('infinity'), (' -Infinity'), ('1 day');
INSERT INTO spans VALUES ('+infinity');
SELECT 'infinity ago'::interval;
SELECT span, -span AS negated, isfinite(span), span * -2 AS product, span / 2 AS half, span + '1 h' AS plus, interval '1 h' - span AS minus,
    justify_interval(span), justify_days(span), justify_hours(span), date_trunc('hour', span), to_char(span, 'DD'), to_jsonb(span),
    extract(day FROM span) AS days, extract(minute FROM span) AS minutes, date_part('epoch', span),
    date '2024-01-01' + span AS later, timestamptz '2024-01-01 00:00+00' - span AS earlier
FROM spans ORDER BY 1;
SELECT sum(span), avg(span), min(span), max(span) FROM spans WHERE span > '0';
SELECT sum(span) FROM spans;
SELECT span, count(*) OVER (ORDER BY span RANGE BETWEEN 'infinity' PRECEDING AND 'infinity' PRECEDING) AS before,
    count(*) OVER (ORDER BY span DESC RANGE BETWEEN '1 day' PRECEDING AND 'infinity' FOLLOWING) AS after
FROM spans ORDER BY 1;
SELECT timestamp 'infinity' - '2024-01-01' AS a, timestamptz '2024-01-01' - 'infinity' AS b, timestamp '-infinity' - 'infinity' AS c,
    age(timestamp 'infinity') AS d, age(timestamptz '-infinity') AS e, age(timestamptz 'infinity', '-infinity') AS f,
    interval '-1 day' * 'infinity' AS g, interval '1 day' / 'infinity' AS h, timestamp 'infinity' + interval 'infinity' AS i;
SELECT timestamp 'infinity' - timestamp 'infinity';
SELECT age(timestamp '-infinity', '-infinity');
SELECT timestamp 'infinity' - interval 'infinity';
SELECT interval 'infinity' * 0;
SELECT interval '0' * 'infinity';
SELECT interval 'infinity' / 'infinity';
SELECT interval '2147483647 months 2147483647 days 9223372036854775806 us' + '1 us';
SELECT time '10:00' + interval 'infinity';
SELECT timetz '10:00+00' - interval 'infinity';
SELECT interval 'infinity'::time;
SELECT date_bin('infinity', timestamp '2024-01-01', '2020-01-01');
SELECT generate_series(timestamp '2024-01-01', '2025-01-01', 'infinity');
SELECT timestamp '2024-01-01' AT TIME ZONE interval 'infinity';
SET IntervalStyle = iso_8601;
SELECT array_agg(span ORDER BY span) FROM spans;
SET TimeZone = 'Asia/Tokyo';
SELECT timestamptz '2024-01-01 00:00+00' AT LOCAL, timestamp '2024-01-01' AT LOCAL AT TIME ZONE 'UTC' AS b, timetz '10:00+00' AT LOCAL AS c;
-- Other changes to intervals since PostgreSQL 16
SELECT extract(week FROM i) w, date_part('week', i) p, extract(quarter FROM i) q FROM unnest('{20 days, -20 days, 400 hours, -1 mon, -7 mons, -2 years, 11 mons, infinity}'::interval[]) i;
SELECT interval '3 hours ago ago';
SELECT interval '1 year ago 2 days';
SELECT interval 'ago 2 days';
SELECT interval 'day 3 hours';
SELECT interval '3 days hours';
SELECT interval '1 day 02:00 ago', interval '02:00 hours', interval '1-2 years';
SELECT interval '9223372036854775000 microseconds'::interval(1);
