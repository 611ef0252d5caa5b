//! A cluster of one that has no traffic writes nothing, and serves as before afterwards.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use mysql_async::Conn;
use quorumsql_harness::cluster::Demo;
use quorumsql_harness::wait::PATIENCE;

use super::support::{admin, eventually, execute, mysql, one};

/// More seconds than pass before an empty log entry, or before the workers begin to rest.
const QUIET_SECONDS: u64 = 7;

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_node_writes_nothing() {
    let demo = Demo::start(1, &[]);
    let data = demo.node_dir(1).join("data");
    let operator = &mut admin(&demo.host(1)).await;
    let every_second = "UPDATE global_variables SET variable_value = 1 WHERE variable_name GLOB 'admin-stats_[mps]*'";
    execute(operator, &[every_second, "LOAD ADMIN VARIABLES TO RUNTIME"]).await;
    let client = &mut mysql(&demo.host(1)).await;
    assert_eq!(one(client, "SELECT 41 + 1").await, "42");

    let mut last = (modified(&data), uptime(operator).await);
    eventually("the node to stop writing", PATIENCE, async || {
        let now = (modified(&data), uptime(operator).await);
        if now.0 != last.0 {
            last = now;
            return false;
        }
        now.1 >= last.1 + QUIET_SECONDS
    })
    .await;

    assert_eq!(one(client, "SELECT 40 + 2").await, "42");
    let sampled = "SELECT max(Questions) >= 2 FROM stats_history.mysql_connections";
    eventually("a sample of the new traffic", PATIENCE, async || {
        one(operator, sampled).await == "1" && modified(&data) != last.0
    })
    .await;
}

async fn uptime(operator: &mut Conn) -> u64 {
    let sql =
        "SELECT Variable_Value FROM stats_mysql_global WHERE Variable_Name = 'ProxySQL_Uptime'";
    one(operator, sql).await.parse().expect("seconds")
}

/// When each file below `directory` was last written. Readers write to SQLite's shared memory.
fn modified(directory: &Path) -> BTreeMap<PathBuf, SystemTime> {
    let mut files = BTreeMap::new();
    for entry in directory.read_dir().expect("a directory").flatten() {
        let path = entry.path();
        if path.is_dir() {
            files.extend(modified(&path));
        } else if path.extension().is_none_or(|ending| ending != "db-shm")
            && let Ok(time) = entry.metadata().and_then(|file| file.modified())
        {
            files.insert(path, time);
        }
    }
    files
}
