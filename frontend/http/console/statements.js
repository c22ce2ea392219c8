// The console's own SQL. tests/frontend/http/test_console.py runs each constant under every profile.
// Times are returned as milliseconds since the Unix epoch, so that they do not depend on the role's DateStyle.

export const DATABASES = `
  SELECT datname AS name FROM pg_database
  WHERE datallowconn AND NOT datistemplate AND has_database_privilege(oid, 'CONNECT') ORDER BY 1`;

export const OBJECTS = `
  SELECT n.nspname AS schema, c.relname AS name, c.relkind AS kind,
    quote_ident(n.nspname) || '.' || quote_ident(c.relname) AS qualified,
    has_schema_privilege(n.oid, 'USAGE') AND has_any_column_privilege(c.oid, 'SELECT') AS readable,
    json_agg(json_build_array(a.attname, format_type(a.atttypid, a.atttypmod), a.attnum = ANY (k.conkey))
      ORDER BY a.attnum) FILTER (WHERE a.attname IS NOT NULL) AS columns
  FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
    LEFT JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped
    LEFT JOIN pg_constraint k ON k.conrelid = c.oid AND k.contype = 'p'
  WHERE c.relkind IN ('r', 'p', 'v', 'm') AND n.nspname NOT IN ('pg_catalog', 'information_schema')
  GROUP BY n.oid, n.nspname, c.oid, c.relname, c.relkind
  ORDER BY n.nspname = 'sys', n.nspname, c.relname LIMIT 5000`;

export const READABLE_AGE = `
  SELECT greatest(extract(epoch FROM clock_timestamp() - sys.oldest_readable_time()) * 1000, 0) AS age_ms`;

export const PRIVILEGES = `
  SELECT pg_has_role('pg_read_all_stats', 'USAGE') AS sees_all`;

export const SESSIONS = `
  SELECT pid, usename AS role, datname AS database, application_name AS application, state, left(query, 2000) AS query,
    wait_event, array_to_string(pg_blocking_pids(pid), ', ') AS blockers,
    extract(epoch FROM clock_timestamp() - state_change) * 1000 AS state_ms,
    extract(epoch FROM clock_timestamp() - xact_start) * 1000 AS transaction_ms
  FROM pg_stat_activity WHERE pid <> pg_backend_pid()
  ORDER BY state = 'idle', state_change LIMIT 500`;

export const CANCEL = `SELECT pg_cancel_backend($1::int)`;

export const TERMINATE = `SELECT pg_terminate_backend($1::int)`;

export const STATEMENTS = `
  SELECT left(query, 2000) AS query, pg_get_userbyid(userid) AS role, calls, total_exec_time AS total_ms,
    mean_exec_time AS mean_ms, bytes_read, bytes_written, total_dpu
  FROM sys.statements WHERE query NOT LIKE '/* boreal console */%' AND query NOT LIKE '/* boreal mcp */%'
  ORDER BY total_dpu DESC LIMIT 50`;

export const CONFLICTS = `
  SELECT "schema" || '.' || "table" AS relation, key, kind, count(*) AS count,
    string_agg(DISTINCT coalesce(nullif(application, ''), username), ', ') AS failed,
    string_agg(DISTINCT coalesce(nullif(winner_application, ''), winner_username), ', ') AS committed,
    extract(epoch FROM max(occurred_at)) * 1000 AS at_ms
  FROM sys.conflicts GROUP BY 1, 2, 3 ORDER BY count DESC, at_ms DESC LIMIT 50`;

export const JOBS = `
  SELECT job_id, job_type, object_name, status, details, extract(epoch FROM start_time) * 1000 AS at_ms
  FROM sys.jobs ORDER BY start_time DESC LIMIT 50`;

export const HISTORY_TABLES = `
  SELECT n.nspname AS schema, c.relname AS name FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
  WHERE c.relkind IN ('r', 'm') AND n.nspname NOT IN ('pg_catalog', 'information_schema', 'sys')
    AND has_table_privilege(c.oid, 'HISTORY') AND has_any_column_privilege(c.oid, 'SELECT')
  ORDER BY 1, 2 LIMIT 5000`;

// $1 is a JSON array of table names.
export const COLUMN_ORDER = `
  SELECT n.nspname AS schema, c.relname AS name, json_agg(a.attname ORDER BY a.attnum) AS columns
  FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace JOIN pg_attribute a ON a.attrelid = c.oid
  WHERE c.relname IN (SELECT json_array_elements_text($1::json)) AND a.attnum > 0 GROUP BY 1, 2`;

export const SNAPSHOT = `SELECT current_setting('boreal.snapshot') AS timestamp_us FROM pg_database LIMIT 1`;

// The changes that committed after $1 and up to $2. $3 is a key, one of its values, `column=value`, or empty.
// `fields` has [name, JSON text before, JSON text after, whether they differ] for each column.
const JOURNAL = `
  SELECT position, lsn, (extract(epoch FROM committed_at) * 1000000)::int8 AS timestamp_us, txid, username, application,
    metadata, "schema", "table", operation, key,
    (SELECT json_agg(json_build_array(name, left((before -> name)::text, 1000), left((after -> name)::text, 1000),
        before -> name IS DISTINCT FROM after -> name))
      FROM jsonb_object_keys(coalesce(after, before)) AS name) AS fields
  FROM sys.journal
  WHERE committed_at > $1::timestamptz AND committed_at <= $2::timestamptz
    AND ($3::text IN ('', key::text) OR EXISTS (SELECT FROM jsonb_each_text(key) AS part (name, value)
      WHERE $3 IN (value, name || '=' || value, name || ' = ' || value)))`;

export const CHANGES = `${JOURNAL} ORDER BY position DESC LIMIT $4::int`;

export const TABLE_CHANGES = `${JOURNAL} AND "schema" = $5 AND "table" = $6 ORDER BY position DESC LIMIT $4::int`;

export const UNDO = `SELECT statement FROM sys.undo_sql($1::int8) AS statement`;

export const SET_METADATA = `SELECT pg_catalog.set_config('boreal.metadata', $1, true)`;

// A row for each hour, and then for each account. They agree only if one scan reads both, since usage keeps growing.
export const USAGE = `
  SELECT extract(epoch FROM hour) * 1000 AS at_ms, role, database, application, sum(transactions) AS transactions,
    sum(compute_dpu) AS compute, sum(read_dpu) AS read, sum(write_dpu + multi_region_write_dpu) AS write,
    sum(total_dpu) AS total, sum(stored_bytes) AS stored_bytes
  FROM sys.usage WHERE hour >= $1::timestamptz GROUP BY GROUPING SETS ((hour), (role, database, application))
  ORDER BY at_ms, total DESC NULLS LAST LIMIT 1000`;
