-- The definitions of one database, printed with quote_all_identifiers. `part` is empty for the object
-- itself. `code` lists the pieces of `detail` that versions may print differently, and `probe` creates
-- a temporary function that has those pieces, and only behind BEGIN ATOMIC, as probe.rs needs.
-- Names and types lose their quotes, because 17 prints json
-- bare. Extensions' members other than tables and sequences are left out, because they change with the
-- extension's version.
WITH members AS (
  -- The constructors and the cast that come with a range type count as members too.
  SELECT classid, objid FROM pg_depend WHERE deptype = 'e'
    OR deptype = 'i' AND classid IN ('pg_proc'::regclass, 'pg_cast'::regclass)
), objects (catalog, oid, owner, detail) AS (
  SELECT tableoid, oid, relowner, NULL FROM pg_class
  WHERE oid >= 16384 AND relpersistence <> 't' AND (relkind IN ('r', 'p', 'S')
    OR relkind IN ('v', 'm', 'f', 'c') AND (tableoid, oid) NOT IN (TABLE members)
      AND ('pg_type'::regclass::oid, reltype) NOT IN (TABLE members))
  UNION ALL SELECT tableoid, oid, datdba, NULL FROM pg_database WHERE datname = current_database()
  UNION ALL SELECT tableoid, oid, nspowner, NULL FROM pg_namespace
    WHERE nspname !~ '^pg_' AND nspname <> 'information_schema'
  -- pg_upgrade does not keep an extension's owner.
  UNION ALL SELECT tableoid, oid, NULL, 'in schema ' || extnamespace::regnamespace FROM pg_extension
    WHERE extname <> 'plpgsql'
  UNION ALL SELECT * FROM (
    SELECT tableoid, oid, proowner, NULL FROM pg_proc WHERE oid >= 16384
    UNION ALL SELECT tableoid, oid, typowner, NULL FROM pg_type WHERE typtype IN ('e', 'd', 'r')
    UNION ALL SELECT tableoid, oid, oprowner, 'function ' || oprcode::regprocedure FROM pg_operator
    UNION ALL SELECT tableoid, oid, NULL,
      format('function %s, context %s, method %s', castfunc::regprocedure, castcontext, castmethod)
    FROM pg_cast
    UNION ALL SELECT tableoid, oid, collowner, concat_ws(' ', collcollate, collctype,
      -- From 16 on, CREATE COLLATION stores ICU's en_US as en-US.
      replace(coalesce(to_jsonb(c) ->> 'colliculocale', to_jsonb(c) ->> 'colllocale'), '_', '-'), to_jsonb(c) ->> 'collicurules',
      CASE WHEN NOT collisdeterministic THEN 'nondeterministic' END)
    FROM pg_collation AS c WHERE collnamespace <> 'pg_catalog'::regnamespace
    UNION ALL SELECT tableoid, oid, cfgowner, (
      SELECT string_agg(maptokentype || ' ' || mapdict::regdictionary, ', ' ORDER BY maptokentype, mapseqno)
      FROM pg_ts_config_map WHERE mapcfg = c.oid)
    FROM pg_ts_config AS c
    UNION ALL SELECT tableoid, oid, dictowner, dictinitoption FROM pg_ts_dict
    UNION ALL SELECT tableoid, oid, evtowner,
      format('on %s %s, function %s, enabled %s', evtevent, evttags, evtfoid::regproc, evtenabled)
    FROM pg_event_trigger
    UNION ALL SELECT tableoid, oid, srvowner, NULL FROM pg_foreign_server
  ) AS others WHERE oid >= 16384 AND (tableoid, oid) NOT IN (TABLE members)
), named AS MATERIALIZED (
  SELECT objects.*, type || ' ' || replace(replace(identity, '"', ''), 'pg_catalog.', '') AS name
  FROM objects, pg_identify_object(catalog, oid, 0) WHERE coalesce(schema, '') !~ '^"?pg_temp'
)
-- Subqueries by object use the catalogs' indexes, also while the catalogs lack statistics.
SELECT name, part, parts.detail, to_json(array_remove(code, NULL)) AS code,
  coalesce(probe, format('CREATE FUNCTION pg_temp.f(%s) RETURNS void BEGIN ATOMIC SELECT ROW(%s) %s; END',
    parameters, array_to_string(code, ', '), 'FROM ' || scope)) AS probe
