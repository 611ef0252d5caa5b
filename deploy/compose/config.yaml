# The service `configure` applies this at each `docker compose up`.
admin_variables:
  admin_credentials: "admin:lab;lab:lab"
  web_enabled: true

mysql_variables: {monitor_username: monitor, monitor_password: "monitor"}
mysql_servers:
  - {hostgroup_id: 10, hostname: toxiproxy, port: 13306, comment: mariadb1}
  - {hostgroup_id: 20, hostname: toxiproxy, port: 13307, comment: mariadb2}
mysql_replication_hostgroups:
  - {writer_hostgroup: 10, reader_hostgroup: 20}
mysql_users:
  - {username: app, password: "app", default_hostgroup: 10, default_schema: app}
mysql_query_rules:
  - {rule_id: 1, active: 1, match_digest: "^SELECT.*FOR UPDATE", destination_hostgroup: 10, apply: 1}
  - {rule_id: 2, active: 1, match_digest: "^SELECT", destination_hostgroup: 20, apply: 1}

pgsql_variables: {monitor_username: monitor, monitor_password: "monitor"}
pgsql_servers:
  - {hostgroup_id: 10, hostname: toxiproxy, port: 15432, comment: postgres1}
  - {hostgroup_id: 20, hostname: toxiproxy, port: 15433, comment: postgres2}
pgsql_replication_hostgroups:
  - {writer_hostgroup: 10, reader_hostgroup: 20}
pgsql_users:
  - {username: app, password: "app", default_hostgroup: 10}
pgsql_query_rules:
  - {rule_id: 1, active: 1, match_digest: "^SELECT.*FOR UPDATE", destination_hostgroup: 10, apply: 1}
  - {rule_id: 2, active: 1, match_digest: "^SELECT", destination_hostgroup: 20, apply: 1}
