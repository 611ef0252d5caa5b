-- A value that changes whenever the result of schema.sql or privileges.sql can change, and that costs
-- neither a table's lock nor the printing of a definition. Most rows count by their place and their
-- transaction. Rows that also change in ordinary work (TRUNCATE, REFRESH, the fence) count by their
-- values. Temporary objects do not count.
WITH temporary AS (
  SELECT oid FROM pg_class WHERE relpersistence = 't'
), temporary_schemas AS (
  SELECT oid FROM pg_namespace WHERE nspname ~ '^pg_(toast_)?temp_'
)
SELECT concat_ws(' ', (SELECT system_identifier FROM pg_control_system()), extract(epoch FROM pg_postmaster_start_time()), (
  SELECT sum(hashtextextended(entry, 0)) FROM (
    SELECT (oid, relname, relnamespace, relowner, relkind, relpersistence, relrowsecurity, relforcerowsecurity,
      relispartition, relacl, reloptions, relpartbound)::text FROM pg_class WHERE relpersistence <> 't'
    UNION ALL SELECT (oid, datdba, datacl)::text FROM pg_database WHERE datname = current_database()
    UNION ALL SELECT (oid, rolname)::text FROM pg_roles
  ) AS entries (entry)), (
  SELECT sum(hashtidextended(ctid, tableoid::int8 << 32 | xmin::text::int8)) FROM (
    SELECT tableoid, ctid, xmin FROM pg_attribute
      WHERE (attnum > 0 OR attacl IS NOT NULL) AND attrelid NOT IN (TABLE temporary)
    UNION ALL SELECT tableoid, ctid, xmin FROM pg_attrdef WHERE adrelid NOT IN (TABLE temporary)
    UNION ALL SELECT tableoid, ctid, xmin FROM pg_index WHERE indrelid NOT IN (TABLE temporary)
    UNION ALL SELECT tableoid, ctid, xmin FROM pg_trigger WHERE tgrelid NOT IN (TABLE temporary)
    UNION ALL SELECT tableoid, ctid, xmin FROM pg_rewrite WHERE ev_class NOT IN (TABLE temporary)
    UNION ALL SELECT tableoid, ctid, xmin FROM pg_sequence WHERE seqrelid NOT IN (TABLE temporary)
    UNION ALL SELECT tableoid, ctid, xmin FROM pg_namespace WHERE oid NOT IN (TABLE temporary_schemas)
    UNION ALL SELECT tableoid, ctid, xmin FROM pg_constraint WHERE connamespace NOT IN (TABLE temporary_schemas)
    UNION ALL SELECT tableoid, ctid, xmin FROM pg_type WHERE typnamespace NOT IN (TABLE temporary_schemas)
    UNION ALL SELECT tableoid, ctid, xmin FROM pg_proc WHERE pronamespace NOT IN (TABLE temporary_schemas)
    UNION ALL SELECT tableoid, ctid, xmin FROM pg_depend
      WHERE deptype = 'e' OR classid = 'pg_class'::regclass AND refobjsubid > 0 AND objid NOT IN (TABLE temporary)
    UNION ALL SELECT tableoid, ctid, xmin FROM pg_aggregate
    UNION ALL SELECT tableoid, ctid, xmin FROM pg_cast
    UNION ALL SELECT tableoid, ctid, xmin FROM pg_collation
    UNION ALL SELECT tableoid, ctid, xmin FROM pg_default_acl
    UNION ALL SELECT tableoid, ctid, xmin FROM pg_enum
    UNION ALL SELECT tableoid, ctid, xmin FROM pg_event_trigger
    UNION ALL SELECT tableoid, ctid, xmin FROM pg_extension
    UNION ALL SELECT tableoid, ctid, xmin FROM pg_foreign_data_wrapper
    UNION ALL SELECT tableoid, ctid, xmin FROM pg_foreign_server
    UNION ALL SELECT tableoid, ctid, xmin FROM pg_foreign_table
    UNION ALL SELECT tableoid, ctid, xmin FROM pg_inherits
    UNION ALL SELECT tableoid, ctid, xmin FROM pg_init_privs
    UNION ALL SELECT tableoid, ctid, xmin FROM pg_language
    UNION ALL SELECT tableoid, ctid, xmin FROM pg_opclass
    UNION ALL SELECT tableoid, ctid, xmin FROM pg_operator
    UNION ALL SELECT tableoid, ctid, xmin FROM pg_parameter_acl
    UNION ALL SELECT tableoid, ctid, xmin FROM pg_partitioned_table
    UNION ALL SELECT tableoid, ctid, xmin FROM pg_policy
    UNION ALL SELECT tableoid, ctid, xmin FROM pg_range
    UNION ALL SELECT tableoid, ctid, xmin FROM pg_tablespace
    UNION ALL SELECT tableoid, ctid, xmin FROM pg_ts_config
    UNION ALL SELECT tableoid, ctid, xmin FROM pg_ts_config_map
    UNION ALL SELECT tableoid, ctid, xmin FROM pg_ts_dict
  ) AS versions)) AS stamp
