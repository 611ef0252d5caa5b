-- A row for each index or range-partitioned table of one database, and each collation whose library
-- decides its order. pg_depend would not do: it omits the default collation, and those inside types.
-- Subqueries replace joins, which take quadratic time while the catalogs lack statistics.
WITH RECURSIVE indexes AS (
  SELECT * FROM pg_index WHERE indexrelid >= 16384 AND indisready
    AND (SELECT relkind = 'i' AND relpersistence <> 't' FROM pg_class WHERE oid = indexrelid)
), keys (relation, type, collid) AS (
  SELECT indexrelid, coalesce(
    (SELECT atttypid FROM pg_attribute WHERE attrelid = indrelid AND attnum = indkey[n]),
    (SELECT atttypid FROM pg_attribute WHERE attrelid = indexrelid AND attnum = n + 1)), indcollation[n]
  FROM indexes, generate_series(0, indnkeyatts - 1) AS n
  UNION
  SELECT relation, part.* FROM keys, LATERAL (
    SELECT greatest(typbasetype, typelem), 0::oid FROM pg_type WHERE oid = type
    UNION ALL SELECT atttypid, attcollation FROM pg_attribute
      WHERE attrelid = (SELECT typrelid FROM pg_type WHERE oid = type) AND attnum > 0
    UNION ALL SELECT rngsubtype, rngcollation FROM pg_range WHERE type IN (rngtypid, rngmultitypid)) AS part
  WHERE type >= 16384 OR type = 'jsonb[]'::regtype
), uses (relation, collid) AS (
  SELECT relation, collid FROM keys WHERE collid <> 0
  -- A B-tree compares the strings of jsonb in the default collation, whose OID is 100.
  UNION SELECT relation, 100 FROM keys
  WHERE type = 'jsonb'::regtype AND pg_index_column_has_property(relation, 1, 'orderable')
  UNION SELECT indexrelid, found[1]::oid
  FROM indexes, regexp_matches(concat(indexprs, indpred), ':inputcollid ([0-9]+)', 'g') AS found
  UNION SELECT partrelid, unnest(partcollation) FROM pg_partitioned_table WHERE partstrat = 'r'
), versions (collid, recorded, actual) AS MATERIALIZED (
  SELECT oid, collversion, pg_collation_actual_version(oid) FROM pg_collation
  WHERE oid = ANY (ARRAY(SELECT DISTINCT collid FROM uses))
    AND (collprovider = 'i' OR collprovider = 'c' AND collcollate NOT IN ('C', 'POSIX'))
  UNION ALL
  SELECT 100, datcollversion, pg_database_collation_actual_version(oid) FROM pg_database
  WHERE datname = current_database()
    AND (datlocprovider = 'i' OR datlocprovider = 'c' AND datcollate NOT IN ('C', 'POSIX'))
)
-- A partitioned table has no file.
SELECT relation::regclass, pg_relation_filenode(relation) AS file, collid::regcollation::text AS name, recorded, actual
FROM uses JOIN versions USING (collid)
