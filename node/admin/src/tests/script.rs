//! Runs `node/admin/tests/scripts/*.sql` against a cluster of one node in this process.
//!
//! A block has a statement, `----`, and the expected answer: `ok AFFECTED[: info]`, `error CODE STATE: text`, or
//! `[column | …]` and a line for each row; then any `warning: text` lines. Blank lines separate blocks.
//!
//! - `@name` before the statement chooses the connection. The user is the name without digits.
//! - `…` in an expected line matches anything.
//! - `# …` is a comment.
//! - `# admin port: ADDRESS` before a block makes the node report that address first, as at its start.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::RuntimeState;
use quorumsql_dataplane::{DataPlane, DataPlaneOptions};
use quorumsql_harness::process::free_port;
use quorumsql_host::lifecycle::Lifecycle;
use quorumsql_host::own_file;
use quorumsql_monitor::Monitor;
use quorumsql_raft::membership::init;
use quorumsql_raft::{Consensus, LogStoreKind, RaftOptions, Timings};
use quorumsql_runtime::RowValidator;
use quorumsql_sql::value::text;
use quorumsql_sql::{Database as _, Face, Login, Session as _, SqlError, StatementResult};
use quorumsql_stats::Statistics;
use quorumsql_store::command::{Channel, Op, Origin, Outcome, Request, RequestId, random_id};

use crate::context::Context;
use crate::database::AdminDatabase;
use crate::local::LocalTables;
use crate::session::AdminSession;

struct NoFacts(Arc<Statistics>);

impl LocalTables for NoFacts {
    fn build(&self) -> &'static str {
        "test"
    }

    fn statistics(&self) -> &Statistics {
        &self.0
    }

    fn reload_tls(&self) -> Result<(), String> {
        Ok(())
    }

    fn reopen_logs(&self) {}

    fn shut_down(&self) {}
}

/// A cluster of one node.
pub(crate) struct SingleNode {
    _directory: tempfile::TempDir,
    pub(crate) database: Arc<AdminDatabase>,
    consensus: Consensus,
}

pub(crate) async fn single_node() -> SingleNode {
    let directory = tempfile::tempdir().unwrap();
    let address = format!("127.0.0.1:{}", free_port());
    let options = RaftOptions {
        data_dir: directory.path().to_owned(),
        name: "node1".into(),
        log_store: LogStoreKind::Sqlite,
        timings: Timings::default(),
        peer_listen: address.clone(),
        advertise: address,
        build: "test".into(),
        seeds: None,
    };
    init(&options, Vec::new()).await.unwrap();
    let consensus = Consensus::start(options, Arc::new(RowValidator))
        .await
        .unwrap();
    let mut applied = consensus.watch();
    while consensus.status().leader_id != Some(1) {
        let _ = tokio::time::timeout(Duration::from_millis(20), applied.changed()).await;
    }
    let dataplane = DataPlane::start(
        DataPlaneOptions::of_environment(1, 1),
        RuntimeState::default(),
    )
    .unwrap();
    let (monitor, _) = Monitor::start(
        tokio::sync::watch::channel(Arc::default()).1,
        dataplane.start_prober().unwrap(),
    );
    let statistics = Statistics::start(
        consensus.clone(),
        dataplane.clone(),
        monitor,
        Arc::new(Lifecycle::new()),
        directory.path(),
    );
    let context = Arc::new(Context::new(
        consensus.clone(),
        dataplane,
        Arc::new(NoFacts(statistics)),
        directory.path().join("import"),
    ));
    SingleNode {
        _directory: directory,
        database: Arc::new(AdminDatabase::new(context)),
        consensus,
    }
}

impl SingleNode {
    /// Writes the override by which a starting node publishes its admin port.
    async fn publish_admin_port(&self, address: &str) {
        let node_id = self.consensus.identity().node_id;
        let request = Request {
            id: RequestId {
                client: random_id().unwrap(),
                seq: 1,
            },
            origin: Origin {
                actor: "bootstrap".into(),
                channel: Channel::Internal,
                node: node_id,
                client_addr: String::new(),
            },
            op: Op::NodeOverride {
                node_id,
                name: "admin-mysql_ifaces".into(),
                value: Some(address.into()),
            },
            timeout: Duration::from_secs(60),
        };
        let outcome = self.consensus.submit(request).await;
        assert!(matches!(outcome, Outcome::Committed(_)), "{outcome:?}");
    }

