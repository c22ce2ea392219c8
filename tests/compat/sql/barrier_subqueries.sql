-- A security barrier view computes the columns of its subqueries only for the rows that it returns.
CREATE TABLE t (who int PRIMARY KEY, s text);
INSERT INTO t VALUES (9, 'secret'), (1, '1'), (2, '20'), (3, NULL);
CREATE TABLE allowed (who int);
INSERT INTO allowed VALUES (1), (2), (2), (3), (4);
CREATE VIEW parsed AS SELECT who, s::int AS n FROM t;
CREATE VIEW doubled AS SELECT who AS owner, n, n + n AS twice FROM parsed;

CREATE VIEW joined WITH (security_barrier) AS SELECT who, n FROM parsed JOIN allowed USING (who);
SELECT * FROM joined ORDER BY 1;
SELECT * FROM joined WHERE who = 9;
SELECT a, (SELECT max(n) FROM joined WHERE who = a) FROM generate_series(1, 9) a ORDER BY 1;
SELECT * FROM (VALUES (1), (9)) v (who) LEFT JOIN joined USING (who) ORDER BY 1;
SELECT * FROM joined ORDER BY who DESC LIMIT 1;
SELECT * FROM joined ORDER BY 1 FOR UPDATE;

CREATE VIEW semi WITH (security_barrier) AS SELECT * FROM doubled WHERE owner IN (TABLE allowed);
SELECT * FROM semi ORDER BY 1;
CREATE VIEW anti WITH (security_barrier) AS
  SELECT * FROM doubled WHERE NOT EXISTS (SELECT FROM allowed WHERE who + 5 = owner);
SELECT * FROM anti ORDER BY 1;
CREATE VIEW volatile_filter WITH (security_barrier) AS SELECT * FROM doubled WHERE owner + random() < 5;
SELECT * FROM volatile_filter ORDER BY 1;
CREATE VIEW grouped WITH (security_barrier) AS
  WITH c AS (SELECT who, s::numeric(5, 1) AS n FROM t) SELECT n, sum(n) FROM c JOIN allowed USING (who) GROUP BY n;
SELECT * FROM grouped ORDER BY 1;
CREATE VIEW ranked WITH (security_barrier) AS
  SELECT who, rank() OVER (ORDER BY n) FROM parsed JOIN allowed USING (who)
  UNION ALL SELECT who, twice FROM doubled, allowed WHERE who = owner;
SELECT * FROM ranked ORDER BY 1, 2;
CREATE VIEW sideways WITH (security_barrier) AS
  SELECT t.who, n FROM t, LATERAL (SELECT s::int AS n) x WHERE t.who IN (TABLE allowed);
SELECT * FROM sideways ORDER BY 1;
CREATE VIEW expanded WITH (security_barrier) AS
  SELECT who, m FROM parsed JOIN allowed USING (who), generate_series(n, n) m;
SELECT * FROM expanded ORDER BY 1;
CREATE VIEW nested WITH (security_barrier) AS
  SELECT who, (SELECT max(n) FROM parsed JOIN allowed USING (who)),
    ARRAY(SELECT n FROM parsed p WHERE p.who IN (TABLE allowed) AND p.who >= a.who ORDER BY 1) FROM allowed a;
SELECT * FROM nested ORDER BY 1;
CREATE VIEW deep WITH (security_barrier) AS WITH c0 AS (TABLE parsed),
  c1 AS (SELECT * FROM c0 WHERE who < 5), c2 AS (SELECT * FROM c1 WHERE who < 5),
  c3 AS (SELECT * FROM c2 WHERE who < 5), c4 AS (SELECT * FROM c3 WHERE who < 5),
  c5 AS (SELECT * FROM c4 WHERE who < 5), c6 AS (SELECT * FROM c5 WHERE who < 5),
  c7 AS (SELECT * FROM c6 WHERE who < 5), c8 AS (SELECT * FROM c7 WHERE who < 5),
  c9 AS (SELECT * FROM c8 WHERE who < 5), c10 AS (SELECT * FROM c9 WHERE who < 5),
  c11 AS (SELECT * FROM c10 WHERE who < 5), c12 AS (SELECT * FROM c11 WHERE who < 5)
  TABLE c12;
SELECT * FROM deep ORDER BY 1;

-- Only strict expressions can be computed after an outer join.
CREATE VIEW extended WITH (security_barrier) AS
  SELECT * FROM allowed LEFT JOIN (
    SELECT who, s::int + 1 AS n, 7 AS seven, coalesce(s, '-') AS shown,
      who + 1 / coalesce(who, 0) AS mixed FROM t) x USING (who);
