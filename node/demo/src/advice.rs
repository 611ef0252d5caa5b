//! The commands that the demo suggests, ready to copy and paste.

use std::path::Path;

use super::layout::{self, Layout};
use crate::DemoArgs;

/// Returns the advice that is printed once, before `ready`.
pub(super) fn text(program: &Path, layout: &Layout, args: &DemoArgs) -> String {
    let (name, password) = &args.user;
    let last = layout.nodes().last().unwrap_or(1);
    let (first_host, last_host) = (layout.host(1), layout.host(last));
    let mysql = format!(
        "mysql -h {last_host} -P {} -u {name} -p{password}",
        layout::MYSQL
    );
    let admin = |host: &str| {
        format!(
            "mysql -h {host} -P {} -u admin -padmin",
            layout::ADMIN_MYSQL
        )
    };
    let mut text = format!(
        "
a query through node {last}, MySQL and PostgreSQL (reads go to hostgroup 20, the rest to 10):
  {mysql} -e 'SELECT @@hostname, @@server_id'
  PGPASSWORD={password} psql -h {last_host} -p {} -U {name} -d demo -c \"SELECT current_setting('port')\"
a rule loaded on node 1 is followed on every node:
  {} -e \"INSERT INTO mysql_query_rules (rule_id, active, match_digest, destination_hostgroup, apply) VALUES (0, 1, '^SELECT @@hostname', 10, 1); LOAD MYSQL QUERY RULES TO RUNTIME\"
  {mysql} -e 'SELECT @@hostname, @@server_id'
  {} -e 'SELECT rule_id, hits FROM stats_mysql_query_rules; SELECT * FROM stats_cluster_nodes'
",
        layout::PGSQL,
        admin(&first_host),
        admin(&last_host),
    );
    if args.mysql.is_empty() {
        text.push_str(&super::rules::advice(&mysql, &admin(&last_host)));
    }
    let ctl = format!(
        "{} ctl --endpoint {}",
        program.display(),
        layout.address(last, layout::GRPC)
    );
    // Never suggest shutting down a real server.
    text.push_str(&if args.mysql.is_empty() {
        format!("a failover: the writer ends, and half a second later the next server clears read_only:\n  {mysql} -e SHUTDOWN; sleep 2\n")
    } else {
        "a failover: make the writer read-only or stop it, and promote a replica as you always do.\n".into()
    });
    text.push_str(&format!(
        "the cluster has decided once, for all nodes; the new writer, the decision and its evidence:
  {mysql} -e 'SELECT @@hostname, @@server_id FOR UPDATE'
  {} -e 'SHOW FAILOVER HISTORY HOSTGROUP 10'
  {ctl} failover decision --protocol mysql
",
        admin(&first_host),
    ));
    if layout.nodes().count() > 1 {
        text.push_str(&format!(
            "node 1, the leader at the start, is killed; the others go on:
  kill -9 $(cat {})
",
            layout.pid_file(1).display()
        ));
    }
    text.push_str(&format!(
        "the cluster by gRPC and HTTP:
  grpcurl -plaintext {} quorumsql.admin.v1.ClusterAdmin/Status
  {ctl} status
  {ctl} top
  {ctl} tail
  curl http://{}/metrics
the web console, for admin with the password admin:
  http://{}/
Ctrl-C stops everything.

",
        layout.address(last, layout::GRPC),
        layout.address(last, layout::HTTP),
        layout.address(last, layout::WEB),
    ));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_names_real_addresses() {
        let layout = Layout::new("/d".into(), [127, 0, 0], 3);
        let mut args = DemoArgs {
            nodes: 3,
            data: None,
            net: [127, 0, 0],
            mysql: vec![],
            pgsql: vec![],
            user: ("demo".into(), "demo".into()),
            managed: false,
            traffic: false,
            no_mcp: false,
            model: Default::default(),
        };
        let text = text(Path::new("/q"), &layout, &args);
        for expected in [
            "mysql -h 127.0.0.3 -P 6033 -u demo -pdemo",
            "psql -h 127.0.0.3 -p 6133",
            "-e SHUTDOWN",
            "grpcurl -plaintext 127.0.0.3:6034",
            "/d/node1/quorumsql.pid",
            "http://127.0.0.3:6080/",
        ] {
            assert!(text.contains(expected), "{expected} in {text}");
        }
        assert!(!text.lines().any(|line| line.trim() == "ready"));
        args.mysql.push(("db".into(), 3306));
        let text = super::text(Path::new("/q"), &layout, &args);
        assert!(!text.contains("SHUTDOWN") && !text.contains("cache_ttl"));
    }
}
