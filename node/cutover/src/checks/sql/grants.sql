-- Lets mover change every table and sequence of this database. No object changes its owner.
DO $$
DECLARE
  item record;
BEGIN
  SET LOCAL search_path = pg_catalog, pg_temp;
  EXECUTE format('GRANT CONNECT, TEMPORARY ON DATABASE %I TO mover', current_database());
  -- The comparison of the schemas has definitions parsed as temporary functions.
  FOR item IN SELECT nspname FROM pg_namespace WHERE nspname !~ '^pg_' AND NOT has_schema_privilege('mover', oid, 'USAGE') LOOP
    EXECUTE format('GRANT USAGE ON SCHEMA %I TO mover', item.nspname);
  END LOOP;
  IF EXISTS (SELECT FROM pg_event_trigger) THEN
    GRANT SET ON PARAMETER session_replication_role TO mover;
  END IF;
  FOR item IN
    SELECT oid, relkind, relowner FROM pg_class
    WHERE oid >= 16384 AND relkind IN ('r', 'p', 'S') AND relpersistence <> 't'
  LOOP
    -- mover joins the owner's role, unless that role can become a superuser.
    IF item.relowner >= 16384 AND NOT pg_has_role('mover', item.relowner, 'USAGE') AND NOT EXISTS (
      SELECT FROM pg_roles WHERE pg_has_role(item.relowner, oid, 'MEMBER') AND (
        rolsuper OR rolname = 'mover'
        OR rolname IN ('pg_execute_server_program', 'pg_read_server_files', 'pg_write_server_files')
        OR rolcreaterole AND current_setting('server_version_num')::int < 160000))
    THEN
      EXECUTE format('GRANT %s TO mover', item.relowner::regrole);
    END IF;
    IF item.relkind = 'S' THEN
      IF NOT (has_sequence_privilege('mover', item.oid, 'SELECT') AND has_sequence_privilege('mover', item.oid, 'UPDATE')) THEN
        EXECUTE format('GRANT SELECT, UPDATE ON SEQUENCE %s TO mover', item.oid::regclass);
      END IF;
    ELSIF NOT (SELECT bool_and(has_table_privilege('mover', item.oid, name))
      FROM unnest('{SELECT,INSERT,UPDATE,DELETE,TRUNCATE}'::text[]) AS name)
    THEN
      EXECUTE format('GRANT SELECT, INSERT, UPDATE, DELETE, TRUNCATE ON %s TO mover', item.oid::regclass);
    END IF;
  END LOOP;
  -- The functions of checks, indexes and generated columns.
  FOR item IN
    SELECT DISTINCT refobjid FROM pg_depend WHERE refclassid = 'pg_proc'::regclass AND (classid, objid) IN (
      SELECT tableoid, oid FROM pg_constraint WHERE contype = 'c'
      UNION ALL SELECT 'pg_class'::regclass, indexrelid FROM pg_index
      UNION ALL SELECT d.tableoid, d.oid FROM pg_attrdef AS d
        JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum) WHERE attgenerated <> '')
  LOOP
    IF NOT has_function_privilege('mover', item.refobjid, 'EXECUTE') THEN
      EXECUTE format('GRANT EXECUTE ON FUNCTION %s TO mover', item.refobjid::regprocedure);
    END IF;
  END LOOP;
END $$;
