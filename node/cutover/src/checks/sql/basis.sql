-- The facts about one server that decide what is compared, as the JSON of `Server` in schema.rs.
SELECT json_build_object(
  'major', current_setting('server_version_num')::int / 10000,
  'executor', quote_ident(session_user),
  -- A role that owns tables or a database, or that a listed user can act as, is an application's.
  'upgrade_roles', ARRAY(
    SELECT rolname FROM pg_roles AS r
    WHERE (rolname = session_user OR oid IN (SELECT subowner FROM pg_subscription WHERE subname = '$subscription'))
      AND NOT EXISTS (
        SELECT FROM pg_shdepend WHERE refclassid = 'pg_authid'::regclass AND refobjid = r.oid AND deptype = 'o'
          AND classid IN ('pg_class'::regclass, 'pg_database'::regclass))
      AND NOT EXISTS (
        SELECT FROM pg_roles AS listed WHERE rolname = ANY ($users)
          AND (listed.oid = r.oid OR NOT rolsuper AND pg_has_role(listed.oid, r.oid, 'MEMBER')))),
  'builtin_roles', ARRAY(SELECT rolname FROM pg_roles WHERE oid < 16384 AND rolname ^@ 'pg_'),
  -- The view of passwords.sql. In another role's schema, the view could run that role's code.
  'may_read_passwords', EXISTS (
    SELECT FROM pg_class AS c JOIN pg_namespace AS s ON s.oid = relnamespace JOIN pg_roles AS r ON r.oid = nspowner
    WHERE relname = 'passwords' AND nspname = 'quorumsql_cutover' AND rolsuper
      AND has_schema_privilege(s.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT')),
  'may_skip_event_triggers', has_parameter_privilege('session_replication_role', 'SET')
) AS json
