# Step 3: searches go to the replicas of hostgroup 30, and are shed when OLTP suffers.
# See docs/configure/workload.md.
workload_routes:
  - {protocol: mysql, class: vector, source_hostgroup: 10, destination_hostgroup: 30, fallback: source}
  - {protocol: mysql, class: vector, source_hostgroup: 20, destination_hostgroup: 30, fallback: source}
workload_limits:
  - {protocol: mysql, class: vector, hostgroup: 30, max_concurrency: 24, scope: cluster}
  # What falls back while hostgroup 30 is down.
  - {protocol: mysql, class: vector, hostgroup: 10, max_concurrency: 1}
  - {protocol: mysql, class: vector, hostgroup: 20, max_concurrency: 2}
  - {protocol: mysql, class: vector_admin, max_concurrency: 1, queue_timeout_ms: 60000}
workload_breakers:
  - {breaker_id: checkout, protocol: mysql, protected_hostgroups: "10", p99_limit_ms: 50, lag_limit_ms: 5000}
