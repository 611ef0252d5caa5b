-- The code that a subscriber runs for a changed row, as the JSON of `Code`. An object's key has the
-- OID of its catalog above its own OID.
WITH RECURSIVE edges (class, id, used_class, used) AS MATERIALIZED (
  SELECT classid, objid, refclassid, refobjid FROM pg_depend
  WHERE refobjid >= 16384 AND (deptype = 'n' OR classid = 'pg_type'::regclass AND refclassid = classid)
    AND refclassid = ANY ('{pg_proc,pg_operator,pg_type,pg_opclass}'::regclass[])
    -- A subscriber gets every column, so it computes no domain's default.
    AND NOT (classid = 'pg_type'::regclass AND refclassid = 'pg_proc'::regclass
      AND objid IN (SELECT oid FROM pg_type WHERE typtype = 'd'))
  UNION ALL
  SELECT 'pg_type'::regclass, contypid, tableoid, oid FROM pg_constraint WHERE contypid >= 16384
  UNION ALL
  SELECT tableoid, oid, 'pg_class'::regclass, typrelid FROM pg_type WHERE typrelid >= 16384
  UNION ALL
  SELECT c.tableoid, c.oid, 'pg_proc'::regclass, amproc FROM pg_opclass AS c
  JOIN pg_amproc ON amprocfamily = opcfamily WHERE amproc::oid >= 16384
), sources AS MATERIALIZED (
  -- The functions whose names are resolved at each call.
  SELECT p.tableoid, p.oid FROM pg_proc AS p JOIN pg_language AS l ON l.oid = prolang
  WHERE p.oid >= 16384 AND lanname IN ('sql', 'plpgsql') AND prosqlbody IS NULL
), leading_there (class, id) AS (
  TABLE sources
  UNION
  SELECT e.class, e.id FROM leading_there AS l JOIN edges AS e ON (used_class, used) = (l.class, l.id)
), users AS MATERIALIZED (
  SELECT class, id, relation, part FROM (
    SELECT tableoid, oid, oid, 'a column or the partition key' FROM pg_class
    UNION ALL
    SELECT tableoid, oid, conrelid, format('the check %I', conname) FROM pg_constraint WHERE contype = 'c'
    UNION ALL
    SELECT i.tableoid, i.oid, indrelid, format('the index %I', relname)
    FROM pg_index JOIN pg_class AS i ON i.oid = indexrelid
    UNION ALL
    SELECT d.tableoid, d.oid, adrelid, format('the generated column %I', attname)
    FROM pg_attrdef AS d JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum) WHERE attgenerated <> ''
  ) AS parts (class, id, relation, part)
  JOIN pg_class AS t ON t.oid = relation
  WHERE relkind IN ('r', 'p') AND relpersistence = 'p' AND (class, id) IN (TABLE leading_there)
), objects (kind, name, namespace, class, id) AS (
  SELECT 'function', proname, pronamespace, tableoid, oid FROM pg_proc
  UNION ALL SELECT 'type', typname, typnamespace, tableoid, oid FROM pg_type WHERE typarray <> 0
  UNION ALL SELECT 'relation', relname, relnamespace, tableoid, oid FROM pg_class
    WHERE relkind NOT IN ('i', 'I', 't') AND relpersistence <> 't'
  UNION ALL SELECT 'collation', collname, collnamespace, tableoid, oid FROM pg_collation
  UNION ALL SELECT 'text_search', cfgname, cfgnamespace, tableoid, oid FROM pg_ts_config
  UNION ALL SELECT 'text_search', dictname, dictnamespace, tableoid, oid FROM pg_ts_dict
)
SELECT CASE WHEN NOT EXISTS (TABLE users) THEN '{}' ELSE json_build_object(
  'users', ARRAY(
    SELECT json_build_array(class::int8 << 32 | id::int8, format('%s of table %s', part, relation::regclass))
    FROM users ORDER BY relation, part),
  'edges', (
    SELECT json_object_agg(key, used) FROM (
      SELECT class::int8 << 32 | id::int8 AS key, array_agg(used_class::int8 << 32 | used::int8) AS used
      FROM edges WHERE (used_class, used) IN (TABLE leading_there) GROUP BY class, id) AS lists),
  'functions', (
    SELECT json_object_agg(p.tableoid::int8 << 32 | p.oid::int8, json_build_object(
      'oid', p.oid::int8,
      'signature', p.oid::regprocedure,
      'schema', nspname,
      'body', prosrc,
      'has_path', EXISTS (SELECT FROM unnest(proconfig) AS setting WHERE setting ^@ 'search_path='),
      -- The server validates only the syntax of a function with polymorphic arguments.
      'validator', CASE WHEN lanname = 'sql' AND prosqlbody IS NULL AND NOT EXISTS (
        SELECT FROM pg_type WHERE oid = ANY (proargtypes) AND typtype = 'p'
      ) THEN coalesce(
        (SELECT quote_ident(rolname) FROM pg_roles WHERE oid = proowner AND NOT rolsuper AND pg_has_role(oid, 'USAGE')),
        -- The weakest of the roles that the executor has through pg_monitor.
        'pg_stat_scan_tables') END,
      'arguments', ARRAY(
        SELECT json_build_array(coalesce(proargnames[n], ''), coalesce(nullif(typbasetype, 0), t.oid)::int8)
        FROM unnest(coalesce(proallargtypes, proargtypes::oid[])) WITH ORDINALITY AS a (type, n)
        JOIN pg_type AS t ON t.oid = type ORDER BY n)))
    FROM pg_proc AS p JOIN pg_language AS l ON l.oid = prolang JOIN pg_namespace AS s ON s.oid = pronamespace
    WHERE p.oid >= 16384 AND (p.oid IN (SELECT oid FROM sources) OR prosqlbody IS NOT NULL)),
  'names', (
    SELECT json_object_agg(name, list) FROM (
      SELECT name, json_agg(json_build_object(
        'kind', kind,
        'schema', nspname,
        'key', class::int8 << 32 | id::int8,
        'is_built_in', (kind, name) IN (
          SELECT kind, name FROM objects WHERE namespace = 'pg_catalog'::regnamespace),
        'is_of_extension', (class, id) IN (SELECT classid, objid FROM pg_depend WHERE deptype = 'e')) ORDER BY nspname) AS list
      FROM objects JOIN pg_namespace AS s ON s.oid = namespace
      WHERE id >= 16384 AND nspname <> 'pg_catalog' GROUP BY name) AS lists),
  'keywords', ARRAY(SELECT word FROM pg_get_keywords() WHERE catcode IN ('R', 'C')),
  'operators', ARRAY(
    SELECT json_build_object('name', oprname, 'schema', nspname, 'operand', operand::int8, 'is_left', is_left,
      'has_fallback', EXISTS (
        SELECT FROM pg_cast
        WHERE castsource = operand AND operand >= 16384 AND casttarget < 16384 AND castcontext = 'i' AND castmethod = 'b'))
    FROM pg_operator AS o JOIN pg_namespace AS s ON s.oid = oprnamespace,
      LATERAL (VALUES (oprleft, true), (oprright, false)) AS sides (operand, is_left)
    JOIN pg_type AS t ON t.oid = operand
    WHERE o.oid >= 16384 AND nspname <> 'pg_catalog' AND NOT EXISTS (
      -- A built-in operator takes this operand too.
      SELECT FROM pg_operator AS b JOIN pg_type AS bt ON bt.oid = CASE WHEN is_left THEN b.oprleft ELSE b.oprright END
      WHERE b.oid < 16384 AND b.oprname = o.oprname
        AND (bt.oid = operand OR bt.typtype = 'p' AND (t.typtype <> 'b' OR t.typcategory = 'A' OR o.oprname = '||'))))
) END AS json
