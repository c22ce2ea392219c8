CREATE TABLE docs (id int PRIMARY KEY, doc jsonb, json_value text, path text, nested int, error int, empty int);
-- NULL comes first, because PostgreSQL 18.6 applies the previous row's ON EMPTY or ON ERROR to a NULL document.
INSERT INTO docs (id, doc) VALUES
    (0, NULL),
    (1, '{"name": "Ada", "age": 36, "tags": ["a", "b"], "ok": true, "at": "2024-03-01T10:00:00Z", "home": {"x": 1, "y": "p"}}'),
    (2, '{"name": "Bob", "age": "old", "tags": [], "ok": null, "at": "2024-03-02", "home": [1]}'),
    (3, '{"name": ["Cy"], "age": 1.5, "tags": ["c"]}');
CREATE TYPE home AS (x int, y text);
CREATE DOMAIN adult AS int NOT NULL CHECK (VALUE >= 18);
SELECT json_value, path, nested, error, empty FROM docs WHERE id = 1;

-- JSON_EXISTS
SELECT id, json_exists(doc, '$.home.x'), JSON_EXISTS(doc, 'strict $.home.x' UNKNOWN ON ERROR) b,
    JSON_EXISTS(doc, 'strict $.home.x' TRUE ON ERROR) c, JSON_EXISTS(doc, '$ ? (@.age > $"Min")' PASSING id * 10 AS "Min") d
FROM docs ORDER BY id;
SELECT JSON_EXISTS(doc, 'strict $.none' ERROR ON ERROR) FROM docs WHERE id = 1;
SELECT JSON_EXISTS(doc, '$none' FALSE ON ERROR) FROM docs WHERE id = 1;
SELECT JSON_EXISTS(doc, '$' NULL ON ERROR) FROM docs;
SELECT JSON_EXISTS(doc, '$' TRUE ON EMPTY) FROM docs;
SELECT JSON_EXISTS(doc, '$.name ? (@ like_regex "^a" flag "i")') FROM docs ORDER BY id;

-- JSON_VALUE
SELECT id, json_value(doc, '$.name'), JSON_VALUE(doc, '$.age' RETURNING int) age, JSON_VALUE(doc, '$.ok') ok,
    JSON_VALUE(doc, '$.age' RETURNING numeric(4, 2) DEFAULT -1 ON ERROR) exact,
    JSON_VALUE(doc, '$.tags[*]' DEFAULT 'none' ON EMPTY DEFAULT upper('many') ON ERROR) tag,
    JSON_VALUE(doc, '$.name' RETURNING jsonb) quoted, JSON_VALUE(doc, '$.at' RETURNING timestamptz) at
