//! An operator who changes, loads and saves the servers, users and rules that the clients are using, through any node.

use std::sync::Arc;
use std::time::Duration;

use quorumsql_basics::random::SeededRandom;
use quorumsql_harness::admin;
use quorumsql_harness::demo_client::execute;

use super::WorkloadContext;

const INTERVAL: Duration = Duration::from_secs(1);
/// Pairs of a module and a change, with `$n` for a number.
const CHANGES: [(&str, &str); 5] = [
    (
        "MYSQL SERVERS",
        "UPDATE mysql_servers SET weight = $n, comment = $n",
    ),
    (
        "PGSQL SERVERS",
        "UPDATE pgsql_servers SET weight = $n, comment = $n",
    ),
    (
        "MYSQL USERS",
        "UPDATE mysql_users SET max_connections = 1000 + $n, comment = $n",
    ),
    (
        "PGSQL USERS",
        "UPDATE pgsql_users SET max_connections = 1000 + $n, comment = $n",
    ),
    (
        "PGSQL QUERY RULES",
        "REPLACE INTO pgsql_query_rules (rule_id, active, match_digest, destination_hostgroup, comment) VALUES (1, 1, '^SELECT|$n', 10, $n)",
    ),
];

pub(super) async fn run(context: Arc<WorkloadContext>, mut random: SeededRandom) {
    for number in (1_u64..).take_while(|_| context.running()) {
        let (module, change) = CHANGES[random.below(CHANGES.len())];
        let statements = [
            change.replace("$n", &number.to_string()),
            format!("LOAD {module} TO RUNTIME"),
            format!("SAVE {module} TO DISK"),
        ];
        if let Ok(mut conn) =
            admin::connect(&context.layout.host(1 + random.below(context.layout.nodes))).await
            && execute(&mut conn, &statements).await.is_ok()
        {
            context.recorder.history().loads += 1;
        }
        context.slowdown.sleep(INTERVAL).await;
    }
}
