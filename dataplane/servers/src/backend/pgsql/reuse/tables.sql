WITH RECURSIVE used (id, is_named) AS (
  SELECT pg_catalog.to_regclass(name)::pg_catalog.oid, true
  FROM pg_catalog.unnest(pg_catalog.string_to_array($1, pg_catalog.chr(1))) AS name
  UNION
  SELECT pg_catalog.unnest(ARRAY(
    SELECT d.refobjid FROM pg_catalog.pg_rewrite r, pg_catalog.pg_depend d
    WHERE r.ev_class = id AND d.objid = r.oid AND d.classid = 'pg_catalog.pg_rewrite'::pg_catalog.regclass
    AND d.refclassid = 'pg_catalog.pg_class'::pg_catalog.regclass AND r.ev_type = '1')), false
  FROM used
)
SELECT $state,
  pg_catalog.concat(c.relnamespace::pg_catalog.regnamespace, '.', pg_catalog.quote_ident(c.relname)),
  CASE WHEN c.oid IN (SELECT id FROM used WHERE is_named) THEN c.relnamespace END,
  CASE WHEN (pg_catalog.current_schemas(false))[2] IS NOT NULL THEN 'path'
    WHEN c.relrowsecurity THEN 'security'
    WHEN c.relkind NOT IN ('r', 'v') OR c.relhassubclass OR c.relpersistence = 't' OR c.oid < 16384 THEN 'kind'
    WHEN EXISTS (
      SELECT FROM pg_catalog.pg_attribute a WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT (
        SELECT p.provolatile = 'i' OR e.oid < 16384 AND e.typcategory IN ('D', 'R', 'T')
        FROM pg_catalog.pg_type e, pg_catalog.pg_proc p WHERE p.oid = e.typinput AND e.oid = (
          SELECT CASE WHEN typtype = 'd' THEN typbasetype WHEN typcategory = 'A' THEN typelem ELSE oid END
          FROM pg_catalog.pg_type WHERE oid = a.atttypid))) THEN 'labels' END,
  CASE WHEN c.relkind = 'v' THEN pg_catalog.pg_get_viewdef(c.oid) END,
  c.relhasrules OR EXISTS (SELECT FROM pg_catalog.pg_trigger WHERE tgrelid = c.oid AND tgtype & 1 = 0)
FROM pg_catalog.pg_class c WHERE c.oid = ANY (ARRAY(SELECT id FROM used))
