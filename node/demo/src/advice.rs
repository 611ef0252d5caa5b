//! The commands that the demo suggests, ready to copy and paste.

use std::path::Path;

use super::layout::{self, Layout};
use crate::DemoArgs;

/// Returns what the demo prints before `ready`. It fits a screen of 80 columns.
pub(super) fn first_steps(layout: &Layout, args: &DemoArgs) -> String {
    let last = *layout.nodes().end();
    format!(
        "
The web console: http://{console}/ (admin, admin)

In another terminal, ask node {last} which server answers a read:
  {mysql} -e 'SELECT @@server_id'

Add a rule on node 1 that sends this query to the primary, and ask again:
  {admin} -e \"
    INSERT INTO mysql_query_rules
      (rule_id, active, match_digest, destination_hostgroup, apply)
      VALUES (0, 1, '@@server_id', 10, 1);
    LOAD MYSQL QUERY RULES TO RUNTIME\"

More to try, such as PostgreSQL and a failover:
  cat {tour}

Ctrl-C stops everything.
",
        console = layout.address(last, layout::WEB),
        mysql = client(layout, args),
        admin = admin(&layout.host(1)),
        tour = layout.tour_file().display(),
    )
}

/// The command that connects to the last node.
fn client(layout: &Layout, args: &DemoArgs) -> String {
    let (name, password) = &args.user;
    let host = layout.host(*layout.nodes().end());
    format!(
        "mysql -h {host} -P {} -u {name} -p{password}",
        layout::MYSQL
    )
}

fn admin(host: &str) -> String {
    format!(
        "mysql -h {host} -P {} -u admin -padmin",
        layout::ADMIN_MYSQL
    )
}

/// Returns the further commands, for [`Layout::tour_file`].
pub(super) fn tour(program: &Path, layout: &Layout, args: &DemoArgs) -> String {
    let (name, password) = &args.user;
    let last = *layout.nodes().end();
    let first_host = layout.host(1);
    let last_host = layout.host(last);
    let mysql = client(layout, args);
    let mut text = format!(
        "a query through node {last} by PostgreSQL's protocol (reads go to hostgroup 20, the rest to 10):
  PGPASSWORD={password} psql -h {last_host} -p {} -U {name} -d demo -c \"SELECT current_setting('port')\"
the hits of each rule, and the nodes:
  {} -e 'SELECT rule_id, hits FROM stats_mysql_query_rules; SELECT * FROM stats_cluster_nodes'
",
        layout::PGSQL,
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
        format!("a failover: the primary ends, and half a second later the next server clears read_only:\n  {mysql} -e SHUTDOWN; sleep 2\n")
    } else {
        "a failover: make the primary read-only or stop it, and promote a replica as you always do.\n".into()
    });
    text.push_str(&format!(
        "the cluster has decided once, for all nodes; the new primary, the decision and its evidence:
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
",
        layout.address(last, layout::GRPC),
        layout.address(last, layout::HTTP),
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
        let screen = first_steps(&layout, &args);
        assert!(screen.starts_with("\nThe web console: http://127.0.0.3:6080/"));
        assert!(screen.lines().count() <= 20 && screen.lines().all(|line| line.len() <= 80));
        let text = tour(Path::new("/q"), &layout, &args);
        for expected in [
            "mysql -h 127.0.0.3 -P 6033 -u demo -pdemo",
            "psql -h 127.0.0.3 -p 6133",
            "-e SHUTDOWN",
            "grpcurl -plaintext 127.0.0.3:6034",
            "/d/node1/quorumsql.pid",
        ] {
            assert!(text.contains(expected), "{expected} in {text}");
        }
        assert!(!screen.lines().any(|line| line.trim() == "ready"));
        args.mysql.push(("db".into(), 3306));
        let text = tour(Path::new("/q"), &layout, &args);
        assert!(!text.contains("SHUTDOWN") && !text.contains("cache_ttl"));
    }
}