    pub(crate) async fn session(&self, user: &str, face: Face) -> AdminSession {
        let login = Login {
            face,
            user: user.into(),
            database: String::new(),
            peer: IpAddr::V4(Ipv4Addr::LOCALHOST),
            connection_id: 7,
        };
        self.database.open(login).await.unwrap()
    }
}

async fn check(path: &Path) -> Vec<String> {
    let node = single_node().await;
    let mut sessions = BTreeMap::new();
    let mut wrong = Vec::new();
    for block in own_file::read_to_string(path)
        .unwrap()
        .split("\n\n")
        .filter(|block| !block.trim().is_empty())
    {
        if let Some(address) = block
            .lines()
            .find_map(|line| line.strip_prefix("# admin port: "))
        {
            node.publish_admin_port(address).await;
        }
        let lines: Vec<&str> = block
            .lines()
            .filter(|line| !line.starts_with('#'))
            .collect();
        let text = lines.join("\n");
        let Some((statement, expected)) = text.split_once("\n----") else {
            assert!(
                text.trim().is_empty(),
                "{}: no ---- in {block}",
                path.display()
            );
            continue;
        };
        let (name, sql) = match statement
            .trim()
            .strip_prefix('@')
            .and_then(|rest| rest.split_once(char::is_whitespace))
        {
            Some((name, sql)) => (name, sql),
            None => ("admin", statement.trim()),
        };
        if !sessions.contains_key(name) {
            sessions.insert(
                name.to_owned(),
                node.session(name.trim_end_matches(char::is_numeric), Face::Mysql)
                    .await,
            );
        }
        let session = sessions.get_mut(name).unwrap();
        let found = show(session.execute(sql, &[]).await);
        if !alike(expected.trim(), found.trim()) {
            wrong.push(format!(
                "{}\n{sql}\n---- expected\n{}\n---- found\n{found}\n",
                path.display(),
                expected.trim()
            ));
        }
    }
    node.consensus.shutdown().await;
    wrong
}

fn show(result: Result<StatementResult, SqlError>) -> String {
    let notices = |notices: &[String]| {
        notices
            .iter()
            .map(|notice| format!("\nwarning: {notice}"))
            .collect::<String>()
    };
    match result {
        Err(error) => format!(
            "error {} {}: {}",
            error.mysql_code, error.mysql_state, error.message
        ),
        Ok(StatementResult::Done(done)) => {
            let info = if done.info.is_empty() {
                String::new()
            } else {
                format!(": {}", done.info)
            };
            format!("ok {}{info}{}", done.affected, notices(&done.notices))
        }
        Ok(StatementResult::Rows(rows)) => {
            let head: Vec<&str> = rows
                .columns
                .iter()
                .map(|column| column.name.as_str())
                .collect();
            let cell = |value| {
                text(value).map_or("NULL".to_owned(), |bytes| {
                    String::from_utf8_lossy(&bytes).into_owned()
                })
            };
            let body: Vec<String> = rows
                .rows
                .iter()
                .map(|row| row.iter().map(cell).collect::<Vec<_>>().join(" | "))
                .collect();
            format!(
                "[{}]\n{}{}",
                head.join(" | "),
                body.join("\n"),
                notices(&rows.notices)
            )
        }
    }
}

/// Compares line by line. `…` matches anything, and trailing blanks are ignored.
fn alike(expected: &str, found: &str) -> bool {
    let fits = |(expected, found): (&str, &str)| {
        let parts: Vec<&str> = expected.trim_end().split('…').collect();
        let mut rest = found.trim_end();
        if parts.len() == 1 {
            return rest == parts[0];
        }
        for (at, part) in parts.iter().enumerate() {
            let place = if at == 0 {
                rest.starts_with(part).then_some(0)
            } else if at + 1 == parts.len() {
                rest.ends_with(part).then(|| rest.len() - part.len())
            } else {
                rest.find(part)
            };
            let Some(place) = place else { return false };
            rest = &rest[place + part.len()..];
        }
        true
    };
    expected.lines().count() == found.lines().count()
        && expected.lines().zip(found.lines()).all(fits)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn statements_answer_as_the_files_say() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts");
    let mut files: Vec<_> = std::fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|end| end == "sql"))
        .collect();
    files.sort();
    assert!(!files.is_empty());
    let mut wrong = Vec::new();
    for path in files {
        wrong.extend(check(&path).await);
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
