# Alerts for quorumsql. Each runbook_url leads to the alert's remedy in the package's copy of the manual.
# The comment below an alert's name is its text in docs/reference/alerts.md.
# A rule on quorumsql_problem sets no severity: it has that of the alert in `quorumsql ctl status`.
# Stopped writes page once: their cause and effects have outage="writes", which other rules leave out.
groups:
  - name: quorumsql-writes
    interval: 5s
    rules:
      # A switchover closes a domain for a moment, so the phase counts only once it has lasted.
      - alert: QuorumsqlNoWriter
        # The writes of a domain are stopped or stalled. Follow the action in `quorumsql ctl
        # status`, or [diagnose the failover](#failover-alerts).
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
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqlnowriter"
      - alert: QuorumsqlNodeFenced
        # See [node_fenced](#node_fenced).
        expr: quorumsql_route_fenced == 1
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses writes to {{ $labels.domain }}."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqlnodefenced"
  - name: quorumsql-cluster
    rules:
      - alert: QuorumsqlClusterDown
        # Prometheus reaches no node. Check the hosts, and Prometheus's Targets page.
        expr: max by (job) (up{job=~".*quorumsql.*"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus cannot scrape any node of {{ $labels.job }}."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqlclusterdown"
      - alert: QuorumsqlNodeDown
        # Prometheus does not reach one node. Read the Targets page, and the node's log and [exit
        # code](docs/reference/errors.md#exit-codes-of-a-node).
        expr: up{job=~".*quorumsql.*"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqlnodedown"
      - alert: QuorumsqlNoQuorum
        # See [no_quorum](#no_quorum). With the Helm chart, see [lost
        # volumes](docs/start/containers.md#recover-on-kubernetes).
        expr: quorumsql_raft_has_quorum == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no quorum: no failover and no change of the configuration."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqlnoquorum"
      - alert: QuorumsqlVoterUnreachable
        # A voter is unreachable, so the cluster tolerates fewer failures. Start or
        # [replace](docs/operate/nodes.md#replace-a-node) the node.
        expr: max by (job) (quorumsql_raft_voters - quorumsql_raft_voters_reachable) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} of the voters cannot be reached."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqlvoterunreachable"
      - alert: QuorumsqlConsensusStopped
        # A node takes no part in Raft. [Repair its
        # disk](docs/reference/errors.md#a-disk-fails-is-full-or-hangs), and restart it. A node
        # whose disk is only slow goes on by itself. Outside a container, so does a node whose full
        # disk has room again. If the node is a clone, stop it.
        expr: quorumsql_raft_stopped == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} takes no part in consensus."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqlconsensusstopped"
      - alert: QuorumsqlConfigDiverged
        # A node's [tables differ](docs/reference/errors.md#diverged-tables) from the majority's.
        expr: quorumsql_config_diverged == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The tables of {{ $labels.instance }} differ from the majority's."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqlconfigdiverged"
      - alert: QuorumsqlNodeDegraded
        # See [node_not_serving](#node_not_serving), [config_refused](#config_refused),
        # [node_cloned](#node_cloned), [node_behind](#node_behind), [checks_behind](#checks_behind),
        # [bootstrap_ignored](#bootstrap_ignored), [node_trouble](#node_trouble).
        expr: >-
          max by (job, severity, kind, subject) (quorumsql_problem{kind=~"node_not_serving|config_refused|node_cloned|node_behind|checks_behind|bootstrap_ignored"}
          or quorumsql_problem{name=~"config_not_in_force|interfaces_unbound|reverted"}) > 0
        for: 5m
        annotations:
          summary: "{{ $labels.subject }} takes no new clients, or is behind with its configuration or its health checks."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqlnodedegraded"
      - alert: QuorumsqlMemberBehind
        # A member is over 1,000 log entries behind. Check its disk and network.
        expr: max by (job, peer) (quorumsql_raft_peer_lag_entries) > 1000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} is {{ $value }} log entries behind."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqlmemberbehind"
      - alert: QuorumsqlFrequentElections
        # There were more than 3 elections in 10 minutes. Check disks, network and CPU. For long
        # distances, raise the [timings](docs/reference/node-file.md#raft).
        expr: max by (job) (changes(quorumsql_raft_term[10m])) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} elections in 10 minutes."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqlfrequentelections"
      - alert: QuorumsqlLocalOverride
        # See [local_override](#local_override).
        expr: quorumsql_config_local_overrides > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has had a local override for an hour."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqllocaloverride"
      - alert: QuorumsqlVersionSkew
        # The nodes run different versions. Finish the [upgrade](docs/operate/nodes.md#upgrade-quorumsql).
        expr: count by (job) (count by (job, version) (quorumsql_build_info)) > 1
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: "The nodes have run different versions for a day."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqlversionskew"
      - alert: QuorumsqlCertificateExpires
        # A certificate has under 21 days left. [Renew it](docs/operate/nodes.md#certificates).
        expr: (quorumsql_tls_not_after_seconds - time()) / 86400 < 21
        labels: {severity: warning}
        annotations:
          summary: 'The certificate {{ $labels.certificate }} of {{ $labels.instance }} expires in {{ $value | printf "%.0f" }} days.'
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqlcertificateexpires"
      - alert: QuorumsqlDescriptorsNearLimit
        # See [descriptors_low](#descriptors_low).
        expr: quorumsql_open_fds / quorumsql_max_fds > 0.85
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqldescriptorsnearlimit"
      - alert: QuorumsqlNodeAtRisk
        # See [certificate_refused](#certificate_refused), [disk_low](#disk_low),
        # [descriptors_low](#descriptors_low), [clock_skew](#clock_skew),
        # [dns_failing](#dns_failing), [node_cut_off](#node_cut_off).
        expr: >-
          max by (job, severity, kind, subject)
          (quorumsql_problem{kind=~"certificate_refused|disk_low|descriptors_low|clock_skew|dns_failing|node_cut_off",outage=""}) > 0
        for: 1m
        annotations:
          summary: "{{ $labels.subject }} has the alert {{ $labels.kind }}."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqlnodeatrisk"
      - alert: QuorumsqlSessionPanics
        # A panic has ended a session in the last 15 minutes. A panic in a worker thread ends only
        # that worker's sessions. Find `panic` in the log, and report the bug.
        expr: increase(quorumsql_session_panics_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "A session on {{ $labels.instance }} has ended by a panic."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqlsessionpanics"
  - name: quorumsql-servers
    rules:
      - alert: QuorumsqlFailoverAlert
        # Look up the label `alert` among the [failover alerts](#failover-alerts).
        expr: >-
          max by (job, severity, domain, alert) (label_join(label_join(
          quorumsql_problem{kind="failover_alert",severity!="info",outage=""},
          "domain", ":", "protocol", "hostgroup"), "alert", "", "name")) > 0
        for: 1m
        annotations:
          summary: "{{ $labels.domain }} has the failover alert {{ $labels.alert }}."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqlfailoveralert"
      - alert: QuorumsqlNoFailoverHolder
        # No leader decides a domain's failovers. [Restore the
        # quorum](docs/operate/backup.md#lost-majority).
        expr: sum by (job, domain) (quorumsql_failover_lock_holder) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No node decides the failovers of {{ $labels.domain }}."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqlnofailoverholder"
      - alert: QuorumsqlWriterChanged
        # See [writer_changed](#writer_changed).
        expr: max by (job, severity, kind, subject) (quorumsql_problem{kind="writer_changed"}) > 0
        annotations:
          summary: "The primary of {{ $labels.subject }} has just changed."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqlwriterchanged"
      - alert: QuorumsqlHostgroupEmpty
        # See [no_server](#no_server).
        expr: max by (job, severity, protocol, hostgroup) (quorumsql_problem{kind="no_server",outage=""}) > 0
        for: 30s
        annotations:
          summary: "{{ $labels.protocol }} hostgroup {{ $labels.hostgroup }} has no server that answers."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqlhostgroupempty"
      - alert: QuorumsqlServerOutOfUse
        # See [server_down](#server_down), [server_shunned](#server_shunned).
        expr: >-
          max by (job, severity, kind, subject)
          (quorumsql_problem{kind=~"server_down|server_shunned",outage=""}) > 0
        for: 1m
        annotations:
          summary: "{{ $labels.subject }} is down or shunned."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqlserveroutofuse"
      - alert: QuorumsqlReplicaStopped
        # See [replica_stopped](#replica_stopped).
        expr: max by (job, severity, kind, subject) (quorumsql_problem{kind="replica_stopped",outage=""}) > 0
        for: 1m
        annotations:
          summary: "{{ $labels.subject }} does not replicate."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqlreplicastopped"
      - alert: QuorumsqlReplicaLagging
        # See [replica_lagging](#replica_lagging).
        expr: max by (job, severity, kind, subject) (quorumsql_problem{kind="replica_lagging",outage=""}) > 0
        for: 1m
        annotations:
          summary: "{{ $labels.subject }} lags behind its source."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqlreplicalagging"
      - alert: QuorumsqlPoolFull
        # See [pool_full](#pool_full).
        expr: max by (job, severity, kind, subject) (quorumsql_problem{kind="pool_full",outage=""}) > 0
        for: 15s
        annotations:
          summary: "Clients wait for a connection: {{ $labels.subject }}."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqlpoolfull"
      - alert: QuorumsqlStatementsBlocked
        # See [lock_waits](#lock_waits) and [statements_hanging](#statements_hanging).
        expr: >-
          max by (job, severity, kind, subject)
          (quorumsql_problem{kind=~"lock_waits|statements_hanging",severity!="info",outage=""}) > 0
        for: 15s
        annotations:
          summary: "Statements hang on {{ $labels.subject }}. quorumsql ctl status has the cause."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqlstatementsblocked"
      - alert: QuorumsqlPoolNearLimit
        # A node uses over 90 % of its connections to a server. Find the sessions in
        # `stats_*_connection_holders`, or raise the server's `max_connections`.
        expr: >-
          sum without (status) (quorumsql_pool_connections{status="used"}) /
          (quorumsql_pool_max_connections > 0) > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its connections to {{ $labels.endpoint }}."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqlpoolnearlimit"
  - name: quorumsql-clients
    rules:
      - alert: QuorumsqlStatementsFailing
        # See [statements_failing](#statements_failing).
        expr: max by (job, severity, kind, subject) (quorumsql_problem{kind="statements_failing",outage=""}) > 0
        for: 30s
        annotations:
          summary: "Statements of {{ $labels.subject }} fail."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqlstatementsfailing"
      - alert: QuorumsqlLoginsRefused
        # See [logins_refused](#logins_refused), [server_logins_refused](#server_logins_refused),
        # [password_unreadable](#password_unreadable). Correct the password, or raise the limit.
        expr: >-
          max by (job, severity, kind, subject)
          (quorumsql_problem{kind=~"logins_refused|server_logins_refused|password_unreadable",outage=""}) > 0
        for: 30s
        annotations:
          summary: "Logins are refused: {{ $labels.subject }}."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqlloginsrefused"
      - alert: QuorumsqlNoServerConnection
        # Statements fail for lack of a server connection. Look up the clients'
        # [error](docs/reference/errors.md#no-server-connection).
        expr: >-
          (rate(quorumsql_queries_total{outcome="no_server"}[2m])
          unless on (job, protocol) quorumsql_problem{outage="writes"}) > 0
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.protocol }} statements on {{ $labels.instance }} fail for lack of a server connection."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqlnoserverconnection"
      - alert: QuorumsqlStatementsWait
        # On average, more than one statement waits for a server connection. Look for slow
        # statements and a full pool.
        expr: >-
          (rate(quorumsql_connection_wait_seconds_sum[2m])
          unless on (job, protocol) quorumsql_problem{outage="writes"}) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Statements on {{ $labels.instance }} queue for {{ $labels.protocol }} hostgroup {{ $labels.hostgroup }}."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqlstatementswait"
      - alert: QuorumsqlClientsNearLimit
        # A node has over 90 % of its allowed clients. Find a leak in `stats_*_users`, or raise
        # `*-max_connections`.
        expr: proxysql_client_connections_connected / proxysql_mysql_max_connections > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of its {{ $labels.protocol }} clients."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqlclientsnearlimit"
      - alert: QuorumsqlUserNearLimit
        # A user has over 90 % of its allowed connections on a node. Shrink the application's pool,
        # or raise the user's `max_connections`.
        expr: quorumsql_user_connections / (quorumsql_user_max_connections > 0) > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The user {{ $labels.user }} has {{ $value | humanizePercentage }} of its connections on {{ $labels.instance }}."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqlusernearlimit"
      - alert: QuorumsqlBreakerOpen
        # See [breaker_open](#breaker_open).
        expr: quorumsql_breaker_level >= 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The breaker {{ $labels.breaker }} on {{ $labels.instance }} sheds statements."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqlbreakeropen"
      - alert: QuorumsqlLogRecordsDropped
        # A node drops records of its event log or audit log. Free the disk, or log less.
        expr: >-
          rate(proxysql_eventslog_records_total{status="dropped"}[5m]) +
          rate(proxysql_auditlog_records_total{status="dropped"}[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} drops records of its {{ $labels.protocol }} event or audit log."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqllogrecordsdropped"
      - alert: QuorumsqlSpansDropped
        # A node drops [spans](docs/operate/monitoring.md#tracing-with-opentelemetry).
        expr: sum without (result) (rate(quorumsql_trace_spans_total{result!="exported"}[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} drops spans."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqlspansdropped"
  - name: quorumsql-agents
    rules:
      - alert: QuorumsqlMcpDown
        # MCP is enabled, but a node does not serve it. Read `mcp_state` in `stats_mcp_global`.
        expr: quorumsql_mcp_enabled - quorumsql_mcp_up == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} serves no MCP."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqlmcpdown"
      - alert: QuorumsqlMcpTargetUnusable
        # A node cannot use an MCP target. Read `SHOW MCP TARGETS`.
        expr: quorumsql_mcp_target_usable == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use the MCP target {{ $labels.target }}."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqlmcptargetunusable"
      - alert: QuorumsqlRetrievalDown
        # A node does not serve retrieval. Read in the log why `ai-worker` ends.
        expr: quorumsql_rag_up == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} serves no retrieval."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqlretrievaldown"
      - alert: QuorumsqlRetrievalSourceFails
        # A source of retrieval has an error. Read it in `stats_rag_sources`.
        expr: max by (job, source) (quorumsql_rag_source_error) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The source {{ $labels.source }} has an error."
          runbook_url: "file:///usr/share/doc/quorumsql/manual/reference/alerts.md#quorumsqlretrievalsourcefails"