FROM docs ORDER BY id;
SELECT JSON_VALUE(doc, '$.age' RETURNING int ERROR ON ERROR) FROM docs WHERE id = 2;
SELECT JSON_VALUE(doc, '$.tags' ERROR ON ERROR) FROM docs WHERE id = 1;
SELECT JSON_VALUE(doc, '$.tags[*]' ERROR ON ERROR) FROM docs WHERE id = 1;
SELECT JSON_VALUE(doc, '$.none' ERROR ON EMPTY NULL ON ERROR) FROM docs WHERE id = 1;
SELECT JSON_VALUE(doc, '$.name' RETURNING varchar(2)) a, JSON_VALUE(doc, '$.name' RETURNING char(5)) b FROM docs WHERE id = 1;
SELECT JSON_VALUE(doc, '$.age' RETURNING adult DEFAULT 18 ON ERROR)::int FROM docs WHERE id > 0 ORDER BY id;
SELECT JSON_VALUE(doc, '$.age' RETURNING adult) FROM docs WHERE id = 2;
SELECT JSON_VALUE(doc, '$.age' RETURNING int DEFAULT id ON ERROR) FROM docs;
SELECT JSON_VALUE(doc, '$.age' RETURNING int DEFAULT id + 1 ON ERROR) FROM docs;
SELECT JSON_VALUE(doc, '$.age' RETURNING int EMPTY ON ERROR) FROM docs;
SELECT JSON_VALUE(doc, '$.age' RETURNING text FORMAT JSON) FROM docs;
SELECT JSON_VALUE(id, '$' RETURNING int) FROM docs;
SELECT JSON_VALUE(doc, id RETURNING int) FROM docs;
SELECT JSON_VALUE('{"a": 1}'::text, '$.' || 'a') a, JSON_VALUE('{"a": 2}'::bytea FORMAT JSON, '$.a') b, JSON_VALUE('{"a": 3}'::json, NULL) c;
SELECT JSON_VALUE(doc, '$.age' RETURNING int) age, count(*) FROM docs GROUP BY JSON_VALUE(doc, '$.age' RETURNING int) ORDER BY 1;
SELECT JSON_VALUE(jsonb_agg(id ORDER BY id), '$[$at]' PASSING (SELECT 2) AS at RETURNING int) FROM docs;
-- A default is computed only for the rows that need it.
CREATE SEQUENCE fallback;
SELECT JSON_VALUE(doc, '$.age' RETURNING bigint DEFAULT nextval('fallback') ON ERROR) FROM docs ORDER BY id;
SELECT last_value FROM fallback;

-- JSON_QUERY
SELECT id, json_query(doc, '$.tags'), JSON_QUERY(doc, '$.tags[*]' WITH WRAPPER) a,
    JSON_QUERY(doc, '$.tags[*]' WITH CONDITIONAL ARRAY WRAPPER EMPTY ARRAY ON EMPTY) b,
    JSON_QUERY(doc, '$.tags[*]' EMPTY OBJECT ON ERROR) c, JSON_QUERY(doc, '$.name' RETURNING text OMIT QUOTES) d,
    JSON_QUERY(doc, '$.name' RETURNING text FORMAT JSON KEEP QUOTES ON SCALAR STRING) e,
    JSON_QUERY(doc, '$.tags' RETURNING text[]) f, JSON_QUERY(doc, '$.home' RETURNING home)::text g,
    JSON_QUERY(doc, '$.ok' RETURNING json DEFAULT '"?"' ON EMPTY) h
FROM docs ORDER BY id;
SELECT JSON_QUERY(doc, '$.tags[*]' ERROR ON ERROR) FROM docs WHERE id = 1;
SELECT JSON_QUERY(doc, '$.tags' WITH WRAPPER OMIT QUOTES) FROM docs;
SELECT JSON_QUERY('null', '$v' PASSING ROW(1, 'a') AS v) a, JSON_QUERY('null', '$v' PASSING '[1]' FORMAT JSON AS v) b,
    JSON_QUERY('null', '$v' PASSING NULL AS v) c, JSON_QUERY('null', '$v.type()' PASSING date '2024-01-01' AS v) d;

-- JSON, JSON_SCALAR and JSON_SERIALIZE
SELECT JSON('{"a": 1, "a": 2}'), JSON('[1]'::bytea) b, JSON('{"a": 1}' WITH UNIQUE KEYS) c, json_scalar(1.50),
    json_scalar('x') e, json_scalar(NULL::int) f, json_serialize('{"a" : 1}'), JSON_SERIALIZE('[1]' RETURNING bytea) h,
    JSON_ARRAY(1 RETURNING bytea) i;
SELECT JSON('{"a": 1, "a": 2}' WITH UNIQUE KEYS);
SELECT JSON_SERIALIZE('[1, 2]' RETURNING varchar(3));
SELECT JSON_SERIALIZE('[1]' RETURNING int);

