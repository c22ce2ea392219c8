-- The locale provider builtin.
CREATE COLLATION simple (provider = builtin, locale = 'C.UTF8');
CREATE COLLATION x (provider = builtin, locale = 'en_US');
CREATE COLLATION x (provider = builtin, lc_collate = 'C', lc_ctype = 'C');
CREATE TABLE t (a text COLLATE simple PRIMARY KEY, b text COLLATE pg_unicode_fast);
INSERT INTO t SELECT w, w FROM unnest('{müßig,Zebra,"ǆ ǅ Ǆ",ΟΔΟΣ,İi,"a１b c_d",ﬁn,€,=}'::text[]) w;
SELECT a, upper(a), lower(a), initcap(a), casefold(a) FROM t ORDER BY a;
SELECT b, upper(b), lower(b), initcap(b), casefold(b) FROM t ORDER BY b;
SELECT a, a ~ '\d', b ~ '\d', a ~ '[[:punct:]]', b ~ '[[:punct:]]', a ~ '^[[:alpha:]]+$', a ~* 'ü', b ILIKE 'MÜ%' FROM t ORDER BY a;
SELECT collname, collprovider, collencoding, collcollate FROM pg_collation WHERE collname IN ('simple', 'pg_c_utf8', 'pg_unicode_fast') AND collprovider = 'b' ORDER BY 1;
CREATE DATABASE builtin_locales LOCALE_PROVIDER builtin TEMPLATE template0;
CREATE DATABASE builtin_locales BUILTIN_LOCALE 'C.UTF-8' TEMPLATE template0;
CREATE DATABASE builtin_locales LOCALE_PROVIDER builtin BUILTIN_LOCALE 'C.UTF-8' TEMPLATE template0;
SELECT datlocprovider FROM pg_database WHERE datname = 'builtin_locales';
DROP DATABASE builtin_locales;
