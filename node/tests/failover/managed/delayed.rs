//! A replica with `must_not` that applies changes an hour late.

use quorumsql_harness::depth;
use quorumsql_harness::servers::{ManagedServer, Product};

use super::lab::Lab;
use crate::support::{LIMIT, eventually};

const DELAYED: usize = 2;

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delayed_replica_follows_each_primary() {
    let all = [Product::Postgres, Product::MariaDb, Product::Mysql];
    for &product in depth(&all[..1], &all) {
        let mut lab = Lab::start(product, 1, 3).await;
        stage!(the_delay_needs_must_not(&lab).await);
        lab.check(lab.start_ledger().await).await;
        lab.command(lab.switchover_to(1)).await;
        lab.wait_writer(&[1]).await;
        if product == Product::Postgres {
            let source = lab[1].address();
            lab.servers[0].rejoin(&source);
        }
        wait_follows(&lab).await;
        lab.wait_protected(&[0]).await;
        lab.wait_alert(&[" managed ready"]).await;

        lab.check(lab.start_ledger().await).await;
        lab.servers[1].kill();
        lab.wait_writer(&[0]).await;
        wait_follows(&lab).await;
        lab.check(lab.start_ledger().await).await;
        assert_eq!(lab.rows(DELAYED), "");
        if product != Product::Postgres {
            begin_downtime(&lab).await;
        }
        set_delay(&lab[DELAYED], 0);
        let is_equal = async || lab.rows(DELAYED) == lab.rows(0);
        eventually("the rows of all three primaries", LIMIT, is_equal).await;
    }
}

async fn the_delay_needs_must_not(lab: &Lab) {
    let tables = "SELECT COUNT(*) FROM information_schema.tables WHERE table_name = 'ledger'";
    eventually("the ledger", LIMIT, async || {
        lab[DELAYED].query(tables) == "1"
    })
    .await;
    set_delay(&lab[DELAYED], 1);
    let prepare = format!("FAILOVER PREPARE {}", lab.domain());
    lab.cluster
        .wait_node(1, &prepare, "must_not", |rows: &str| {
            rows.contains("must_not")
        })
        .await;
    let protocol = lab.cluster.protocol;
    let port = lab[DELAYED].port();
    let row = format!(
        "INSERT INTO failover_servers (protocol, hostname, port, promotion_rule) VALUES ('{protocol}', '127.0.0.1', {port}, 'must_not')"
    );
    lab.cluster.execute(&[&row]).await;
    lab.set_policy("min_copies = 1").await;
    lab.wait_protected(&[1]).await;
    lab.cluster.wait(&prepare, "").await;
    lab.wait_alert(&[" managed ready"]).await;
}

/// Otherwise the executor may start the replica while its delay is being changed.
async fn begin_downtime(lab: &Lab) {
    let is_attached = async || lab[DELAYED].is_attached_to(&lab[lab.writer]);
    eventually("the delayed replica to receive", LIMIT, is_attached).await;
    let address = lab[DELAYED].address();
    lab.command(format!(
        "FAILOVER DOWNTIME '{address}' FOR 600 REASON 'delay'"
    ))
    .await;
    lab.wait_rounds(lab.writer).await;
}

fn set_delay(replica: &ManagedServer, hours: u32) {
    let text = format!("{hours}h");
    let seconds = hours * 3600;
    let change = match replica {
        ManagedServer::Postgres(server) => {
            return server.set(
                "recovery_min_apply_delay",
                if hours == 0 { "0" } else { &text },
            );
        }
        ManagedServer::MariaDb(_) => "CHANGE MASTER TO MASTER_DELAY",
        ManagedServer::Mysql(_) => "CHANGE REPLICATION SOURCE TO SOURCE_DELAY",
    };
    replica.query(&format!(
        "STOP REPLICA; {change} = {seconds}; START REPLICA"
    ));
}

async fn wait_follows(lab: &Lab) {
    let sql = match lab.product {
        Product::Postgres => "SHOW primary_conninfo",
        _ => "SHOW REPLICA STATUS",
    };
    let port = lab[lab.writer].port().to_string();
    let follows = async || {
        lab[DELAYED]
            .query(sql)
            .split(|sign: char| !sign.is_ascii_digit())
            .any(|number| number == port)
    };
    eventually("the delayed replica's new source", LIMIT, follows).await;
}