-- The path methods of PostgreSQL 17
SELECT '$.a.decimal(+4, -1).time(2).timestamp_tz().string().date'::jsonpath;
SELECT jsonb_path_query_array('[1.5, -2.5, "7"]', '$[*].integer()') a, jsonb_path_query_array('[1.25, "3"]', '$[*].decimal(4, 1)') b,
    jsonb_path_query_array('[0, 2, "no", true]', '$[*].boolean()') c, jsonb_path_query_array('[1.0, true, "a"]', '$[*].string().type()') d,
    jsonb_path_query_array('["1e2", 9007199254740993]', '$[*].number().bigint()') e;
SELECT jsonb_path_query('"1.5"', '$.integer()');
SELECT jsonb_path_query('"nan"', '$.number()');
SELECT jsonb_path_query('[]', 'strict $.string()');
SELECT jsonb_path_query('"2024-03-01T10:00:00Z"', '$.date()');
SELECT jsonb_path_query('"10:00:00"', '$.date()');
SET TimeZone = 'Asia/Tokyo';
SELECT JSON_QUERY(doc, '$.at.date()') a, JSON_QUERY(doc, '$.at.timestamp_tz()') b, JSON_QUERY(doc, '$.at.time_tz()') c,
    JSON_VALUE(doc, '$.at.timestamp(0)') d, JSON_QUERY('"10:00:00.567"', '$.time(1).string()') e
FROM docs ORDER BY id;
RESET TimeZone;

-- JSON_TABLE
SELECT id, t.* FROM docs, JSON_TABLE(doc, '$' AS top PASSING 30 AS limit_age COLUMNS (
    n FOR ORDINALITY, name text, age int DEFAULT 0 ON ERROR, NESTED PATH '$.tags[*]' AS tags COLUMNS (i FOR ORDINALITY, tag text PATH '$'),
    senior int EXISTS PATH '$ ? (@.age > $limit_age)', home jsonb, "all" text FORMAT JSON PATH '$.tags[*]' WITH WRAPPER,
    NESTED '$.home.*' COLUMNS (part text PATH '$', NESTED '$.none' COLUMNS (deep bool EXISTS))
)) t ORDER BY id, i, part;
SELECT id, a FROM docs LEFT JOIN JSON_TABLE(doc, '$.tags[*]' COLUMNS (tag text PATH '$')) AS t (a) ON true ORDER BY 1, 2;
SELECT json_table, json_table.nested FROM JSON_TABLE('[{"nested": 1, "path": "[(0,0),(1,1)]"}]', '$[*]' COLUMNS (nested int, path path));
SELECT count(*) FROM JSON_TABLE('{}', 'strict $.a' COLUMNS (a int));
SELECT count(*) FROM JSON_TABLE('{}', 'strict $.a' COLUMNS (a int) ERROR ON ERROR);
SELECT count(*) FROM JSON_TABLE('[[1]]', '$[*]' COLUMNS (a int PATH '$' ERROR ON ERROR));
SELECT * FROM JSON_TABLE('{}', '$' COLUMNS (a int ERROR ON EMPTY));
SELECT * FROM JSON_TABLE('{}', '$' COLUMNS (a int, NESTED '$' AS a COLUMNS (b int)));
SELECT * FROM JSON_TABLE('{}', '$' COLUMNS (a int) NULL ON ERROR);
SELECT * FROM JSON_TABLE('{}', '$' || '' COLUMNS (a int));
SELECT * FROM JSON_TABLE('{}', '$' COLUMNS (a int PATH '$.'));

