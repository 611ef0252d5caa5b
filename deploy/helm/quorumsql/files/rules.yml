# Alerts for quorumsql. Each runbook_url leads to the alert's remedy in the package's copy of the manual.
# A rule on quorumsql_problem sets no severity: it has that of the problem in `quorumsql ctl status`.
# Stopped writes page once: their cause and effects have outage="writes", which other rules leave out.
groups:
  - name: quorumsql-writes
    interval: 5s
    rules:
      # A switchover closes a domain for a moment, so the phase counts only once it has lasted.
      - alert: QuorumsqlNoWriter
        expr: >-
          min by (job, domain) (max_over_time(quorumsql_failover_phase{phase="open"}[30s]) or
          0 * label_join(
          quorumsql_problem{kind=~"no_writer|writes_stalled",consequence_of!="no_writer"} or
          quorumsql_problem{name=~"stale_data|ambiguous_writer|promotion_refused|promotion_waits"},
          "domain", ":", "protocol", "hostgroup")) == 0
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: "Writes to {{ $labels.domain }} are stopped. quorumsql ctl status has the remedy."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqlnowriter"
      - alert: QuorumsqlNodeFenced
        expr: quorumsql_route_fenced == 1
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses writes to {{ $labels.domain }}."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqlnodefenced"
  - name: quorumsql-cluster
    rules:
      - alert: QuorumsqlClusterDown
        expr: max by (job) (up{job=~".*quorumsql.*"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus cannot scrape any node of {{ $labels.job }}."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqlclusterdown"
      - alert: QuorumsqlNodeDown
        expr: up{job=~".*quorumsql.*"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqlnodedown"
      - alert: QuorumsqlNoQuorum
        expr: quorumsql_raft_has_quorum == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no quorum: no failover and no change of the configuration."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqlnoquorum"
      - alert: QuorumsqlVoterUnreachable
        expr: max by (job) (quorumsql_raft_voters - quorumsql_raft_voters_reachable) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} of the voters cannot be reached."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqlvoterunreachable"
      - alert: QuorumsqlConsensusStopped
        expr: quorumsql_raft_stopped == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} takes no part in consensus."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqlconsensusstopped"
      - alert: QuorumsqlConfigDiverged
        expr: quorumsql_config_diverged == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The tables of {{ $labels.instance }} differ from the majority's."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqlconfigdiverged"
      - alert: QuorumsqlNodeDegraded
        expr: >-
          max by (job, severity, kind, subject) (quorumsql_problem{kind=~"node_not_serving|config_refused|node_cloned|node_behind|checks_behind|bootstrap_ignored"}
          or quorumsql_problem{name=~"config_not_in_force|interfaces_unbound|reverted"}) > 0
        for: 5m
        annotations:
          summary: "{{ $labels.subject }} takes no new clients, or is behind with its configuration or its health checks."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqlnodedegraded"
      - alert: QuorumsqlMemberBehind
        expr: max by (job, peer) (quorumsql_raft_peer_lag_entries) > 1000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} is {{ $value }} log entries behind."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqlmemberbehind"
      - alert: QuorumsqlFrequentElections
        expr: max by (job) (changes(quorumsql_raft_term[10m])) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} elections in 10 minutes."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqlfrequentelections"
      - alert: QuorumsqlLocalOverride
        expr: quorumsql_config_local_overrides > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has had a local override for an hour."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqllocaloverride"
      - alert: QuorumsqlVersionSkew
        expr: count by (job) (count by (job, version) (quorumsql_build_info)) > 1
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: "The nodes have run different versions for a day."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqlversionskew"
      - alert: QuorumsqlCertificateExpires
        expr: (quorumsql_tls_not_after_seconds - time()) / 86400 < 21
        labels: {severity: warning}
        annotations:
          summary: 'The certificate {{ $labels.certificate }} of {{ $labels.instance }} expires in {{ $value | printf "%.0f" }} days.'
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqlcertificateexpires"
      - alert: QuorumsqlDescriptorsNearLimit
        expr: quorumsql_open_fds / quorumsql_max_fds > 0.85
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqldescriptorsnearlimit"
      - alert: QuorumsqlNodeAtRisk
        expr: >-
          max by (job, severity, kind, subject)
          (quorumsql_problem{kind=~"certificate_refused|disk_low|descriptors_low|clock_skew|dns_failing|node_cut_off",outage=""}) > 0
        for: 1m
        annotations:
          summary: "{{ $labels.subject }} has the problem {{ $labels.kind }}."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqlnodeatrisk"
      - alert: QuorumsqlSessionPanics
        expr: increase(quorumsql_session_panics_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "A session on {{ $labels.instance }} has ended by a panic."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqlsessionpanics"
  - name: quorumsql-servers
    rules:
      - alert: QuorumsqlFailoverAlert
        expr: >-
          max by (job, severity, domain, alert) (label_join(label_join(
          quorumsql_problem{kind="failover_alert",severity!="info",outage=""},
          "domain", ":", "protocol", "hostgroup"), "alert", "", "name")) > 0
        for: 1m
        annotations:
          summary: "{{ $labels.domain }} has the failover alert {{ $labels.alert }}."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqlfailoveralert"
      - alert: QuorumsqlNoFailoverHolder
        expr: sum by (job, domain) (quorumsql_failover_lock_holder) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No node decides the failovers of {{ $labels.domain }}."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqlnofailoverholder"
      - alert: QuorumsqlWriterChanged
        expr: max by (job, severity, kind, subject) (quorumsql_problem{kind="writer_changed"}) > 0
        annotations:
          summary: "The writer of {{ $labels.subject }} has changed in the last 10 minutes."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqlwriterchanged"
      - alert: QuorumsqlHostgroupEmpty
        expr: max by (job, severity, protocol, hostgroup) (quorumsql_problem{kind="no_server",outage=""}) > 0
        for: 30s
        annotations:
          summary: "{{ $labels.protocol }} hostgroup {{ $labels.hostgroup }} has no server that answers."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqlhostgroupempty"
      - alert: QuorumsqlServerOutOfUse
        expr: >-
          max by (job, severity, kind, subject)
          (quorumsql_problem{kind=~"server_down|server_shunned",outage=""}) > 0
        for: 1m
        annotations:
          summary: "{{ $labels.subject }} is down or shunned."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqlserveroutofuse"
      - alert: QuorumsqlReplicaStopped
        expr: max by (job, severity, kind, subject) (quorumsql_problem{kind="replica_stopped",outage=""}) > 0
        for: 1m
        annotations:
          summary: "{{ $labels.subject }} does not replicate."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqlreplicastopped"
      - alert: QuorumsqlReplicaLagging
        expr: max by (job, severity, kind, subject) (quorumsql_problem{kind="replica_lagging",outage=""}) > 0
        for: 1m
        annotations:
          summary: "{{ $labels.subject }} lags behind its source."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqlreplicalagging"
      - alert: QuorumsqlPoolFull
        expr: max by (job, severity, kind, subject) (quorumsql_problem{kind="pool_full",outage=""}) > 0
        for: 15s
        annotations:
          summary: "Clients wait for a connection: {{ $labels.subject }}."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqlpoolfull"
      - alert: QuorumsqlPoolNearLimit
        expr: >-
          sum without (status) (quorumsql_pool_connections{status="used"}) /
          (quorumsql_pool_max_connections > 0) > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its connections to {{ $labels.endpoint }}."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqlpoolnearlimit"
  - name: quorumsql-clients
    rules:
      - alert: QuorumsqlStatementsFailing
        expr: max by (job, severity, kind, subject) (quorumsql_problem{kind="statements_failing",outage=""}) > 0
        for: 30s
        annotations:
          summary: "Statements of {{ $labels.subject }} fail."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqlstatementsfailing"
      - alert: QuorumsqlLoginsRefused
        expr: >-
          max by (job, severity, kind, subject)
          (quorumsql_problem{kind=~"logins_refused|server_logins_refused|password_unreadable",outage=""}) > 0
        for: 30s
        annotations:
          summary: "Logins are refused: {{ $labels.subject }}."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqlloginsrefused"
      - alert: QuorumsqlNoServerConnection
        expr: >-
          (rate(quorumsql_queries_total{outcome="no_server"}[2m])
          unless on (job, protocol) quorumsql_problem{outage="writes"}) > 0
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.protocol }} statements on {{ $labels.instance }} fail for lack of a server connection."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqlnoserverconnection"
      - alert: QuorumsqlStatementsWait
        expr: >-
          (rate(quorumsql_connection_wait_seconds_sum[2m])
          unless on (job, protocol) quorumsql_problem{outage="writes"}) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Statements on {{ $labels.instance }} queue for {{ $labels.protocol }} hostgroup {{ $labels.hostgroup }}."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqlstatementswait"
      - alert: QuorumsqlClientsNearLimit
        expr: proxysql_client_connections_connected / proxysql_mysql_max_connections > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of its {{ $labels.protocol }} clients."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqlclientsnearlimit"
      - alert: QuorumsqlUserNearLimit
        expr: quorumsql_user_connections / (quorumsql_user_max_connections > 0) > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The user {{ $labels.user }} has {{ $value | humanizePercentage }} of its connections on {{ $labels.instance }}."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqlusernearlimit"
      - alert: QuorumsqlBreakerOpen
        expr: quorumsql_breaker_level >= 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The breaker {{ $labels.breaker }} on {{ $labels.instance }} sheds statements."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqlbreakeropen"
      - alert: QuorumsqlLogRecordsDropped
        expr: >-
          rate(proxysql_eventslog_records_total{status="dropped"}[5m]) +
          rate(proxysql_auditlog_records_total{status="dropped"}[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} drops records of its {{ $labels.protocol }} event or audit log."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqllogrecordsdropped"
      - alert: QuorumsqlSpansDropped
        expr: sum without (result) (rate(quorumsql_trace_spans_total{result!="exported"}[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} drops spans."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqlspansdropped"
  - name: quorumsql-agents
    rules:
      - alert: QuorumsqlMcpDown
        expr: quorumsql_mcp_enabled - quorumsql_mcp_up == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} serves no MCP."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqlmcpdown"
      - alert: QuorumsqlMcpTargetUnusable
        expr: quorumsql_mcp_target_usable == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use the MCP target {{ $labels.target }}."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqlmcptargetunusable"
      - alert: QuorumsqlRetrievalDown
        expr: quorumsql_rag_up == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} serves no retrieval."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqlretrievaldown"
      - alert: QuorumsqlRetrievalSourceFails
        expr: max by (job, source) (quorumsql_rag_source_error) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The source {{ $labels.source }} has an error."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/operate/alerts.md#quorumsqlretrievalsourcefails"
