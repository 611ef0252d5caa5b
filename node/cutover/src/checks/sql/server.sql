-- The shared catalogs of one server, as the JSON of `Catalog`. Any role may run this statement.
SELECT json_build_object(
  'is_standby', pg_is_in_recovery(),
  'is_read_only', (SELECT reset_val::bool FROM pg_settings WHERE name = 'default_transaction_read_only'),
  'major', current_setting('server_version_num')::int / 10000,
  'superusers', ARRAY(SELECT rolname FROM pg_roles WHERE rolsuper),
  'wal_level', current_setting('wal_level'),
  'executor', session_user,
  'has_mover', to_regrole('mover') IS NOT NULL,
  'missing_roles', ARRAY(
    SELECT name FROM unnest(ARRAY['pg_monitor', 'pg_signal_backend']) AS name
    WHERE NOT pg_has_role(name, 'USAGE')),
  'may_replicate', (SELECT rolreplication OR rolsuper FROM pg_roles WHERE rolname = session_user),
  'senders', (SELECT count(*) FROM pg_stat_replication WHERE application_name <> 'quorumsql-check'),
  'maxima', (
    SELECT json_object_agg(name, setting::int) FROM pg_settings
    WHERE name IN ('max_wal_senders', 'max_replication_slots', 'max_worker_processes',
                   'max_logical_replication_workers', 'max_active_replication_origins')),
  'databases', (
    SELECT json_object_agg(datname, json_build_object(
      'limit', datconnlimit,
      'owner', pg_get_userbyid(datdba),
      'owner_may_become_superuser', EXISTS (
        -- As in grants.sql.
        SELECT FROM pg_roles AS r WHERE pg_has_role(datdba, r.oid, 'MEMBER') AND (
          rolsuper OR rolname IN ('pg_execute_server_program', 'pg_read_server_files', 'pg_write_server_files')
          OR rolcreaterole AND current_setting('server_version_num')::int < 160000)),
      'may_alter', pg_has_role(datdba, 'USAGE') OR EXISTS (
        -- The function of limit.sql.
        SELECT FROM pg_proc AS p JOIN pg_namespace AS s ON s.oid = pronamespace JOIN pg_roles AS r ON r.oid = nspowner
        WHERE proname = 'set_connection_limit' AND nspname = 'quorumsql_cutover' AND rolsuper
          AND has_schema_privilege(s.oid, 'USAGE') AND has_function_privilege(p.oid, 'EXECUTE')),
      'encoding', pg_encoding_to_char(encoding)))
    FROM pg_database
    -- The limit -2 marks a half-dropped database. Managed services admit nobody to their own.
    WHERE datconnlimit <> -2 AND (datallowconn OR NOT datistemplate)
      AND datname NOT IN ('rdsadmin', 'cloudsqladmin', 'alloydbadmin', 'alloydbmetadata',
                          'azure_maintenance', 'azure_sys', '_aiven', '_dodb')),
  'subscriptions', ARRAY(
    SELECT json_build_object(
      'name', subname,
      'database', datname,
      'is_enabled', subenabled,
      'has_failed', subdisableonerr AND EXISTS (
        -- The counts differ between versions.
        SELECT FROM pg_stat_subscription_stats AS counts, jsonb_each_text(to_jsonb(counts))
        WHERE subid = s.oid AND key ~ '_error_count$' AND value <> '0'),
      'slot', subslotname,
      'publications', subpublications,
      'skips', subskiplsn <> '0/0',
      'owner', rolname,
      'owner_may_log_in', rolcanlogin,
      'may_alter', pg_has_role(subowner, 'USAGE'),
      'needs_superuser', NOT subpasswordrequired AND NOT current_setting('is_superuser')::bool)
    FROM pg_subscription AS s
    JOIN pg_database AS d ON d.oid = subdbid
    JOIN pg_roles AS r ON r.oid = subowner),
  'slots', ARRAY(
    SELECT json_build_object(
      'name', slot_name,
      'database', database,
      'is_pgoutput', plugin IS NOT DISTINCT FROM 'pgoutput',
      'is_managed', slot_name ~ '^quorumsql_[0-9a-f]{16}$',
      'is_active', active,
      'is_lost', wal_status IS NOT DISTINCT FROM 'lost')
    FROM pg_replication_slots WHERE plugin IS NOT NULL OR NOT temporary),
  'prepared', ARRAY(
    SELECT json_build_array(database, gid) FROM pg_prepared_xacts ORDER BY prepared LIMIT 100)
) AS json
-- Where the catalog lacks this column (before 16), the subquery finds it here.
FROM (SELECT true AS subpasswordrequired) AS fallback
