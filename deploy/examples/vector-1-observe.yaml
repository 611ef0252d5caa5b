# Step 1: count statements per tenant. Nothing is limited. See docs/configure/workload.md.
workload_tenants:
  - {protocol: mysql, username: "shop_*", tenant: shop}
  - {protocol: mysql, username: "*", tenant: others}
