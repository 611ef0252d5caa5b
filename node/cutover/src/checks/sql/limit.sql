-- Lets mover close and open every database, whoever owns it.
CREATE SCHEMA IF NOT EXISTS quorumsql_cutover;
CREATE OR REPLACE FUNCTION quorumsql_cutover.set_connection_limit(name, integer) RETURNS void
  LANGUAGE plpgsql STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp
  AS $$ BEGIN EXECUTE format('ALTER DATABASE %I CONNECTION LIMIT %s', $1, $2); END $$;
REVOKE ALL ON FUNCTION quorumsql_cutover.set_connection_limit FROM PUBLIC;
GRANT EXECUTE ON FUNCTION quorumsql_cutover.set_connection_limit TO mover;
GRANT USAGE ON SCHEMA quorumsql_cutover TO mover;
