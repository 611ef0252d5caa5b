//! Read consistency in front of a cluster whose members read: Galera or Group Replication.

use mysql_async::Conn;

use crate::support::{Cluster, LIMIT, eventually, execute, mysql, one};

const RULE: &str = "INSERT INTO mysql_query_rules (rule_id, active, match_digest, destination_hostgroup, apply, attributes) \
    VALUES (0, 1, 'AS strong', 20, 1, '{\"read_consistency\": \"strong\"}')";
const LOAD: &str = "LOAD MYSQL QUERY RULES TO RUNTIME";

/// A session sees its writes, and so does a strong read through another node. Both kinds of read
/// return to the readers; a strong read can do so only by comparing positions.
pub(crate) async fn reads_see_writes(cluster: &Cluster, writer: u16) {
    cluster.execute(&[RULE, LOAD]).await;
    let rules = "SELECT COUNT(*) FROM runtime_mysql_query_rules WHERE rule_id = 0";
    cluster.wait(rules, "1").await;
    let mut author = mysql(&cluster.demo.host(1)).await;
    let mut other = mysql(&cluster.demo.host(2)).await;
    let on_reader = async |client: &mut Conn, sql| {
        let has_returned = async || one(client, sql).await != writer.to_string();
        eventually(&format!("{sql} on a reader"), LIMIT, has_returned).await;
    };
    execute(&mut author, &["CREATE TABLE seen (n INT PRIMARY KEY)"]).await;
    for number in 1..=30 {
        execute(
            &mut author,
            &[&format!("INSERT INTO seen VALUES ({number})")],
        )
        .await;
        let seen = [
            one(&mut other, "SELECT MAX(n) AS strong FROM seen").await,
            one(&mut author, "SELECT MAX(n) FROM seen").await,
        ];
        assert_eq!(seen, [number.to_string(), number.to_string()]);
    }
    on_reader(&mut author, "SELECT @@port").await;
    on_reader(&mut other, "SELECT @@port AS strong").await;
    let counted = "SELECT Variable_Value > 0 FROM stats_mysql_global WHERE Variable_Name = 'Reads_on_writer_session'";
    // The readers may have a write before the next statement of its session arrives.
    let is_counted = async || {
        let statements = ["UPDATE seen SET n = -n", "SELECT MAX(n) FROM seen"];
        execute(&mut author, &statements).await;
        cluster.ask_node(1, counted).await == "1"
    };
    eventually("a session's read on the writer", LIMIT, is_counted).await;
    cluster
        .execute(&["DELETE FROM mysql_query_rules WHERE rule_id = 0", LOAD])
        .await;
}
