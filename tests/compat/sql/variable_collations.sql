-- Record fields and %TYPE variables have the collations of their columns.
CREATE TABLE u (id int, c text COLLATE "POSIX", plain text);
INSERT INTO u VALUES (1, 'a', 'b');
CREATE FUNCTION shown(argument text) RETURNS SETOF text LANGUAGE plpgsql AS $$
DECLARE
  r record; copied record; whole u; v u.c%TYPE; again v%TYPE; usual u.plain%TYPE; own text;
  rows CURSOR FOR SELECT * FROM u;
BEGIN
  RETURN NEXT concat_ws(' ', collation for (v), collation for (again), collation for (usual), collation for (own));
  FOR r IN SELECT * FROM u LOOP RETURN NEXT collation for (r.c) || collation for (r.plain); END LOOP;
  r.id := 2; copied := r;
  RETURN NEXT collation for (r.c) || collation for (copied.c);
  SELECT plain AS c INTO r FROM u; RETURN NEXT collation for (r.c);
  EXECUTE 'SELECT plain COLLATE "C" AS c FROM u' INTO r; RETURN NEXT collation for (r.c);
  OPEN rows; FETCH rows INTO r; CLOSE rows; RETURN NEXT collation for (r.c);
  UPDATE u SET id = id RETURNING * INTO r; RETURN NEXT collation for (r.c);
  SELECT * INTO whole FROM u; r := whole; RETURN NEXT collation for (r.c) || r::text;
  r := ROW(1, v); RETURN NEXT collation for (r.f2);
  FOREACH r IN ARRAY ARRAY[whole] LOOP RETURN NEXT collation for (r.c); END LOOP;
  whole := NULL; r := whole; RETURN NEXT r IS NULL;
END $$;
SELECT shown('');
SELECT shown('' COLLATE "C");
CREATE FUNCTION fired() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE r record;
BEGIN r := NEW; r.plain := collation for (r.c) || collation for (NEW.c); RETURN r; END $$;
CREATE TRIGGER fired BEFORE INSERT ON u FOR EACH ROW EXECUTE FUNCTION fired();
INSERT INTO u VALUES (2) RETURNING *;
