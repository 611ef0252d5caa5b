-- Pairs of names: a statement with the first may reach the second. objects.sql shows all other ways.
-- Partitions inherit their parent's code, so both ways count.
WITH link (parent, child) AS (
  SELECT confrelid, conrelid FROM pg_constraint
  WHERE contype = 'f' AND (confupdtype IN ('c', 'n', 'd') OR confdeltype IN ('c', 'n', 'd'))
  UNION ALL SELECT inhparent, inhrelid FROM pg_inherits
  UNION ALL SELECT inhrelid, inhparent FROM pg_inherits
), relation AS (
  SELECT oid, relname FROM pg_class WHERE relkind IN ('r', 'p', 'v', 'f') AND oid >= 16384
)
SELECT r.relname, proname, NULL FROM pg_trigger JOIN relation r ON r.oid = tgrelid JOIN pg_proc f ON f.oid = tgfoid
WHERE tgfoid >= 16384
UNION
SELECT p.relname, c.relname, NULL FROM link JOIN relation p ON p.oid = parent JOIN relation c ON c.oid = child
UNION ALL
-- Stored trees know relations by their OIDs, which stand in the third column in place of a first name.
SELECT NULL, relname, string_agg(oid::text, ' ') FROM relation
WHERE oid IN (SELECT unnest('{$references}'::oid[])) GROUP BY relname
