//! The state of this node that is not replicated. The runtime, the monitor and the process provide this state.

use quorumsql_failover::operator::Operator;
use quorumsql_host::lifecycle::Lifecycle;
use quorumsql_proto::ai::{RuleQuestion, RuleStep};
use quorumsql_sql::Value;
use quorumsql_stats::Statistics;
use quorumsql_store::revisions::RowDiff;
use tokio::sync::oneshot;

/// The admin interface's view of the running node. Methods are called on blocking threads and must not wait.
pub trait LocalTables: Send + Sync + 'static {
    /// The rows of a `runtime_*` table as in force on this node, with roles and observations applied. `None` = the
    /// committed rows are in force unchanged.
    fn effective(&self, table: &str) -> Option<Vec<Vec<Value>>> {
        let _ = table;
        None
    }

    /// The variables that this node decides instead of the tables, such as `mysql-threads` and `mysql-interfaces`.
    fn variables(&self) -> Vec<(String, String)> {
        Vec::new()
    }

    /// The warnings for a LOAD of `modules` that has just taken effect.
    fn load_warnings(&self, modules: &[String]) -> Vec<String> {
        let _ = modules;
        Vec::new()
    }

    /// Version of the binary.
    fn build(&self) -> &'static str;

    /// The source of `stats`, `monitor` and `stats_history`.
    fn statistics(&self) -> &Statistics;

    /// The text of `/metrics`. As an exception, this method waits for the workers.
    fn metrics(&self) -> String {
        String::new()
    }

    /// The handler of `FAILOVER …` and `SHOW FAILOVER …`.
    fn operator(&self) -> Option<&Operator> {
        None
    }

    /// Shows how the MCP rules in force would handle a call.
    ///
    /// # Errors
    /// The question names something that does not exist.
    fn explain_mcp_rules(&self, question: &RuleQuestion) -> Result<Vec<RuleStep>, String> {
        let _ = question;
        Err("this is no running node".into())
    }

    /// The handler of `PROXYSQL PAUSE`, `RESUME`, `START`, `STOP` and `RESTART`.
    fn lifecycle(&self) -> Option<&Lifecycle> {
        None
    }

    /// Reads the files of certificates and keys again.
    ///
    /// # Errors
    /// The files cannot be used. The previous certificates stay in use.
    fn reload_tls(&self) -> Result<(), String>;

    /// Begins to apply the file of `run FILE` again; `None` if the node serves no file. The receiver
    /// gets the file's refusal, if any.
    fn reload_file(&self) -> Option<oneshot::Receiver<Result<(), String>>> {
        None
    }

    /// Like [`Self::reload_file`], but only finds the changes that lead from RUNTIME to the file.
    fn compare_file(&self) -> Option<oneshot::Receiver<Result<Vec<RowDiff>, String>>> {
        None
    }

    /// Reopens the log files, as after a rotation.
    fn reopen_logs(&self);

    /// Shuts this process down cleanly (`PROXYSQL SHUTDOWN`).
    fn shut_down(&self);
}
