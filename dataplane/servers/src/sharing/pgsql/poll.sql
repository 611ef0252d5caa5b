-- One row: the instance, the next poll's horizon, the expressions that call code, a fingerprint
-- of all that the other queries read, and the tables. 16384 is the first OID of user objects.
WITH expression AS (
  SELECT id, version, relation FROM (
    SELECT oid, xmin, adrelid, adbin, NULL::pg_node_tree FROM pg_attrdef
    UNION ALL
    SELECT oid, xmin, conrelid, conbin, NULL FROM pg_constraint WHERE contype = 'c' AND oid >= 16384
    UNION ALL
    SELECT indexrelid, xmin, indrelid, indexprs, indpred FROM pg_index
    WHERE indexprs IS NOT NULL OR indpred IS NOT NULL
  ) AS stored (id, version, relation, tree, predicate)
  WHERE CASE WHEN age(version) > age('$horizon'::xid) THEN id IN (SELECT unnest('{$expressions}'::oid[]))
    ELSE concat(tree, predicate) ~ (
      SELECT concat('(funcid|resulttype|opnos [(]o[ 0-9]*) [0-9]{5}|funcid (', string_agg(oid::text, '|'), ') ')
      FROM pg_proc WHERE oid < 16384 AND proname ~ '$builtins') END
), bound (version, relation) AS (
  SELECT version, relation FROM expression
  UNION ALL SELECT xmin, tgrelid FROM pg_trigger
  WHERE (NOT tgisinternal OR tgfoid >= 16384) AND (tgqual IS NOT NULL OR $triggers)
  UNION ALL SELECT xmin, ev_class FROM pg_rewrite WHERE oid >= 16384
  UNION ALL SELECT xmin, polrelid FROM pg_policy
  UNION ALL SELECT xmin, partrelid FROM pg_partitioned_table WHERE partexprs IS NOT NULL
  UNION ALL SELECT xmin, inhparent FROM pg_inherits WHERE $links
  UNION ALL SELECT xmin, confrelid FROM pg_constraint
  WHERE $links AND contype = 'f' AND (confupdtype IN ('c', 'n', 'd') OR confdeltype IN ('c', 'n', 'd'))
), changes (version, name) AS (
  -- Every change of a row gives it a new xmin. Renaming a table changes no row of its code, and
  -- only the OID shows that two tables from one transaction have swapped their names.
  SELECT version, concat(' ', relation, ' ', c.relname) FROM bound LEFT JOIN pg_class c ON c.oid = relation
  WHERE relation = 0 OR relpersistence <> 't' AND relkind NOT IN ('i', 'I')
  UNION ALL SELECT xmin, NULL FROM pg_proc
  WHERE oid >= 16384 AND pronamespace NOT IN (SELECT oid FROM pg_namespace WHERE nspname ~ '^pg_temp_')
  UNION ALL SELECT xmin, NULL FROM pg_trigger WHERE tgfoid >= 16384
  UNION ALL SELECT xmin, NULL FROM pg_inherits
  UNION ALL SELECT xmin, NULL FROM pg_constraint
  WHERE contype = 'f' AND (confupdtype IN ('c', 'n', 'd') OR confdeltype IN ('c', 'n', 'd'))
  UNION ALL SELECT xmin, NULL FROM pg_event_trigger
  UNION ALL SELECT xmin, NULL FROM pg_type WHERE typtype = 'd' AND typdefaultbin IS NOT NULL
  UNION ALL SELECT xmin, NULL FROM pg_operator WHERE oid >= 16384
  UNION ALL SELECT xmin, NULL FROM pg_cast WHERE oid >= 16384
  UNION ALL SELECT xmin, NULL FROM pg_amop WHERE oid >= 16384
  UNION ALL SELECT NULL, carrier::text FROM (
    $carriers
  ) AS carrier
)
SELECT concat(extract(epoch FROM pg_postmaster_start_time()), ' ', (SELECT oid FROM pg_database WHERE datname = current_database())),
  txid_snapshot_xmin(txid_current_snapshot()),
  (SELECT string_agg(id::text, ',') FROM expression),
  (SELECT concat(count(*), ' ', sum(hashtext(concat(version, name))), ' ', EXISTS (
    SELECT FROM pg_sequence JOIN pg_class c ON c.oid = seqrelid WHERE seqcache > 1 AND relpersistence <> 't'
  )) FROM changes),
  -- Each name follows a t if a write may take a number from a sequence. 1574 is nextval().
  (SELECT string_agg(concat(relkind <> 'r' OR relhassubclass OR relhasrules
      OR oid IN (SELECT tgrelid FROM pg_trigger WHERE NOT tgisinternal OR tgfoid >= 16384)
      OR EXISTS (SELECT FROM pg_attrdef WHERE adrelid = c.oid AND adbin::text ~ 'funcid (1574|[0-9]{5,}) ')
      OR EXISTS (SELECT FROM pg_depend JOIN pg_sequence ON classid = 'pg_class'::regclass AND objid = seqrelid
        WHERE refclassid = 'pg_class'::regclass AND refobjid = c.oid), relname), chr(1))
    FROM (SELECT oid, relname, relkind, relhassubclass, relhasrules FROM pg_class
      WHERE oid >= 16384 AND relkind IN ('r', 'p', 'v', 'f') AND relpersistence <> 't' LIMIT $tables + 1) AS c
    WHERE NOT EXISTS (SELECT FROM pg_type WHERE typtype = 'd' AND oid >= 16384 AND typdefaultbin::text ~ 'funcid (1574|[0-9]{5,}) '))
