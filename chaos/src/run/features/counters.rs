//! The counters of features whose use a client cannot see.

use std::collections::BTreeMap;
use std::fs;

use mysql_async::prelude::Queryable as _;
use quorumsql_harness::admin;
use quorumsql_harness::client::{Protocol, rows};

use super::Features;
use crate::run::control::status;

const OF_PROTOCOL: &str = "\
    SELECT '{p}: ' || Variable_Name, Variable_Value FROM stats_{p}_global WHERE Variable_Name IN \
      ('Query_Cache_count_GET_OK', 'Mirror_answered', 'Firewall_blocked', 'Eventslog_written', 'Slowlog_written', 'Auditlog_written') \
    UNION SELECT '{p}: reads on the replica', ifnull(sum(Queries), 0) FROM stats_{p}_connection_pool \
      WHERE hostgroup = 20 AND srv_port = {replica} \
    UNION SELECT '{p}: waits at a workload limit', ifnull(sum(waited), 0) FROM stats_workload_classes \
      WHERE protocol = '{p}' AND class = 'analytic' \
    UNION SELECT '{p}: statements of a tenant', ifnull(sum(queries), 0) FROM stats_workload_tenants \
      WHERE protocol = '{p}' AND tenant = 'app'";
/// The rows of [`OF_PROTOCOL`], so that a renamed counter does not go unnoticed.
const ROWS: usize = 9;
const BATCHES: &str =
    "SELECT 'retrieval, indexed batches', ifnull(max(batch), 0) FROM stats_rag_sources";
const SPANS: &str = r#"quorumsql_trace_spans_total{result="exported"} "#;

impl Features {
    /// The counters of the node at `host`, and the scheduler's runs on any node.
    pub(in crate::run) async fn counters(
        &self,
        host: &str,
    ) -> anyhow::Result<BTreeMap<String, u64>> {
        let mut session = admin::connect(host).await?;
        let mut counters: Vec<(String, u64)> = session.query(BATCHES).await?;
        for (protocol, port) in Protocol::BOTH.into_iter().zip(self.replica_ports()) {
            let sql = protocol
                .expand(OF_PROTOCOL)
                .replace("{replica}", &port.to_string());
            let found: Vec<(String, u64)> = session.query(sql).await?;
            anyhow::ensure!(found.len() == ROWS, "a counter is missing in {found:?}");
            counters.extend(found);
        }
        let metrics = rows(&mut session, "SHOW PROMETHEUS METRICS")
            .await?
            .concat()
            .join("\n");
        let spans = metrics.lines().find_map(|line| line.strip_prefix(SPANS));
        counters.push((
            "traces, exported spans".into(),
            spans.unwrap_or("0").parse()?,
        ));
        counters.push((
            "Raft log, entries".into(),
            status(host).await?.applied_index,
        ));
        let runs = fs::metadata(self.files.path().join("job-runs"))?.len();
        counters.push(("scheduler".into(), runs));
        Ok(counters.into_iter().collect())
    }
}
