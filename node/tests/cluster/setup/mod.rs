//! `ctl setup` and `ctl doctor`, from a new cluster and servers without accounts to the first
//! query. The tests run the SQL and add the lines that the commands print.
#![allow(
    clippy::unwrap_used,
    reason = "a step that fails is the test's failure"
)]

mod haproxy;
mod imports;
mod lab;
mod managed;
mod mysql;
mod pgsql;
mod printed_sql;
mod services;
mod stored_code;

use self::lab::Lab;

#[test]
fn a_new_cluster_is_set_up_for_both_protocols() {
    let mut lab = Lab::start(3);
    lab.ctl("doctor")
        .exits(8)
        .says("the cluster has no servers");
    let pgsql = stages!(postgresql = pgsql::set_up(&lab));
    let mysql = stages!(mariadb = mysql::set_up(&lab));
    steps!(managed::postgresql_is_handed_over(&lab, &pgsql));
    step!(managed::mariadb_is_told_what_it_lacks(&lab, &mysql));

    step!(doctor_checks_from_every_node(&mut lab));
}

fn doctor_checks_from_every_node(lab: &mut Lab) {
    let report = lab.ctl("doctor -o json").exits(0).json();
    assert_eq!(report["nodes"], serde_json::json!(["n1", "n2", "n3"]));
    assert_eq!(report["topologies"].as_array().unwrap().len(), 2);
    lab.assert_logs_hide_passwords();
    lab.stop(3);
    lab.ctl("doctor")
        .exits(8)
        .says("nothing was checked from node n3");
}
