-- In the locale C, every non-ASCII character separates words.
SET search_path = trigrams, public;
SELECT show_trgm('Ab öx'), similarity('яблоко', 'яблоко'), word_similarity('ller', 'Müller'), 'éa' <-> 'a';
CREATE TABLE t AS SELECT g::text a FROM generate_series(1, 2000) g UNION VALUES ('éabé'), ('abé'), ('ab'), ('я');
CREATE INDEX ON t USING gin (a gin_trgm_ops);
ANALYZE t;
SELECT a FROM t WHERE a % 'ab' ORDER BY a;
SELECT a FROM t WHERE 'яabя' % a ORDER BY a;
SELECT a FROM t WHERE a % ANY ('{я}');
CREATE TABLE checked (a text CHECK (a % 'ab'), s real GENERATED ALWAYS AS (similarity(a, 'ab')) STORED);
INSERT INTO checked VALUES ('éab') RETURNING s;
SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = 'checked'::regclass;
