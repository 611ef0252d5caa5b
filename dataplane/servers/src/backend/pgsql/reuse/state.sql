c.oid,
pg_catalog.concat_ws(' ', pg_catalog.current_schemas(false), c.xmin, c.xmax, c.relpages, c.relhassubclass, (
  SELECT pg_catalog.sum(pg_catalog.hashtext(pg_catalog.concat(xmin, ' ', xmax))) FROM (
    SELECT xmin, xmax FROM pg_catalog.pg_attribute WHERE attrelid = c.oid AND attnum > 0
    UNION ALL SELECT xmin, xmax FROM pg_catalog.pg_index WHERE indrelid = c.oid
    UNION ALL SELECT xmin, xmax FROM pg_catalog.pg_rewrite WHERE ev_class = c.oid
    UNION ALL SELECT xmin, xmax FROM pg_catalog.pg_trigger WHERE tgrelid = c.oid AND NOT tgisinternal
  ) AS part)),
CASE WHEN c.relkind = 'r' AND c.relpages < 1024 THEN pg_catalog.pg_relation_size(c.oid, 'main') END
