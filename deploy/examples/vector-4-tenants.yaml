# Step 4: tenants share the limits by weight, and a backfill gets what is left. See docs/configure/workload.md.
workload_tenants:
  - {protocol: mysql, username: "shop_*", tenant: shop, weight: 300, priority: 1}
  - {protocol: mysql, username: "*", tenant: others, weight: 100, priority: 1, max_concurrency: 50}
  - {protocol: mysql, username: backfill, tenant: backfill, priority: 0, max_concurrency: 2, max_rps: 200,
     queue_timeout_ms: 60000}
