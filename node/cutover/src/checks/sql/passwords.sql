-- Lets mover see which passwords change from now on. A digest is too short to log in with.
CREATE SCHEMA IF NOT EXISTS quorumsql_cutover;
CREATE TABLE IF NOT EXISTS quorumsql_cutover.first_passwords AS
  SELECT rolname::text AS role, hashtextextended(rolpassword, 0::int8) AS digest FROM pg_catalog.pg_authid;
CREATE OR REPLACE VIEW quorumsql_cutover.passwords AS
  SELECT rolname::text AS role, hashtextextended(rolpassword, 0::int8) AS digest,
    starts_with(rolpassword, 'SCRAM') IS TRUE AS is_scram,
    role IS NULL OR digest IS DISTINCT FROM hashtextextended(rolpassword, 0::int8) AS is_changed
  FROM pg_catalog.pg_authid LEFT JOIN quorumsql_cutover.first_passwords ON role = rolname::text
  WHERE oid >= 16384;
GRANT SELECT ON quorumsql_cutover.passwords TO mover;
GRANT USAGE ON SCHEMA quorumsql_cutover TO mover;
