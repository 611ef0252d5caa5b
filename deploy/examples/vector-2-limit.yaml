# Step 2: bound what searches and index builds take from the servers. See docs/configure/workload.md.
workload_limits:
  - {protocol: mysql, class: vector, max_concurrency: 6, scope: cluster, max_queue: 200, queue_timeout_ms: 2000}
  - {protocol: mysql, class: vector_admin, max_concurrency: 1, queue_timeout_ms: 60000}
