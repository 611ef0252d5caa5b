-- The settings that the catalog holds for databases. They may be secrets, so they are hashed.
-- roles.sql has the settings of roles.
SELECT 'locale of database ' || datname AS name, '' AS part, concat_ws(' ', datcollate, datctype,
  to_jsonb(d) ->> 'daticulocale', to_jsonb(d) ->> 'datlocale') AS detail
FROM pg_database AS d WHERE oid >= 16384
UNION ALL
SELECT concat('setting ', split_part(entry, '=', 1), ' in database ' || datname),
  '', 'hash ' || hashtext(entry)
FROM pg_db_role_setting CROSS JOIN unnest(setconfig) AS entry
LEFT JOIN pg_database AS d ON d.oid = setdatabase WHERE setrole = 0
