-- The settings that a copy of this server must have, as the JSON of `Site::settings`.
SELECT json_object_agg(name, value) AS json FROM (
  SELECT name, setting FROM pg_settings
  WHERE name IN ('data_checksums', 'wal_segment_size', 'shared_preload_libraries',
    'max_prepared_transactions', 'max_connections', 'max_locks_per_transaction', 'max_worker_processes',
    'max_wal_senders', 'max_replication_slots', 'max_logical_replication_workers')
  UNION ALL
  SELECT name, value FROM pg_database AS d, LATERAL (VALUES
    ('encoding', pg_encoding_to_char(encoding)::text),
    ('lc_collate', datcollate),
    ('lc_ctype', datctype),
    ('locale_provider', datlocprovider::text),
    ('locale', coalesce(to_jsonb(d) ->> 'datlocale', to_jsonb(d) ->> 'daticulocale')),
    ('superuser', pg_get_userbyid(10))) AS facts (name, value)
  WHERE datname = 'template0' AND value IS NOT NULL
) AS settings (name, value)
