-- The grants and revocations that one database's objects have had since they were created, also
-- those of built-in objects and of extensions' members. Objects are named as in schema.sql. Grantors
-- are left out: they only decide who may revoke. Reads `basis`, which schema.rs defines.
WITH secured (catalog, oid, number, acl, kind, owner) AS (
  SELECT tableoid, oid, 0, relacl, CASE relkind WHEN 'S' THEN 's' ELSE 'r' END, relowner FROM pg_class
  UNION ALL SELECT 'pg_class'::regclass, attrelid, attnum, attacl, 'c', 10 FROM pg_attribute WHERE NOT attisdropped
  UNION ALL SELECT tableoid, oid, 0, proacl, 'f', proowner FROM pg_proc
  UNION ALL SELECT tableoid, oid, 0, typacl, 'T', typowner FROM pg_type
  UNION ALL SELECT tableoid, oid, 0, nspacl, 'n', nspowner FROM pg_namespace WHERE nspname <> 'information_schema'
  UNION ALL SELECT tableoid, oid, 0, lanacl, 'l', lanowner FROM pg_language
  UNION ALL SELECT tableoid, oid, 0, fdwacl, 'F', fdwowner FROM pg_foreign_data_wrapper
  UNION ALL SELECT tableoid, oid, 0, srvacl, 'S', srvowner FROM pg_foreign_server
  UNION ALL SELECT tableoid, oid, 0, spcacl, 't', spcowner FROM pg_tablespace
  UNION ALL SELECT tableoid, oid, 0, paracl, 'p', 10 FROM pg_parameter_acl
  UNION ALL SELECT tableoid, oid, 0, datacl, 'd', datdba FROM pg_database WHERE datname = current_database()
  -- The default privileges of a schema only add to the global ones, so they begin empty.
  UNION ALL SELECT tableoid, oid, 0, defaclacl,
    CASE WHEN defaclnamespace = 0 THEN replace(defaclobjtype::text, 'S', 's') END, defaclrole FROM pg_default_acl
), named AS MATERIALIZED (
  SELECT type || ' ' || replace(replace(identity, '"', ''), 'pg_catalog.', '') AS name, acl,
    CASE WHEN number > 0 THEN (
      SELECT ' on column ' || attname FROM pg_attribute WHERE attrelid = s.oid AND attnum = number) END AS place,
    -- The schema public has initial privileges only until it is dropped and created again.
    coalesce((
      SELECT initprivs FROM pg_init_privs WHERE objoid = s.oid AND classoid = catalog AND objsubid = number
        AND (kind, identity) <> ('n', '"public"')), acldefault(kind::"char", owner)) AS initial
  FROM secured AS s, pg_identify_object(catalog, oid, 0)
  WHERE acl IS NOT NULL AND coalesce(schema, '') !~ '^"?(pg_temp|information_schema"?$)'
)
SELECT name, part, detail, NULL::json AS code, NULL AS probe FROM named, basis, LATERAL (
  SELECT concat(CASE WHEN is_held THEN 'grant to ' ELSE 'revocation from ' END, role, place) AS part,
    string_agg(privilege_type || CASE WHEN is_grantable THEN ' WITH GRANT OPTION' ELSE '' END,
      ', ' ORDER BY privilege_type COLLATE "C") AS detail
  FROM (
    SELECT CASE grantee WHEN 0 THEN 'PUBLIC' ELSE pg_get_userbyid(grantee) END AS role, privilege_type,
      bool_or(is_now) AS is_held, bool_or(is_now AND is_grantable) AS is_grantable
    FROM (
      SELECT *, true AS is_now FROM aclexplode(nullif(acl, '{}'))
      UNION ALL SELECT *, false FROM aclexplode(nullif(initial, '{}'))) AS entries
    -- GRANT ALL includes MAINTAIN from 17 on.
    WHERE privilege_type <> 'MAINTAIN' OR older_major >= 17
    GROUP BY grantee, privilege_type
    HAVING max(1 + is_grantable::int) FILTER (WHERE is_now)
      IS DISTINCT FROM max(1 + is_grantable::int) FILTER (WHERE NOT is_now)) AS changes
  WHERE role <> ALL (upgrade_roles)
  GROUP BY role, is_held
) AS parts