-- Stored definitions
CREATE TABLE people (
    doc jsonb DEFAULT JSON_QUERY('{"a": {"age": 20}}', '$.a') CHECK (json_exists(doc, '$.age')),
    age int GENERATED ALWAYS AS (JSON_VALUE(doc, '$.age' RETURNING int ERROR ON ERROR)) STORED
);
CREATE UNIQUE INDEX people_name ON people (JSON_VALUE(doc, '$.name' RETURNING varchar(10)));
CREATE INDEX ON people (json_value(doc, '$.city')) WHERE JSON_EXISTS(doc, '$ ? (@.age > $n)' PASSING 1 AS n);
CREATE INDEX ON people (JSON_VALUE(doc, '$.at.timestamp_tz()' RETURNING text));
CREATE INDEX ON people (JSON_EXISTS(doc, '$ ? (@.a.datetime() < @.b.datetime())'));
SELECT indexrelid::regclass::text FROM pg_index WHERE indrelid = 'people'::regclass ORDER BY 1;
INSERT INTO people DEFAULT VALUES;
INSERT INTO people VALUES ('{"age": 30, "name": "Ada"}');
INSERT INTO people VALUES ('{"age": 31, "name": "Ada"}') ON CONFLICT (JSON_VALUE(doc, '$.name' RETURNING varchar(10))) DO UPDATE SET doc = excluded.doc;
INSERT INTO people VALUES ('{}');
ALTER TABLE people RENAME doc TO body;
SELECT age FROM people WHERE JSON_VALUE(body, '$.name' RETURNING varchar(10)) = 'Ada';
CREATE VIEW homes AS SELECT t.* FROM docs, JSON_TABLE(doc, '$' COLUMNS (home home, age adult DEFAULT 99 ON ERROR)) t;
CREATE VIEW ages AS SELECT id FROM docs, JSON_TABLE(doc, '$' COLUMNS (age adult DEFAULT 99 ON ERROR));
ALTER TABLE docs RENAME doc TO body;
ALTER TYPE home RENAME TO place;
SELECT (home).y, age::int FROM homes ORDER BY 2, 1;
DROP VIEW homes;
DROP DOMAIN adult;
ALTER TABLE docs DROP body;
-- The constructors do not truncate their result, and only bytea has an encoding.
SELECT JSON_OBJECT('k': 1 RETURNING varchar(9)), JSON_ARRAY(1 RETURNING char(5)), JSON_ARRAY(1 RETURNING bytea FORMAT JSON ENCODING UTF8);
SELECT JSON_OBJECT('k': 1 RETURNING varchar(8));
SELECT JSON_ARRAY(10, 20 RETURNING char(4));
SELECT JSON_ARRAY(SELECT 1000 RETURNING varchar(4));
SELECT JSON_ARRAYAGG(n RETURNING varchar(4)) FROM generate_series(1, 3) n;
SELECT JSON_OBJECTAGG(n: n RETURNING varchar(4)) FROM generate_series(1, 3) n;
SELECT JSON_ARRAY('[]' FORMAT JSON ENCODING UTF8);
SELECT JSON_VALUE('1'::jsonb FORMAT JSON ENCODING UTF8, '$');
SELECT JSON_ARRAY(1 RETURNING jsonb FORMAT JSON ENCODING UTF8);
SELECT JSON_QUERY('1', '$' RETURNING text FORMAT JSON ENCODING UTF8);
SELECT JSON_ARRAYAGG('x') a, JSON_ARRAYAGG(NULL RETURNING jsonb) b, JSON_ARRAYAGG(NULL NULL ON NULL) c, JSON_OBJECTAGG('k': NULL) d FROM generate_series(1, 2);
SELECT JSON_ARRAY(SELECT a FROM (VALUES (1, '{7}'::int[]), (2, NULL), (3, '{}'), (4, '{{8}, {9}}')) v (n, a) ORDER BY n DESC)::text;
SELECT JSON_ARRAY(SELECT '{"b": 1}'::jsonb) a, JSON_ARRAY(SELECT 'x') b, JSON_ARRAY(SELECT NULL::int)::text c, JSON_ARRAY(SELECT v FROM (VALUES (1, 'a'), (2, 'b')) v)::text d;
CREATE VIEW counted_up AS SELECT n, JSON_ARRAY(SELECT m FROM generate_series(1, n) m ORDER BY m DESC RETURNING varchar(20)) up, (SELECT JSON_ARRAYAGG('x' RETURNING jsonb)) x FROM generate_series(0, 3) n;
SELECT * FROM counted_up ORDER BY n;
