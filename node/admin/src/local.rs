//! What this node knows besides the replicated tables: given by `node::runtime`, the monitor and the process.

use quorumsql_failover::operator::Operator;
use quorumsql_host::lifecycle::Lifecycle;
use quorumsql_proto::ai::{RuleQuestion, RuleStep};
use quorumsql_sql::Value;
use quorumsql_stats::Statistics;

/// Facts of this node for the admin interface. Methods are called on blocking threads and must not wait.
pub trait LocalTables: Send + Sync + 'static {
    /// Rows, in column order, of a `runtime_*` table as they are in force on this node (roles and observations
    /// applied); `None` = the committed base rows are in force as they are.
    fn effective(&self, table: &str) -> Option<Vec<Vec<Value>>> {
        let _ = table;
        None
    }

    /// Variables whose value is decided by this node and not by rows (`mysql-threads`, `mysql-interfaces` …).
    fn variables(&self) -> Vec<(String, String)> {
        Vec::new()
    }

    /// What a LOAD of these modules should warn of, now that it is in force.
    fn load_warnings(&self, modules: &[String]) -> Vec<String> {
        let _ = modules;
        Vec::new()
    }

    /// Version of the binary.
    fn build(&self) -> &'static str;

    /// The source of `stats`, `monitor` and `stats_history`.
    fn statistics(&self) -> &Statistics;

    /// The text of `/metrics`. This one waits, for the workers.
    fn metrics(&self) -> String {
        String::new()
    }

    /// What answers `FAILOVER …` and `SHOW FAILOVER …`.
    fn operator(&self) -> Option<&Operator> {
        None
    }

    /// What the MCP rules in force say of a call.
    ///
    /// # Errors
    /// The question names something that does not exist.
    fn explain_mcp_rules(&self, question: &RuleQuestion) -> Result<Vec<RuleStep>, String> {
        let _ = question;
        Err("this is no running node".into())
    }

    /// What takes `PROXYSQL PAUSE` and its relatives.
    fn lifecycle(&self) -> Option<&Lifecycle> {
        None
    }

    /// Reads the files of certificates and keys again.
    ///
    /// # Errors
    /// Why they cannot be used; the former ones stay in use.
    fn reload_tls(&self) -> Result<(), String>;

    /// Opens the files of logs anew.
    fn reopen_logs(&self);

    /// Ends this process in order (`PROXYSQL SHUTDOWN`).
    fn shut_down(&self);
}
