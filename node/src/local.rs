//! Implements `LocalTables`, through which the admin interface shows and controls this node.

use std::path::PathBuf;
use std::sync::Arc;

use quorumsql_admin::local::LocalTables;
use quorumsql_api::http::{HealthFacts, metrics, programs};
use quorumsql_failover::operator::Operator;
use quorumsql_host::lifecycle::Lifecycle;
use quorumsql_host::programs::Programs;
use quorumsql_host::telemetry::Telemetry;
use quorumsql_proto::ai::{RuleQuestion, RuleStep};
use quorumsql_runtime::LocalOverride;
use quorumsql_runtime::tls::Certificates;
use quorumsql_stats::Statistics;
use quorumsql_store::command::Value;
use quorumsql_store::revisions::RowDiff;
use rusqlite::types::Value as SqlValue;
use tokio::sync::oneshot;

use crate::served_file::ApplierHandle;
use crate::{logs, scheduler};

/// The parts of this node that admin statements use.
pub(crate) struct NodeFacts {
    pub(crate) programs: Programs,
    pub(crate) health: HealthFacts,
    pub(crate) operator: Operator,
    pub(crate) telemetry: Arc<Telemetry>,
    pub(crate) certificates: Arc<Certificates>,
    /// The variables that the bootstrap file sets, such as `mysql-threads` and `mysql-interfaces`.
    pub(crate) variables: Vec<(String, String)>,
    pub(crate) logs_dir: PathBuf,
    /// `None` unless the node serves a file.
    pub(crate) applier: Option<ApplierHandle>,
}

impl LocalTables for NodeFacts {
    fn build(&self) -> &'static str {
        crate::BUILD
    }

    fn effective(&self, table: &str) -> Option<Vec<Vec<SqlValue>>> {
        let effective = self.health.runtime.effective();
        let [mysql, pgsql] = &effective.servers;
        match table {
            "runtime_mysql_servers" => Some(mysql.rows().map(values).collect()),
            "runtime_pgsql_servers" => Some(pgsql.rows().map(values).collect()),
            "local_overrides" => Some(effective.overrides.iter().map(override_row).collect()),
            _ => None,
        }
    }

    fn load_warnings(&self, modules: &[String]) -> Vec<String> {
        let mut warnings = self.health.runtime.load_warnings(modules);
        warnings.extend(self.health.runtime.log_warnings(modules, &self.logs_dir));
        if modules.iter().any(|module| module == "ADMIN VARIABLES") {
            warnings.extend(self.certificates.key_log().warning());
        }
        if modules.iter().any(|module| module == "SCHEDULER") {
            warnings.extend(scheduler::warnings(
                &self.health.runtime.effective().committed.jobs,
                &self.programs,
            ));
        }
        if modules.iter().any(|module| module == "RESTAPI") {
            let routes = &self.health.runtime.effective().committed.routes;
            warnings.extend(programs::warnings(routes, &self.programs));
        }
        let mcp = &self.health.statistics.mcp;
        warnings.extend(quorumsql_ai::load_warnings(
            modules,
            &self.health.runtime.effective().committed.mcp,
            &self.operator.dataplane,
            mcp,
        ));
        warnings
    }

    fn explain_mcp_rules(&self, question: &RuleQuestion) -> Result<Vec<RuleStep>, String> {
        quorumsql_ai::explain_rules(&self.health.runtime.effective().committed.mcp, question)
    }

    fn variables(&self) -> Vec<(String, String)> {
        let effective = self.health.runtime.effective();
        let own = self.variables.iter().filter(|(name, _)| {
            !effective
                .committed
                .overrides
                .iter()
                .any(|(other, _)| other == name)
        });
        own.cloned()
            .chain(
                effective
                    .overrides
                    .iter()
                    .filter_map(|one| one.change.variable()),
            )
            .collect()
    }

    fn statistics(&self) -> &Statistics {
        &self.health.statistics
    }

    fn metrics(&self) -> String {
        tokio::runtime::Handle::current().block_on(metrics::render(&self.health))
    }

    fn operator(&self) -> Option<&Operator> {
        Some(&self.operator)
    }

    fn lifecycle(&self) -> Option<&Lifecycle> {
        Some(&self.health.life)
    }

    fn reload_tls(&self) -> Result<(), String> {
        self.certificates
            .reload()
            .map_err(|error| format!("{error:#}"))
    }

    fn reload_file(&self) -> Option<oneshot::Receiver<Result<(), String>>> {
        self.applier.as_ref().map(ApplierHandle::reload)
    }

    fn compare_file(&self) -> Option<oneshot::Receiver<Result<Vec<RowDiff>, String>>> {
        self.applier.as_ref().map(ApplierHandle::compare)
    }

    fn reopen_logs(&self) {
        self.telemetry.reopen();
        self.certificates.key_log().reopen();
        tokio::runtime::Handle::current().block_on(logs::rotate(&self.operator.dataplane));
    }

    fn shut_down(&self) {
        self.health.life.request_shutdown();
    }
}

fn override_row(
    LocalOverride {
        change,
        author,
        expires,
    }: &LocalOverride,
) -> Vec<SqlValue> {
    let left = expires
        .duration_since(std::time::SystemTime::now())
        .unwrap_or_default()
        .as_secs();
    vec![
        change.subject().into(),
        change.value().to_owned().into(),
        author.clone().into(),
        left.cast_signed().into(),
    ]
}

fn values(row: &[Value]) -> Vec<SqlValue> {
    let value = |value: &Value| match value {
        Value::Null => SqlValue::Null,
        Value::Integer(number) => SqlValue::Integer(*number),
        Value::Real(number) => SqlValue::Real(*number),
        Value::Text(text) => SqlValue::Text(text.clone()),
        Value::Blob(bytes) => SqlValue::Blob(bytes.clone()),
    };
    row.iter().map(value).collect()
}
