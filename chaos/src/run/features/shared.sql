REPLACE INTO global_variables VALUES
  ('admin-web_enabled', 'true'), ('mcp-enabled', 'true'), ('genai-rag_enabled', 'true'),
  -- Small enough for the oldest files to be deleted within the run.
  ('mcp-audit_filesize', 32768);
REPLACE INTO scheduler (id, interval_ms, filename) VALUES (1, 1000, '{files}/job');

REPLACE INTO mcp_auth_profiles (auth_profile_id, db_username, db_password, default_schema)
  VALUES ('agent', 'agent', 'agent', 'demo');
REPLACE INTO mcp_target_profiles (target_id, protocol, hostgroup_id, auth_profile_id) VALUES ('demo', 'pgsql', 20, 'agent');
REPLACE INTO mcp_users (name, targets, scopes) VALUES ('agent', '*', 'query:sql rag');
REPLACE INTO genai_endpoints (endpoint_id, base_url, model, max_tokens) VALUES ('model', '{model}', 'minilm', 256);
REPLACE INTO rag_sources
  (source_id, name, target_id, table_name, pk_column, doc_map_json, embedding_json, watermark_json, refresh_sec)
  VALUES (1, 'notes', 'demo', 'notes', 'id', '{"doc_id": {"format": "{id}"}, "body": {"concat": [{"col": "body"}]}}',
    '{"endpoint": "model", "dim": 384}', '{"mode": "hash"}', 5);
