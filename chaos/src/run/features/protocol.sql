REPLACE INTO global_variables VALUES
  ('{p}-ssl_p2s_ca', '{files}/ca.pem'), ('{p}-ssl_p2s_mode', 'verify_full'),
  ('{p}-eventslog_filename', '{p}-events'), ('{p}-eventslog_format', 2),
  ('{p}-eventslog_filesize', 1048576), ('{p}-eventslog_buffer_history_size', 100),
  ('{p}-auditlog_filename', '{p}-audit'), ('{p}-slowlog_filename', '{p}-slow'),
  ('{p}-long_query_time', 40), ('{p}-mirror_compare', 'true'),
  ('{p}-firewall_whitelist_enabled', 'true'),
  -- The default of two hours would still be filling when the run ends.
  ('{p}-monitor_history', 300000);
REPLACE INTO {p}_servers (hostgroup_id, hostname, port)
  VALUES (20, 'database', {replica}), (30, 'database', {replica});
UPDATE {p}_servers SET use_ssl = 1;
REPLACE INTO {p}_users (username, password, default_hostgroup, use_ssl) VALUES ('app', 'app', 10, 1);
REPLACE INTO {p}_firewall_whitelist_users
  VALUES (1, 'demo', '', 'DETECTING', ''), (1, 'app', '', 'DETECTING', ''), (1, 'agent', '', 'OFF', '');

REPLACE INTO {p}_query_rules (rule_id, active, match_digest, destination_hostgroup) VALUES (2, 1, '^SELECT', 20);
REPLACE INTO {p}_query_rules (rule_id, active, match_digest, cache_ttl) VALUES (3, 1, 'AS cached', 5000);
REPLACE INTO {p}_query_rules (rule_id, active, match_pattern, replace_pattern) VALUES (4, 1, 'old_items', 'items');
REPLACE INTO {p}_query_rules (rule_id, active, match_digest, mirror_hostgroup) VALUES (5, 1, 'AS mirrored', 30);
REPLACE INTO {p}_query_rules (rule_id, active, match_digest, log) VALUES (6, 1, 'items|^INSERT', 1);
REPLACE INTO {p}_query_rules (rule_id, active, match_digest, attributes)
  VALUES (7, 1, 'AS report', '{"workload_class": "analytic"}'), (8, 1, 'AS fresh', '{"read_consistency": "strong"}');

REPLACE INTO workload_limits (protocol, class, max_rps, queue_timeout_ms) VALUES ('{p}', 'analytic', 1, 60000);
REPLACE INTO workload_tenants (protocol, username, tenant) VALUES ('{p}', 'app', 'app');
-- On a busy machine the breaker stays open, so it may shed none of the classes in use.
REPLACE INTO workload_breakers (protocol, breaker_id, protected_hostgroups, classes) VALUES ('{p}', '{p}', '10', 'vector');
