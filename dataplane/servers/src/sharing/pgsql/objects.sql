-- The objects that have code. Statements reach an object through its `relation`, its `types` or the
-- `word` in their text; if it has none of these, all statements do. A link passes the writes to one
-- table on to another.
WITH expression (id) AS (
  SELECT unnest('{$expressions}'::oid[])
), link (label, relation, other) AS (
  SELECT concat('foreign key ', conname, ' of ', conrelid::regclass), confrelid, conrelid FROM pg_constraint
  WHERE $links AND contype = 'f' AND (confupdtype IN ('c', 'n', 'd') OR confdeltype IN ('c', 'n', 'd'))
  UNION ALL
  SELECT concat('child table ', inhrelid::regclass, ' of ', inhparent::regclass), inhparent, inhrelid
  FROM pg_inherits WHERE $links
), postgis (id) AS (
  SELECT objid FROM pg_depend JOIN pg_extension e ON refclassid = e.tableoid AND refobjid = e.oid
  WHERE classid = 'pg_proc'::regclass AND extname IN ('postgis_topology', 'postgis_tiger_geocoder')
), own_type (id, root, is_strict, is_scalar) AS (
  -- The operands of which a statement has no value unless a name leads to the type `root`. Only a
  -- literal or ROW() can turn into a strict type unasked. For a scalar type, built-in operators win.
  SELECT t.oid, coalesce(e.oid, t.oid),
    e.oid IS NULL AND NOT t.typispreferred
      AND t.oid NOT IN (SELECT casttarget FROM pg_cast WHERE castcontext = 'i' AND castsource <> casttarget),
    t.typcategory NOT IN ('C', 'S')
  FROM pg_type t LEFT JOIN pg_type e ON e.oid = t.typelem AND e.typarray = t.oid
  WHERE t.oid >= 16384 AND coalesce(e.typtype, t.typtype) NOT IN ('d', 'm') AND t.oid IN (
    SELECT unnest(ARRAY[oprleft, oprright]) FROM pg_operator WHERE oid >= 16384
    UNION SELECT unnest(ARRAY[castsource, casttarget]) FROM pg_cast WHERE oid >= 16384)
), operator AS (
  -- The server chooses a typed operator only for a value of its type. It may choose any other for
  -- literals, as in 'a' === 'b'. Sorts and indexes use the members of a family without their symbols.
  SELECT o.oid AS id, oprname, concat_ws(' ', l.root, r.root) AS types,
    concat('funcid ', oprcode::oid, ' opno ', oprcom, ' opno ', oprnegate, ' type ', oprleft, ' type ', oprright) AS tree,
    o.oid IN (SELECT amopopr FROM pg_amop) AS has_family,
    coalesce(l.is_strict AND r.is_strict AND oprname IN ('=', '<>', '<', '<=', '>', '>='), false) OR EXISTS (
      SELECT FROM pg_operator b WHERE b.oid < 16384 AND b.oprname = o.oprname AND b.oprleft = b.oprright
        AND coalesce(l.id, r.id) IS NOT NULL
        AND coalesce(l.is_strict AND l.is_scalar, o.oprleft = b.oprleft)
        AND coalesce(r.is_strict AND r.is_scalar, o.oprright = b.oprright)) AS is_typed
  FROM pg_operator o LEFT JOIN own_type l ON l.id = oprleft LEFT JOIN own_type r ON r.id = oprright
  WHERE o.oid >= 16384
), of_type (label, runs, id, word, types, is_postgis, tree) AS (
  SELECT concat('operator ', oprname), CASE WHEN has_family AND NOT is_hidden THEN 'sort' ELSE 'operator' END, id,
    CASE WHEN NOT is_hidden AND NOT is_typed THEN oprname::text END,
    CASE WHEN NOT is_hidden AND (is_typed OR has_family) THEN types END, false, tree
  -- Keywords such as IN, BETWEEN and LIKE stand for these symbols.
  FROM operator, LATERAL (SELECT NOT is_typed AND (oprname ~ '^(=|<>|[<>]=?|!?~|!?~~[*]?)$' OR has_family AND types = ''))
    AS symbol (is_hidden)
  UNION ALL
  -- A cast needs both its types, and the newer is usually the rarer.
  SELECT concat('cast from ', castsource::regtype, ' to ', casttarget::regtype), 'always', NULL, NULL,
    CASE castcontext WHEN 'i' THEN coalesce(s.root, t.root) ELSE greatest(s.root, t.root) END::text,
    castfunc IN (TABLE postgis), concat('funcid ', castfunc)
  FROM pg_cast c LEFT JOIN own_type s ON s.id = castsource LEFT JOIN own_type t ON t.id = casttarget
  WHERE c.oid >= 16384
  UNION ALL
  SELECT concat('constraint ', conname), 'always', NULL, NULL, contypid::text, false, conbin::text
  FROM pg_constraint WHERE oid IN (TABLE expression) AND contypid <> 0
  UNION ALL
  SELECT concat('default of domain ', typname), 'write', NULL, NULL, oid::text, false, typdefaultbin::text
  FROM pg_type WHERE typtype = 'd' AND oid >= 16384 AND typdefaultbin IS NOT NULL
), of_table (label, runs, owner, is_named, is_postgis, tree) AS (
  -- Before PostgreSQL 15, a partition's copy of its parent's trigger is internal.
  SELECT concat('trigger ', tgname, ' on ', tgrelid::regclass), CASE tgtype & 32 WHEN 0 THEN 'write' ELSE 'truncate' END,
    tgrelid, true, tgqual IS NULL AND tgfoid IN (TABLE postgis), concat('funcid ', tgfoid, ' ', tgqual)
  FROM pg_trigger WHERE (NOT tgisinternal OR tgfoid >= 16384) AND (tgqual IS NOT NULL OR $triggers)
  UNION ALL
  SELECT concat('event trigger ', evtname), CASE evtevent WHEN 'login' THEN 'login' ELSE 'ddl' END,
    0, false, false, concat('funcid ', evtfoid)
  FROM pg_event_trigger WHERE evtenabled <> 'D'
  UNION ALL
  SELECT concat(CASE WHEN ev_type <> '1' THEN concat('rule ', rulename, ' on ')
      WHEN relkind = 'm' THEN 'materialized view ' ELSE 'view ' END, ev_class::regclass),
    CASE WHEN ev_type <> '1' THEN 'write' WHEN relkind = 'm' THEN 'ddl' ELSE 'view' END,
    ev_class, true, false, concat(ev_qual, ev_action)
  FROM pg_rewrite r JOIN pg_class c ON c.oid = ev_class WHERE r.oid >= 16384
  UNION ALL
  SELECT concat('policy ', polname, ' on ', polrelid::regclass), 'always', polrelid, true, false, concat(polqual, polwithcheck)
  FROM pg_policy
  UNION ALL
  SELECT concat('default of column ', adnum, ' of ', adrelid::regclass), 'write', adrelid, true, false, adbin::text
  FROM pg_attrdef WHERE oid IN (TABLE expression)
  UNION ALL
  SELECT concat('constraint ', conname), 'write', conrelid, true, false, conbin::text
  FROM pg_constraint WHERE oid IN (TABLE expression) AND contypid = 0
  UNION ALL
  SELECT concat('index ', indexrelid::regclass), 'index', indrelid, true, false, concat(indexprs, indpred)
  FROM pg_index WHERE indexrelid IN (TABLE expression)
  UNION ALL
  -- A write to any partition evaluates the keys of all tables above it.
  SELECT concat('partition key of ', partrelid::regclass), 'write', partrelid, false, false, partexprs::text
  FROM pg_partitioned_table WHERE partexprs IS NOT NULL
), object (label, runs, id, word, relation, types, is_postgis, language, volatility, library, source, settings, uses, tree) AS (
  SELECT label, runs, id, word, NULL::oid, types, is_postgis, '', '', '', '', false, NULL, tree FROM of_type
  UNION ALL
  SELECT label, runs, NULL, CASE WHEN is_named THEN relname::text END, CASE WHEN is_named THEN owner END, NULL, is_postgis,
    '', '', '', '', false, NULL, tree
  FROM of_table LEFT JOIN pg_class c ON c.oid = owner WHERE owner = 0 OR relpersistence <> 't'
  UNION ALL
  SELECT label, 'link', NULL, relname::text, relation, NULL, false, '', '', '', '', false, other::text, NULL
  FROM link JOIN pg_class c ON c.oid = relation WHERE relpersistence <> 't' AND relkind NOT IN ('i', 'I')
  UNION ALL
  -- A function of one row, or of any type, can be called like a column, and one of a domain like a field.
  SELECT concat('function ', nspname, '.', proname),
    CASE WHEN t.oid IS NULL THEN NULL
      WHEN typtype = 'd' THEN CASE WHEN pronargs - pronargdefaults <= 1 AND p.oid NOT IN (TABLE postgis) THEN 'field' END
      WHEN p.oid IN (TABLE postgis)
        AND EXISTS (SELECT FROM pg_proc o WHERE o.proname = p.proname AND o.probin ~ 'postgis-') THEN 'overload'
      WHEN pronargs - pronargdefaults <= 1 THEN 'column' END,
    p.oid, proname::text, NULL, t.oid::text, p.oid IN (TABLE postgis),
    lanname::text, provolatile::text, probin, prosrc, proconfig::text ~ '[{,"][^=]*[.][^=]*=',
    concat_ws(' ', prorettype, proargtypes, array_to_string(proallargtypes, ' ')),
    nullif(concat(CASE prosrc WHEN '' THEN to_jsonb(p) ->> 'prosqlbody' END, proargdefaults,
      (SELECT concat('funcid ', aggtransfn::oid, ' funcid ', aggfinalfn::oid, ' funcid ', aggmtransfn::oid,
         ' opno ', aggsortop, ' type ', aggtranstype)
       FROM pg_aggregate WHERE aggfnoid::oid = p.oid)), '')
  FROM pg_proc p JOIN pg_language l ON l.oid = prolang JOIN pg_namespace n ON n.oid = pronamespace
    LEFT JOIN pg_type t ON t.oid = proargtypes[0] AND (typtype IN ('c', 'd') OR typtype = 'p'
      AND typname ~ '^(record|any|anyelement|anycompatible|any.*nonarray)$' AND p.oid NOT IN (TABLE postgis))
  WHERE p.oid >= 16384 AND nspname !~ '^pg_temp_'
  UNION ALL
  -- Not an object: this row says that a sequence has a cache.
  SELECT '', 'cache', NULL, NULL, NULL, NULL, false, '', '', '', '', false, NULL, NULL
  WHERE EXISTS (SELECT FROM pg_sequence JOIN pg_class c ON c.oid = seqrelid WHERE seqcache > 1 AND relpersistence <> 't')
), alike AS (
  -- Each tenant's schema may have a copy of the same function.
  SELECT min(label) AS label, string_agg(id::text, ' ') AS id,
    runs, word, relation, types, is_postgis, language, volatility, library, source, settings, uses, tree
  FROM object GROUP BY 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, CASE language WHEN '' THEN label END
)
SELECT label, runs, id, word, relation, types, is_postgis, language, volatility, library, source, settings,
  -- The names of the built-in functions that the object calls.
  concat_ws(' ',
    (SELECT string_agg(DISTINCT proname::text, ' ')
     FROM regexp_matches(tree, '(?:funcid|fnoid) ([0-9]{1,4})\M', 'g') AS found (id) JOIN pg_proc f ON f.oid = found.id[1]::oid
     WHERE provolatile <> 'i'
       -- A view for administrators that leaves out its own process.
       AND NOT (proname = 'pg_backend_pid'
         AND tree ~ concat(':relid (', 'pg_stat_activity'::regclass::oid, '|', 'pg_locks'::regclass::oid, ') '))),
    CASE WHEN strpos(tree, concat(':relid ', 'pg_prepared_statements'::regclass::oid, ' ')) > 0 THEN 'pg_prepared_statement' END,
    CASE WHEN tree LIKE '%SQLVALUEFUNCTION%' THEN 'current_user' END,
    CASE WHEN tree ~ ':resultRelation [1-9]' THEN 'txid_current' END),
  -- The OIDs of the functions, operators, relations and types that the object uses, among other words.
  concat_ws(' ', uses, (SELECT string_agg(DISTINCT found[1], ' ') FROM regexp_matches(tree,
    '(?:funcid|fnoid|opno|eqop|sortop|:relid|type|typeid) [0-9]{5,}|(?:opnos|types) [(]o[ 0-9]+', 'g') AS found)),
  -- The bytes of each constant that current_setting() gets, behind the four of its length.
  (SELECT string_agg(DISTINCT found[1], ',') FROM regexp_matches(tree,
    ':funcid (?:2077|3294) [^{]*:args [(][{]CONST [^]{}[]*[[](?: -?[0-9]+){4}([ 0-9]+)[]]', 'g') AS found)
FROM alike
