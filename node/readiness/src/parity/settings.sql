-- The settings of a PostgreSQL server that applications can notice. Those of extensions may hold
-- secrets, and are left out. `effect` shows what a time zone or a locale does, whatever its name.
SELECT name, reset_val AS value, changes_results, reset_val <> boot_val AS is_customized,
  CASE
    WHEN name = 'TimeZone' THEN (
      SELECT string_agg(extract(timezone FROM date_trunc('year', now(), 'UTC') + week * interval '168 hours')::text, ' ' ORDER BY week)
      FROM generate_series(0, 104) AS week)
    WHEN name = 'lc_monetary' THEN (-1234.5)::money::text
    WHEN name = 'lc_numeric' THEN to_char(1234.5, '9G999D9')
    WHEN name = 'lc_time' THEN to_char(timestamp '2000-03-01', 'TMMonth TMDay')
    WHEN name LIKE '%preload_libraries' THEN (
      SELECT string_agg(library, ',' ORDER BY library)
      FROM unnest(string_to_array(translate(reset_val, ' "', ''), ',')) AS library)
  END AS effect
FROM pg_settings, LATERAL (SELECT name LIKE '%preload_libraries' OR name IN (
  'DateStyle', 'IntervalStyle', 'TimeZone', 'array_nulls', 'backslash_quote', 'bytea_output',
  'default_table_access_method', 'default_tablespace', 'default_text_search_config',
  'default_transaction_deferrable', 'default_transaction_isolation', 'default_transaction_read_only',
  'extra_float_digits', 'gin_fuzzy_search_limit', 'idle_in_transaction_session_timeout',
  'idle_session_timeout', 'lc_monetary', 'lc_numeric', 'lc_time', 'lo_compat_privileges', 'lock_timeout',
  'quote_all_identifiers', 'row_security', 'search_path', 'session_replication_role',
  'standard_conforming_strings', 'statement_timeout', 'timezone_abbreviations', 'transaction_timeout',
  'transform_null_equals', 'xmlbinary', 'xmloption') AS changes_results) AS kind
WHERE changes_results OR $1 AND (context IN ('user', 'superuser') AND name NOT LIKE '%.%'
  OR name IN ('max_connections', 'max_locks_per_transaction', 'max_prepared_transactions', 'shared_buffers'))
