-- An interval's field qualifier determines the unit of a bare number, except in parameters.
SELECT '5'::interval day, cast('5' AS interval hour), cast('1:02' AS interval minute to second), '1 2'::interval day to hour, interval '5' year;
CREATE TABLE iv (a interval day, b interval minute to second, c interval(2));
INSERT INTO iv VALUES ('5', '1:02', '1.23456');
UPDATE iv SET a = '3' WHERE a = '5 days';
SELECT * FROM iv ORDER BY a;
SELECT N'nat', nchar 'nat', char 'nat', character 'nat', national character 'nat', char(2) 'nat', varchar 'nat', varchar(1) 'nat', 'nat'::char;
DROP TABLE iv;
