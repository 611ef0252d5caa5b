WITH relation AS (
  SELECT oid, relkind, oid::regclass::text AS name FROM pg_class
  WHERE oid >= 16384 AND relpersistence <> 't' AND relkind IN ('r', 'p', 'v', 'm', 'f')
), hidden (label, runs, tree) AS (
  SELECT concat('trigger ', tgname, ' on ', name), 'write', concat('funcid ', tgfoid, ' ', tgqual)
  FROM pg_trigger JOIN relation r ON r.oid = tgrelid WHERE NOT tgisinternal
  UNION ALL
  SELECT concat('event trigger ', evtname), CASE evtevent WHEN 'login' THEN 'always' ELSE 'ddl' END,
    concat('funcid ', evtfoid)
  FROM pg_event_trigger WHERE evtenabled <> 'D'
  UNION ALL
  SELECT CASE ev_type WHEN '1' THEN concat('view ', name) ELSE concat('rule ', rulename, ' on ', name) END,
    CASE WHEN ev_type <> '1' THEN 'write' WHEN relkind = 'm' THEN 'ddl' ELSE 'always' END,
    concat(ev_qual, ev_action)
  FROM pg_rewrite JOIN relation r ON r.oid = ev_class
  UNION ALL
  SELECT concat('policy ', polname, ' on ', name), 'always', concat(polqual, polwithcheck)
  FROM pg_policy JOIN relation r ON r.oid = polrelid
  UNION ALL
  SELECT concat('default of column ', adnum, ' of ', name), 'write', adbin::text
  FROM pg_attrdef JOIN relation r ON r.oid = adrelid
  UNION ALL
  SELECT concat('constraint ', conname), CASE contypid WHEN 0 THEN 'write' ELSE 'always' END, conbin::text
  FROM pg_constraint WHERE oid >= 16384 AND conbin IS NOT NULL
  UNION ALL
  SELECT concat('index ', indexrelid::regclass), 'write', concat(indexprs, indpred)
  FROM pg_index JOIN relation r ON r.oid = indrelid WHERE indexprs IS NOT NULL OR indpred IS NOT NULL
  UNION ALL
  SELECT concat('partition key of ', name), 'write', partexprs::text
  FROM pg_partitioned_table JOIN relation r ON r.oid = partrelid WHERE partexprs IS NOT NULL
  UNION ALL
  SELECT concat('default of domain ', typname), 'write', typdefaultbin::text
  FROM pg_type WHERE oid >= 16384 AND typdefaultbin IS NOT NULL
  UNION ALL
  SELECT concat('operator ', oprname), 'always', concat('funcid ', oprcode::oid)
  FROM pg_operator WHERE oid >= 16384
  UNION ALL
  SELECT concat('cast from ', castsource::regtype, ' to ', casttarget::regtype), 'always', concat('funcid ', castfunc)
  FROM pg_cast WHERE oid >= 16384
), object (label, runs, name, language, volatility, library, source, settings, tree) AS (
  SELECT label, runs, '', '', '', '', '', false, tree FROM hidden
  UNION ALL
  -- A function of one row can be called like a column.
  SELECT concat('function ', nspname, '.', proname),
    CASE WHEN pronargs - pronargdefaults <= 1
      AND EXISTS (SELECT FROM pg_type t WHERE t.oid = proargtypes[0] AND typtype = 'c') THEN 'always' END,
    proname::text, lanname::text, provolatile::text, probin, prosrc, proconfig::text ~ '[{,"][^=]*[.][^=]*=',
    concat(CASE prosrc WHEN '' THEN to_jsonb(p) ->> 'prosqlbody' END, proargdefaults,
      (SELECT concat('funcid ', aggtransfn::oid, ' funcid ', aggfinalfn::oid, ' funcid ', aggmtransfn::oid)
       FROM pg_aggregate WHERE aggfnoid::oid = p.oid))
  FROM pg_proc p JOIN pg_language l ON l.oid = prolang JOIN pg_namespace n ON n.oid = pronamespace
  WHERE p.oid >= 16384 AND nspname !~ '^pg_temp_'
)
SELECT label, runs, name, language, volatility, library, source, settings, concat_ws(chr(1),
  (SELECT string_agg(DISTINCT proname::text, chr(1))
   FROM regexp_matches(tree, '(?:funcid|fnoid) ([0-9]+)', 'g') AS found (id) JOIN pg_proc f ON f.oid = id[1]::oid
   WHERE (f.oid >= 16384 OR provolatile <> 'i')
     -- A view for administrators that leaves out its own process.
     AND NOT (proname = 'pg_backend_pid'
       AND tree ~ concat(':relid (', 'pg_stat_activity'::regclass::oid, '|', 'pg_locks'::regclass::oid, ') '))),
  CASE WHEN tree LIKE '%SQLVALUEFUNCTION%' THEN 'current_user' END,
  CASE WHEN tree ~ ':resultRelation [1-9]' THEN 'txid_current' END)
FROM object
