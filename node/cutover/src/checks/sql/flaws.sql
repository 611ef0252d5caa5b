-- The objects of one database that logical replication would lose or stop at, as the JSON of
-- `Flaws`. Each side is both publisher and subscriber, so both run this statement. The parameter
-- is the newest major version that will publish.
WITH RECURSIVE publication AS (
  SELECT * FROM pg_publication WHERE pubname = 'quorumsql_cutover'
), subscription AS (
  -- From 16 on, changes are applied as each table's owner, unless `run_as_owner` is set.
  SELECT s.* FROM (SELECT true AS subrunasowner) AS fallback, LATERAL (
    SELECT oid, subowner, subrunasowner FROM pg_subscription
    WHERE subname = 'quorumsql_cutover'
      AND subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())) AS s
), mover AS (
  -- The subscription's owner. Before the upgrade's first step, `role` is NULL.
  SELECT role, coalesce(role::regrole::text, 'mover') AS name, coalesce(subrunasowner, true) AS applies
  FROM (SELECT to_regrole('mover')::oid AS usual) AS usual LEFT JOIN subscription ON true,
    coalesce(subowner, usual) AS role
), relations AS NOT MATERIALIZED (
  -- Inlined, so that the planner knows the number of rows.
  SELECT oid, relkind, relpersistence, relnamespace, relowner, relreplident, relispopulated,
    relrowsecurity, relforcerowsecurity, relacl
  FROM pg_class WHERE oid >= 16384 AND relkind IN ('r', 'S', 'm') AND relpersistence <> 't'
), tables AS NOT MATERIALIZED (
  SELECT * FROM relations WHERE relkind = 'r' AND relpersistence = 'p'
), joinable AS MATERIALIZED (
  -- The owners that the mover may join, as in grants.sql. The roles for the server's files and programs
  -- lead to a superuser ("Predefined Roles"), and before 16, CREATEROLE can grant them.
  SELECT relowner FROM (SELECT DISTINCT relowner FROM relations WHERE relowner >= 16384) AS owners
  WHERE NOT EXISTS (
    SELECT FROM pg_roles AS r, mover WHERE pg_has_role(relowner, r.oid, 'MEMBER') AND (
      rolsuper OR r.oid = role OR rolname = session_user
      OR rolname IN ('pg_execute_server_program', 'pg_read_server_files', 'pg_write_server_files')
      OR rolcreaterole AND current_setting('server_version_num')::int < 160000))
), dormant AS MATERIALIZED (
  -- The tables that only an extension's script is expected to write, such as spatial_ref_sys. A table
  -- whose rows are all dumped, such as cron.job, holds the users' data.
  SELECT t.oid FROM pg_depend JOIN pg_extension AS e ON e.oid = refobjid
  JOIN tables AS t ON t.oid = objid JOIN pg_roles AS r ON r.oid = relowner, mover
  WHERE classid = 'pg_class'::regclass AND deptype = 'e' AND rolsuper
    AND extcondition[array_position(extconfig, t.oid)] IS DISTINCT FROM '' AND NOT EXISTS (
      SELECT FROM aclexplode(relacl) WHERE grantee NOT IN (relowner, coalesce(role, relowner))
        AND privilege_type IN ('INSERT', 'UPDATE', 'DELETE'))
), written AS MATERIALIZED (
  -- `key` has the columns by which a subscriber finds a row.
  SELECT t.*, (
    SELECT indkey[0:indnkeyatts - 1] FROM pg_index
    WHERE indrelid = t.oid AND indisvalid AND indimmediate
      AND CASE relreplident WHEN 'i' THEN indisreplident ELSE indisprimary END LIMIT 1) AS key
  FROM tables AS t WHERE t.oid NOT IN (TABLE dormant)
), compared (relation, name, type) AS (
  -- Without a key, the subscriber compares every column, down to elements and fields.
  SELECT t.oid, attname, atttypid FROM written AS t JOIN pg_attribute ON attrelid = t.oid
  WHERE key IS NULL AND attnum > 0 AND NOT attisdropped AND attgenerated = ''
  UNION
  SELECT relation, name, part FROM compared JOIN pg_type AS t ON t.oid = type, LATERAL (
    SELECT typbasetype WHERE typtype = 'd'
    UNION ALL SELECT typelem WHERE typsubscript = 'array_subscript_handler'::regproc
    UNION ALL SELECT atttypid FROM pg_attribute WHERE attrelid = typrelid AND attnum > 0
  ) AS parts (part)
), comparable AS (
  SELECT opcintype AS type FROM pg_opclass JOIN pg_am AS m ON m.oid = opcmethod
  WHERE opcdefault AND amname IN ('btree', 'hash')
), unfit (kind, relation, name) AS (
  -- The columns that cannot be part of the identity which their table has, or would get.
  SELECT DISTINCT 'no_equality', relation, name FROM compared JOIN pg_type AS t ON t.oid = type
  WHERE typtype = 'b' AND typsubscript <> 'array_subscript_handler'::regproc AND type NOT IN (
    TABLE comparable
    UNION ALL SELECT castsource FROM pg_cast
    WHERE castmethod = 'b' AND castcontext = 'i' AND casttarget IN (TABLE comparable))
  UNION ALL
  SELECT CASE WHEN attnum = ANY (key) THEN 'generated_key' ELSE 'generated_identity' END, t.oid, attname
  FROM written AS t JOIN pg_attribute ON attrelid = t.oid
  WHERE attgenerated <> '' AND (attnum = ANY (key) OR $1 >= 18 AND (relreplident = 'f' OR key IS NULL))
), unidentified AS MATERIALIZED (
  -- The tables without a usable identity. `other_key` is a key that could become their identity.
  SELECT t.*, (
    SELECT CASE WHEN indisprimary THEN 'DEFAULT' ELSE format('USING INDEX %I', i.relname) END
    FROM pg_index JOIN pg_class AS i ON i.oid = indexrelid
    WHERE indrelid = t.oid AND indisunique AND indisvalid AND indimmediate
      AND indpred IS NULL AND indexprs IS NULL AND NOT EXISTS (
        SELECT FROM pg_attribute WHERE attrelid = t.oid AND attnum = ANY (indkey[0:indnkeyatts - 1])
          AND (attgenerated <> '' OR NOT attnotnull))
    ORDER BY indisprimary DESC, indnkeyatts, i.relname LIMIT 1) AS other_key
  FROM written AS t
  WHERE relreplident = 'n' OR relreplident <> 'f' AND key IS NULL OR oid IN (SELECT relation FROM unfit)
), moved AS MATERIALIZED (
  -- `by_owner`: membership in the owner's role gives all the privileges that are needed.
  SELECT t.*, privileges, CASE WHEN applies THEN role ELSE relowner END AS applier,
    relowner IN (TABLE joinable) AND (relacl IS NULL OR (
      SELECT count(DISTINCT privilege_type) = cardinality(privileges) FROM aclexplode(relacl)
      WHERE grantee = relowner AND privilege_type = ANY (privileges))) AS by_owner
  FROM relations AS t, mover, LATERAL (SELECT CASE relkind WHEN 'S' THEN '{SELECT,UPDATE}'::text[]
    ELSE '{SELECT,INSERT,UPDATE,DELETE,TRUNCATE}' END) AS needed (privileges)
  WHERE relkind = 'S' OR relkind = 'r' AND relpersistence = 'p'
), denied AS (
  -- A mover that is yet to be created is taken for a member of the database's owner.
  SELECT t.*, CASE WHEN relkind = 'S' THEN 'sequence_rights'
    WHEN t.oid IN (TABLE dormant) THEN 'dormant_rights' ELSE 'apply_rights' END AS kind
  FROM moved AS t, mover WHERE CASE
    WHEN role IS NULL THEN
      NOT by_owner OR relowner <> (SELECT datdba FROM pg_database WHERE datname = current_database())
    WHEN relkind = 'S' THEN
      NOT (has_sequence_privilege(t.oid, 'SELECT') AND has_sequence_privilege(t.oid, 'UPDATE'))
    WHEN NOT (has_table_privilege(applier, t.oid, 'INSERT') AND has_table_privilege(applier, t.oid, 'UPDATE')
      AND has_table_privilege(applier, t.oid, 'DELETE') AND has_table_privilege(applier, t.oid, 'TRUNCATE')
      AND has_table_privilege(applier, t.oid, 'SELECT')) THEN true
    WHEN applier <> role THEN NOT pg_has_role(role, applier, 'SET') END
), grants (kind, relation, detail) AS (
  -- All that is granted goes to the mover, so that DROP OWNED takes it back.
  SELECT kind, format('of %s: %s', relowner::regrole, list), CASE
    WHEN by_owner THEN format('GRANT %s TO %s', relowner::regrole, name)
      || CASE WHEN applies THEN '' ELSE ' WITH INHERIT TRUE, SET TRUE' END
    ELSE format('GRANT %s ON %s TO %s', array_to_string(privileges, ', '), list, name)
      || CASE WHEN applies OR kind = 'sequence_rights' THEN ''
         ELSE '; ALTER SUBSCRIPTION quorumsql_cutover SET (run_as_owner = true)' END END
  FROM mover, (
    SELECT kind, relowner, by_owner, privileges,
      array_to_string((array_agg(oid::regclass ORDER BY oid))[:500], ', ') AS list
    FROM denied GROUP BY kind, relowner, by_owner, privileges) AS groups
  UNION ALL
  SELECT CASE WHEN bool_and(t.oid IN (TABLE dormant)) THEN 'dormant_rights' ELSE 'apply_rights' END,
    format('in schema %s', relnamespace::regnamespace),
    format('GRANT USAGE ON SCHEMA %s TO %s', relnamespace::regnamespace, name)
  FROM moved AS t, mover WHERE NOT has_schema_privilege(role, relnamespace, 'USAGE')
  GROUP BY relnamespace, name
  UNION ALL
  SELECT DISTINCT 'apply_rights', format('that use the function %s', refobjid::regprocedure),
    format('GRANT EXECUTE ON FUNCTION %s TO %s', refobjid::regprocedure, name) || CASE WHEN applies THEN ''
      ELSE '; ALTER SUBSCRIPTION quorumsql_cutover SET (run_as_owner = true)' END
  FROM mover, pg_depend JOIN (
    SELECT tableoid, oid, conrelid FROM pg_constraint WHERE contype = 'c'
    UNION ALL SELECT 'pg_class'::regclass, indexrelid, indrelid FROM pg_index
    UNION ALL SELECT d.tableoid, d.oid, adrelid FROM pg_attrdef AS d
      JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum) WHERE attgenerated <> ''
  ) AS parts (class, part, relation) ON (classid, objid) = (class, part)
  JOIN moved AS t ON t.oid = relation
  WHERE CASE WHEN refclassid = 'pg_proc'::regclass THEN NOT has_function_privilege(applier, refobjid, 'EXECUTE') END
), flaws (kind, relation, detail) AS (
  SELECT 'no_publication', 0::oid, ''::text COLLATE "C" WHERE NOT EXISTS (SELECT FROM publication)
  UNION ALL
  SELECT 'partial_publication', 0, '' FROM publication
  WHERE pubviaroot OR NOT (pubinsert AND pubupdate AND pubdelete AND pubtruncate)
  UNION ALL
  SELECT 'published_generated', 0, '' FROM publication AS p WHERE to_jsonb(p) ->> 'pubgencols' = 's'
  UNION ALL
  SELECT 'unpublished', t.oid, '' FROM tables AS t, publication
  WHERE NOT (puballtables OR pubviaroot) AND t.oid NOT IN (
    SELECT (pg_get_publication_tables(pubname::text)).relid FROM publication WHERE NOT puballtables)
  UNION ALL
  SELECT 'filtered', prrelid, '' FROM pg_publication_rel JOIN publication AS p ON p.oid = prpubid
  WHERE prqual IS NOT NULL OR prattrs IS NOT NULL
  UNION ALL
  SELECT 'unsubscribed', t.oid, '' FROM tables AS t, subscription WHERE t.oid NOT IN (
    SELECT srrelid FROM pg_subscription_rel JOIN subscription AS s ON s.oid = srsubid)
  UNION ALL
  -- PostgreSQL 19 has renamed the count.
  SELECT CASE WHEN to_jsonb(counts) @@ '$.sync_error_count > 0 || $.sync_table_error_count > 0'
    THEN 'copy_fails' ELSE 'not_ready' END, srrelid, srsubstate::text
  FROM pg_subscription_rel JOIN subscription AS s ON s.oid = srsubid
  LEFT JOIN pg_stat_subscription_stats AS counts ON subid = srsubid WHERE srsubstate <> 'r'
  UNION ALL
  SELECT 'no_identity', oid, coalesce(other_key, 'FULL') FROM unidentified
  WHERE (relreplident = 'n' OR relreplident <> 'f' AND key IS NULL)
    AND (other_key IS NOT NULL OR oid NOT IN (SELECT relation FROM unfit))
  UNION ALL
  SELECT kind, relation, string_agg(quote_ident(name), ', ' ORDER BY name)
  FROM unfit JOIN unidentified AS t ON t.oid = relation
  WHERE other_key IS NULL OR relreplident = 'f' OR relreplident <> 'n' AND key IS NOT NULL
  GROUP BY kind, relation
  UNION ALL
  SELECT 'replica_trigger', tgrelid, quote_ident(tgname) FROM pg_trigger
  -- The subscriber fires only triggers for rows (1) and for TRUNCATE (32).
  WHERE tgenabled IN ('A', 'R') AND NOT tgisinternal AND tgtype & 33 <> 0
    AND tgrelid IN (SELECT oid FROM tables)
  UNION ALL
  SELECT 'session_check', conrelid, quote_ident(conname) FROM pg_constraint
  WHERE contype = 'c' AND conrelid IN (SELECT oid FROM tables) AND conbin::text ~ (
    -- The stored tree is read without a lock. Its operations 9 to 14 are CURRENT_USER and the like.
    SELECT format('SQLVALUEFUNCTION :op (9|1[0-4]) |:funcid (%s) ', string_agg(oid::text, '|')) FROM pg_proc
    WHERE pronamespace = 'pg_catalog'::regnamespace AND proname = 'current_setting')
  UNION ALL
  -- BYPASSRLS for the table's owner would lift the policies for clients too.
  SELECT 'row_security', t.oid, format('ALTER ROLE %s BYPASSRLS', name) || CASE WHEN applies THEN ''
    ELSE '; ALTER SUBSCRIPTION quorumsql_cutover SET (run_as_owner = true)' END
  FROM mover, moved AS t LEFT JOIN pg_roles AS r ON r.oid = applier
  WHERE relrowsecurity AND (rolsuper OR rolbypassrls) IS NOT TRUE AND t.oid NOT IN (TABLE dormant)
    AND (relforcerowsecurity OR NOT by_owner AND pg_has_role(applier, relowner, 'USAGE') IS NOT TRUE)
  UNION ALL
  SELECT 'matview', oid, '' FROM relations WHERE relkind = 'm' AND relispopulated
)
SELECT json_build_object(
  'owners', ARRAY(SELECT DISTINCT pg_get_userbyid(relowner) FROM moved ORDER BY 1),
  'runs_as_owner', EXISTS (
    SELECT FROM moved WHERE relkind = 'r' AND (NOT by_owner OR relrowsecurity AND relforcerowsecurity)),
  'flaws', ARRAY(
    SELECT json_build_object('kind', kind, 'relation', relation::regclass, 'detail', detail,
      'other_key', other_key, 'has_identity_nothing', (relreplident = 'n') IS TRUE)
    FROM (SELECT *, row_number() OVER (PARTITION BY kind ORDER BY relation) AS n FROM flaws) AS f
    LEFT JOIN unidentified AS t ON t.oid = relation
    -- The scripts need every table that lacks an identity.
    WHERE n <= 1000 OR kind = 'no_identity'
    UNION ALL
    (SELECT json_build_object('kind', kind, 'relation', relation, 'detail', detail) FROM grants LIMIT 1000))
) AS json