SELECT * FROM extended ORDER BY 1;
CREATE VIEW both_sides WITH (security_barrier) AS
  SELECT * FROM (SELECT who, who + 1 AS a, concat(who) AS b FROM allowed) l
    FULL JOIN (SELECT who, who * 2 AS c, concat(who) AS d FROM t) r USING (who);
SELECT * FROM both_sides ORDER BY 1;

-- A volatile column is still computed once for each row of its subquery.
CREATE VIEW drawn WITH (security_barrier) AS
  SELECT r, n FROM (SELECT who, random() AS r, who + 1 AS n FROM t) x JOIN allowed USING (who);
SELECT count(DISTINCT r), sum(n) FROM drawn;

-- The view's subqueries are tested before a LATERAL item runs.
CREATE VIEW series AS SELECT who, n FROM t, generate_series(s::int, s::int + 1) n;
CREATE VIEW series_in WITH (security_barrier) AS SELECT * FROM series WHERE who IN (TABLE allowed) AND n > 1;
SELECT * FROM series_in ORDER BY 1, 2;
SELECT * FROM series_in WHERE who = 9;
SELECT * FROM series_in ORDER BY 1, 2 FOR UPDATE;
CREATE VIEW two_items WITH (security_barrier) AS
  SELECT who, n, m FROM t JOIN generate_series(s::int, 20) n ON who <> 3 LEFT JOIN generate_series(n, 2) m ON m > 1
  WHERE EXISTS (SELECT FROM allowed a WHERE a.who = t.who AND abs(a.who) < length(version())) AND m IS NULL;
SELECT * FROM two_items ORDER BY 1, 2;
CREATE VIEW hidden_by_on WITH (security_barrier) AS
  SELECT x.* FROM allowed a JOIN LATERAL (SELECT who, max(s::int) FROM t WHERE who >= a.who GROUP BY 1) x ON x.who < 5
  WHERE a.who IN (TABLE allowed);
SELECT * FROM hidden_by_on ORDER BY 1, 2;

-- Each arm of a UNION ALL tests the view's subqueries before it computes its columns.
CREATE VIEW arms AS TABLE parsed UNION ALL TABLE series UNION ALL SELECT who, s::int + 1 FROM t;
CREATE VIEW arms_scalar WITH (security_barrier) AS SELECT * FROM arms WHERE who < (SELECT max(who) FROM allowed);
SELECT * FROM arms_scalar ORDER BY 1, 2;
SELECT * FROM arms_scalar WHERE who = 9;
CREATE VIEW arms_array WITH (security_barrier) AS SELECT n, who FROM arms WHERE who = ANY (ARRAY(TABLE allowed));
SELECT * FROM arms_array ORDER BY 1, 2;
CREATE VIEW arms_volatile WITH (security_barrier) AS
  SELECT * FROM (SELECT * FROM arms WHERE who < 5) x WHERE random() < 2 AND who IN (TABLE allowed);
SELECT * FROM arms_volatile ORDER BY 1, 2;
CREATE VIEW arms_joined WITH (security_barrier) AS
  SELECT x.*, a.who AS other FROM allowed a JOIN arms x ON x.who >= a.who LEFT JOIN allowed b ON b.who = x.who + 3
  WHERE x.who = (SELECT 2);
SELECT * FROM arms_joined ORDER BY 1, 2, 3;

-- Other queries move their conditions in the same way, and make as many volatile calls as in PostgreSQL.
SELECT * FROM arms WHERE who < (SELECT 3) ORDER BY 1, 2;
CREATE SEQUENCE calls;
-- skip contexts EXISTS: the number of calls until the first match depends on the order of the stored rows
SELECT * FROM arms WHERE who + 0 * nextval('calls') < 5 ORDER BY 1, 2;
SELECT currval('calls');
SELECT count(*) FROM allowed, generate_series(1, who) WHERE who > 1 AND nextval('calls') > 0;
SELECT currval('calls');
SELECT count(*) FROM (SELECT who, who + 1 AS n FROM t) x WHERE n > 3 AND nextval('calls') > who;
SELECT currval('calls');
SELECT count(n) FROM (SELECT who, nextval('calls') AS n FROM t) x WHERE who IN (TABLE allowed);
SELECT currval('calls');

-- A subquery condition that can fail stays behind the conditions that protect it.
SELECT who FROM t, generate_series(1, who) WHERE random() < 2 AND who < 9 AND s::int > (SELECT 0) ORDER BY 1;
SELECT who FROM (SELECT who + 0 AS who, s FROM t) x WHERE who < 9 AND s::int > (SELECT 0) AND random() < 2 ORDER BY 1;
SELECT who FROM t, generate_series(1, who)
  WHERE random() < 2 AND who = 1 AND who = (SELECT u.who FROM t u WHERE u.who <= t.who);
