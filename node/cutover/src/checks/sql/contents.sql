-- Whether a database holds data, and the JSON of `Contents`.
SELECT json_build_object(
  'has_relations', count(*) > 0,
  'own_relation', min(c.oid::regclass::text) FILTER (WHERE c.oid NOT IN (
    SELECT objid FROM pg_depend WHERE classid = 'pg_class'::regclass AND deptype = 'e')),
  'has_large_objects', EXISTS (SELECT FROM pg_largeobject_metadata),
  'has_cron', EXISTS (SELECT FROM pg_extension WHERE extname = 'pg_cron')
) AS json
FROM pg_class AS c
WHERE c.oid >= 16384 AND relkind IN ('r', 'p', 'S', 'm') AND relpersistence <> 't'
  -- The table of passwords.sql.
  AND NOT (relname = 'first_passwords' AND relnamespace::regnamespace::text = 'quorumsql_cutover')
