-- Rows without columns.
BEGIN;
DECLARE no_columns CURSOR FOR SELECT FROM generate_series(1, 2);
FETCH no_columns;
PREPARE no_columns AS SELECT FROM generate_series(1, 2);
EXECUTE no_columns;
DEALLOCATE no_columns;
COMMIT;
