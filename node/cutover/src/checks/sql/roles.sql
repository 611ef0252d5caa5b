-- The users' roles of one server. Reads `basis`, which schema.rs defines.
WITH roles AS (
  SELECT 'role ' || rolname AS name, r.* FROM pg_roles AS r, basis
  WHERE oid >= 16384 AND rolname <> ALL (upgrade_roles)
)
SELECT name, '' AS part, concat_ws(' ',
  CASE WHEN rolcanlogin THEN 'LOGIN' ELSE 'NOLOGIN' END,
  CASE WHEN rolsuper THEN 'SUPERUSER' END,
  CASE WHEN rolcreatedb THEN 'CREATEDB' END,
  CASE WHEN rolcreaterole THEN 'CREATEROLE' END,
  CASE WHEN rolreplication THEN 'REPLICATION' END,
  CASE WHEN rolbypassrls THEN 'BYPASSRLS' END,
  CASE WHEN NOT rolinherit THEN 'NOINHERIT' END,
  'CONNECTION LIMIT ' || nullif(rolconnlimit, -1),
  'VALID UNTIL ' || nullif(rolvaliduntil, 'infinity')) AS detail
FROM roles
UNION ALL
-- From 16 on, a membership has a row for each grantor, and options of its own.
SELECT name, 'membership in ' || pg_get_userbyid(roleid), format('ADMIN %s, INHERIT %s, SET %s',
  bool_or(admin_option)::text, bool_or(inherits)::text, bool_or(may_set)::text)
FROM roles JOIN pg_auth_members AS m ON member = roles.oid, basis, LATERAL (
  SELECT coalesce((to_jsonb(m) -> 'inherit_option')::bool, rolinherit) AS inherits,
    coalesce((to_jsonb(m) -> 'set_option')::bool, true) AS may_set) AS options
-- From 16 on, CREATE ROLE also gives the creator a membership that has nothing but ADMIN.
WHERE (inherits OR may_set OR older_major >= 16) AND pg_get_userbyid(roleid) <> ALL (newer_roles)
GROUP BY 1, 2
UNION ALL
SELECT name, concat('setting ', split_part(entry, '=', 1), ' in database ' || datname), CASE
  -- Applications and extensions keep secrets in their settings.
  WHEN split_part(entry, '=', 1) LIKE '%.%' THEN 'hash ' || hashtext(entry)
  -- SET … FROM CURRENT keeps the spelling of a list, but a dump does not.
  WHEN entry ^@ 'search_path=' THEN translate(entry, '" ', '')
  ELSE entry END
FROM roles JOIN pg_db_role_setting ON setrole = roles.oid CROSS JOIN unnest(setconfig) AS entry
LEFT JOIN pg_database AS d ON d.oid = setdatabase