FROM named AS o, LATERAL (
  SELECT '' AS part, concat_ws(', ', 'owner ' || pg_get_userbyid(owner), replace(o.detail, '"', ''),
    CASE catalog
    WHEN 'pg_class'::regclass THEN (
      SELECT nullif(concat_ws(', ',
        CASE WHEN relkind = 'p' THEN 'partitioned' WHEN relpersistence = 'u' THEN 'unlogged' END,
        CASE WHEN relrowsecurity THEN 'row security' END,
        CASE WHEN relforcerowsecurity THEN 'forced' END,
        CASE WHEN relkind = 'v' THEN (SELECT string_agg(option, ', ' ORDER BY option) FROM unnest(reloptions) AS option) END,
        (SELECT 'child of ' || string_agg(inhparent::regclass::text, ', ' ORDER BY inhseqno)
         FROM pg_inherits WHERE inhrelid = o.oid),
        CASE WHEN relkind = 'f' THEN (
          SELECT format('server %s, options %s', srvname, ARRAY(SELECT unnest(ftoptions) ORDER BY 1))
          FROM pg_foreign_table JOIN pg_foreign_server AS s ON s.oid = ftserver WHERE ftrelid = o.oid) END,
        CASE WHEN relkind = 'S' THEN (
          SELECT format('%s from %s to %s by %s, start %s, cache %s, cycle %s',
            seqtypid::regtype, seqmin, seqmax, seqincrement, seqstart, seqcache, seqcycle)
          FROM pg_sequence WHERE seqrelid = o.oid) END,
        CASE WHEN relkind = 'S' THEN (
          SELECT 'owned by ' || min((pg_identify_object(refclassid, refobjid, refobjsubid)).identity)
          FROM pg_depend WHERE classid = catalog AND objid = o.oid AND deptype IN ('a', 'i') AND refobjsubid > 0) END), '')
      FROM pg_class WHERE oid = o.oid)
    WHEN 'pg_type'::regclass THEN (
      SELECT CASE typtype
        WHEN 'e' THEN 'enum ' || ARRAY(
          SELECT enumlabel FROM pg_enum WHERE enumtypid = o.oid ORDER BY enumsortorder)::text
        WHEN 'd' THEN concat_ws(', ', 'domain over ' || replace(format_type(typbasetype, typtypmod), '"', ''),
          CASE WHEN typcollation NOT IN (0, 100) THEN 'collation ' || typcollation::regcollation END,
          CASE WHEN typnotnull THEN 'not null' END)
        ELSE (SELECT 'range of ' || rngsubtype::regtype FROM pg_range WHERE rngtypid = o.oid) END
      FROM pg_type WHERE oid = o.oid)
    WHEN 'pg_proc'::regclass THEN (
      SELECT concat_ws(', ',
        replace(concat_ws(' ', 'arguments ' || proargnames::text, proargmodes, array_to_string(proallargtypes::regtype[], ','),
          'returns', CASE WHEN proretset THEN 'setof' END, prorettype::regtype), '"', ''),
        (SELECT 'language ' || lanname FROM pg_language WHERE oid = prolang),
        CASE provolatile WHEN 'i' THEN 'immutable' WHEN 's' THEN 'stable' ELSE 'volatile' END,
        CASE proparallel WHEN 's' THEN 'parallel safe' WHEN 'r' THEN 'parallel restricted' END,
        CASE WHEN prokind = 'w' THEN 'window' END,
        CASE WHEN prosecdef THEN 'security definer' END,
        CASE WHEN proleakproof THEN 'leakproof' END,
        CASE WHEN proisstrict THEN 'strict' END,
        'cost ' || procost, 'rows ' || nullif(prorows, 0),
        -- SET … FROM CURRENT keeps the spelling of a list, but a dump does not.
        (SELECT string_agg('set ' || CASE WHEN entry ^@ 'search_path=' THEN translate(entry, '" ', '') ELSE entry END,
           ', ' ORDER BY entry) FROM unnest(proconfig) AS entry),
        (SELECT replace(format('state %s, functions %s', aggtranstype::regtype, array_to_string(
             ARRAY[aggtransfn, aggfinalfn, aggcombinefn, aggmtransfn, aggminvtransfn, aggmfinalfn]::oid[]::regprocedure[], ' ')), '"', '')
           || coalesce(', initially ' || agginitval, '')
         FROM pg_aggregate WHERE aggfnoid = o.oid))
      FROM pg_proc WHERE oid = o.oid)
    END) AS detail,
    NULL::text[] AS code, NULL AS parameters, NULL AS scope, NULL AS probe

  -- Functions. A body names its parameters by the function's name.
  UNION ALL
  SELECT 'body', coalesce(body, prosrc), ARRAY[body], NULL, NULL,
    format('CREATE %s pg_temp.%I(%s) %s %s', CASE prokind WHEN 'p' THEN 'PROCEDURE' ELSE 'FUNCTION' END,
      proname, pg_get_function_identity_arguments(oid), 'RETURNS ' || pg_get_function_result(oid),
      CASE WHEN body ^@ 'RETURN' THEN format('BEGIN ATOMIC %s; END', body) ELSE body END)
  FROM pg_proc, pg_get_function_sqlbody(oid) AS body
  WHERE catalog = 'pg_proc'::regclass AND oid = o.oid AND prokind <> 'a'
  UNION ALL
  SELECT 'default arguments', list, ARRAY[list], NULL, NULL, NULL
  FROM pg_proc, pg_get_expr(proargdefaults, 0) AS list
  WHERE catalog = 'pg_proc'::regclass AND oid = o.oid AND proargdefaults IS NOT NULL

  -- Domains. NOT NULL is a constraint only from 17 on.
  UNION ALL
  SELECT 'default', value, ARRAY[value], NULL, NULL, NULL
  FROM pg_type, pg_get_expr(typdefaultbin, 0) AS value
  WHERE catalog = 'pg_type'::regclass AND oid = o.oid AND typdefaultbin IS NOT NULL
  UNION ALL
  SELECT 'constraint ' || conname, pg_get_constraintdef(oid), ARRAY[pg_get_expr(conbin, 0)],
    (SELECT 'value ' || format_type(typbasetype, -1) FROM pg_type WHERE oid = o.oid), NULL, NULL
  FROM pg_constraint
  WHERE catalog = 'pg_type'::regclass AND conrelid = 0 AND contypid = o.oid AND contype = 'c'

  -- Relations.
  UNION ALL
  SELECT part, detail, code, NULL, coalesce(scope, oid::regclass::text), probe FROM pg_class AS r, LATERAL (
    SELECT 'column ' || attname AS part, concat_ws(', ',
      'number ' || row_number() OVER (ORDER BY attnum), replace(format_type(atttypid, atttypmod), '"', ''),
      CASE WHEN attcollation NOT IN (0, 100) THEN 'collation ' || attcollation::regcollation END,
      CASE WHEN attnotnull THEN 'not null' END,
      -- Partitions inherit identity columns only from 17 on.
      CASE WHEN NOT relispartition THEN CASE attidentity WHEN 'a' THEN 'identity always' WHEN 'd' THEN 'identity by default' END END,
      CASE attgenerated WHEN 's' THEN 'stored as ' WHEN 'v' THEN 'virtual as ' ELSE 'default ' END || value) AS detail,
      ARRAY[value] AS code, NULL AS scope, NULL AS probe
    FROM pg_attribute LEFT JOIN LATERAL (
      SELECT value FROM pg_attrdef, pg_get_expr(adbin, adrelid) AS value
      WHERE atthasdef AND adrelid = r.oid AND adnum = attnum
        -- A restore may drop DEFAULT NULL, which matters only where it overrides a domain's default.
        AND (NOT value ^@ 'NULL::' OR attgenerated <> '' OR (SELECT typtype = 'd' FROM pg_type WHERE oid = atttypid))
      OFFSET 0) AS defaults ON true
    WHERE attrelid = r.oid AND attnum > 0 AND NOT attisdropped AND relkind <> 'S'
    UNION ALL
    SELECT 'partition bound', pg_get_expr(relpartbound, 0), NULL, NULL, NULL WHERE relispartition
    UNION ALL
    SELECT 'partition key', pg_get_partkeydef(r.oid), ARRAY[pg_get_expr(partexprs, r.oid)], NULL, NULL
    FROM pg_partitioned_table WHERE relkind = 'p' AND partrelid = r.oid
    UNION ALL
    SELECT 'query', query, ARRAY[query], NULL, format('CREATE FUNCTION pg_temp.f() RETURNS void BEGIN ATOMIC %s END', query)
    FROM pg_get_viewdef(r.oid) AS query WHERE relkind IN ('v', 'm')
    UNION ALL
    -- pg_upgrade leaves invalid indexes out. Those of partitioned tables it keeps, but not their
    -- validity. A constraint that has an index appears here.
    SELECT 'index ' || replace(indexrelid::regclass::text, '"', ''), concat_ws(', ', pg_get_indexdef(indexrelid),
      CASE WHEN indisunique OR indisexclusion THEN (
        SELECT concat_ws(' ', CASE contype WHEN 'p' THEN 'primary key' WHEN 'u' THEN 'unique constraint' ELSE 'exclusion by' END,
          array_to_string(conexclop::regoperator[], ' '),
          CASE WHEN condeferrable THEN 'deferrable' END, CASE WHEN condeferred THEN 'initially deferred' END)
        FROM pg_constraint WHERE conrelid = r.oid AND conindid = indexrelid AND contype IN ('p', 'u', 'x')) END),
      ARRAY(SELECT pg_get_indexdef(indexrelid, n, false) FROM generate_series(1, indnatts) AS n WHERE indkey[n - 1] = 0)
        || pg_get_expr(indpred, r.oid), NULL, NULL
    FROM pg_index WHERE indrelid = r.oid AND (indisvalid OR relkind = 'p')
    UNION ALL
    -- Each version has its own names for the constraints that it derives for partitions. NOT NULL is a
    -- constraint only from 18 on, and appears with its column once it is validated.
    SELECT 'constraint ' || conname, concat(pg_get_constraintdef(oid), (
        SELECT ', its triggers disabled' FROM pg_trigger
        WHERE tgconstraint = c.oid AND tgenabled IN ('D', 'R') LIMIT 1)),
      ARRAY[pg_get_expr(conbin, r.oid)], NULL, NULL
    FROM pg_constraint AS c
    WHERE conrelid = r.oid AND conparentid::int8 = 0 AND (contype IN ('c', 'f') OR contype = 'n' AND NOT convalidated)
    UNION ALL
    -- The patterns skip quoted names and strings from the start on, so no user's text can move a cut.
    SELECT 'trigger ' || tgname, definition || CASE tgenabled
        WHEN 'D' THEN ', disabled' WHEN 'R' THEN ', enabled on replicas' WHEN 'A' THEN ', enabled always' ELSE '' END,
      CASE WHEN tgqual IS NOT NULL THEN regexp_match(definition,
        $$^(?:[^"']|"[^"]*")* FOR EACH \w+ WHEN \(((?:[^"']|"[^"]*"|'[^']*')*)\) EXECUTE FUNCTION $$) END,
      format('%1$s AS old, %1$s AS new', r.oid::regclass), NULL
    FROM pg_trigger, pg_get_triggerdef(oid) AS definition WHERE tgrelid = r.oid AND NOT tgisinternal
    UNION ALL
    SELECT 'policy ' || polname, concat_ws(' ', CASE WHEN NOT polpermissive THEN 'AS RESTRICTIVE' END, 'FOR',
      CASE polcmd WHEN 'r' THEN 'SELECT' WHEN 'a' THEN 'INSERT' WHEN 'w' THEN 'UPDATE' WHEN 'd' THEN 'DELETE' ELSE 'ALL' END,
      'TO', array_to_string(ARRAY(
        SELECT CASE role WHEN 0 THEN 'PUBLIC' ELSE pg_get_userbyid(role) END FROM unnest(polroles) AS role ORDER BY 1), ', '),
      'USING ' || visible, 'WITH CHECK ' || allowed), ARRAY[visible, allowed], NULL, NULL
    FROM pg_policy, pg_get_expr(polqual, r.oid) AS visible, pg_get_expr(polwithcheck, r.oid) AS allowed
    WHERE polrelid = r.oid
    UNION ALL
    SELECT 'rule ' || rulename, definition || CASE ev_enabled
        WHEN 'D' THEN ', disabled' WHEN 'R' THEN ', enabled on replicas' WHEN 'A' THEN ', enabled always' ELSE '' END,
      ARRAY[pieces[1], actions], NULL,
      format('CREATE FUNCTION pg_temp.f(old %1$s, new %1$s) RETURNS void BEGIN ATOMIC SELECT ROW(%2$s); %3$s END',
        r.oid::regclass, pieces[1], actions)
    FROM pg_rewrite, pg_get_ruledef(oid) AS definition, regexp_match(definition,
      $$^CREATE RULE (?:"[^"]*")+ AS\s+ON \w+ TO (?:"[^"]*"|\.)+(?:\s+WHERE ((?:(?! DO )[^"']|"[^"]*"|'[^']*')*))? DO (?:INSTEAD )?(.*)$$) AS pieces,
      -- A function's body cannot hold NOTIFY.
      regexp_replace(CASE WHEN pieces[2] !~ '^\W*NOT(HING|IFY)' THEN pieces[2] END, '^\((.*;)\s*\);$', '\1') AS actions
    WHERE ev_class = r.oid AND ev_type <> '1'
    OFFSET 0
  ) AS parts
  WHERE catalog = 'pg_class'::regclass AND oid = o.oid
  OFFSET 0
) AS parts
