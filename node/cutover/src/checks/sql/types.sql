-- The OIDs that drivers cache: those of the users' and extensions' types, without tables' row types.
SELECT 'type ' || nspname || '.' || typname AS name, '' AS part,
  format('OID %s, as array %s', t.oid, typarray) AS detail
FROM pg_type AS t JOIN pg_namespace AS s ON s.oid = typnamespace
WHERE t.oid >= 16384 AND typarray <> 0 AND nspname !~ '^pg_temp_'
  AND (typrelid = 0 OR typrelid IN (SELECT oid FROM pg_class WHERE relkind = 'c'))
