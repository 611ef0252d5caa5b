//! Clients behind a real HAProxy keep their addresses, if the node trusts HAProxy.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;

use mysql_async::prelude::Queryable as _;
use quorumsql_harness::cluster::Demo;
use quorumsql_harness::servers::HaProxy;

use super::support::{MYSQL, PGSQL, admin, execute, run};

/// The source address of HAProxy's connections. The clients are at 127.0.0.1.
const BALANCER: &str = "127.0.0.99";

/// The output of the command-line clients of both protocols, over TLS.
fn answers(host: &str, [mysql, pgsql]: [u16; 2], password: &str) -> [String; 2] {
    let mariadb = format!("mariadb --ssl -h {host} -P {mysql} -udemo -p{password} -e 'SELECT 777'");
    let psql = format!(
        "psql 'host={host} port={pgsql} user=demo password={password} sslmode=require' -c 'SELECT 777'"
    );
    [mariadb, psql].map(|line| {
        String::from_utf8_lossy(
            &Command::new("sh")
                .args(["-c", &line])
                .output()
                .expect("it runs")
                .stderr,
        )
        .into()
    })
}

#[test]
fn a_header_counts_only_from_listed_networks() {
    let demo = Demo::start(1, &[]);
    let host = demo.host(1);
    let balancers = ["send-proxy", "send-proxy-v2", ""].map(|option| {
        [MYSQL, PGSQL]
            .map(|port| HaProxy::start(&format!("{host}:{port} source {BALANCER} {option}")))
    });
    let [v1, v2, silent] = balancers
        .each_ref()
        .map(|pair| pair.each_ref().map(|balancer| balancer.port));
    let seen_as = |ports, address: &str| {
        answers("127.0.0.1", ports, "demo")
            .iter()
            .for_each(|said| assert!(said.contains(&format!("you are {address}")), "{said}"));
    };
    run(async {
        let mut conn = admin(&host).await;
        for protocol in ["mysql", "pgsql"] {
            let rules = format!(
                "DELETE FROM {protocol}_query_rules; INSERT INTO {protocol}_query_rules (rule_id, active, client_addr, match_pattern, error_msg, apply) \
                 VALUES (7, 1, '127.0.0.1', '777', 'you are 127.0.0.1', 1), (8, 1, '{BALANCER}', '777', 'you are {BALANCER}', 1)"
            );
            execute(
                &mut conn,
                &[
                    &rules,
                    &format!("SET {protocol}-proxy_protocol_networks = '10.0.0.0/8'"),
                    "LOAD ALL TO RUNTIME",
                ],
            )
            .await;
        }
        seen_as(v1, BALANCER);
        seen_as(v2, BALANCER);
        assert!(demo.logs(1).contains("PROXY header ignored"));

        let set = |list| {
            format!(
                "UPDATE global_variables SET variable_value = '{list}' WHERE variable_name LIKE '%proxy_protocol_networks'"
            )
        };
        execute(&mut conn, &[&set("haproxy")]).await;
        assert!(
            conn.query_drop("LOAD ALL TO RUNTIME")
                .await
                .is_err_and(|error| error.to_string().contains("`haproxy` is no network"))
        );
        execute(&mut conn, &[&set("127.0.0.96/28"), "LOAD ALL TO RUNTIME"]).await;
    });
    seen_as(v1, "127.0.0.1");
    seen_as(v2, "127.0.0.1");
    seen_as(silent, BALANCER);
    let _refused = answers("127.0.0.1", v2, "wrong");
    let log = demo.logs(1);
    assert_eq!(
        log.lines()
            .filter(|line| line.contains("client refused") && line.contains("127.0.0.1"))
            .count(),
        2,
        "{log}"
    );

    let mut stranger = TcpStream::connect((host, PGSQL)).expect("the port is open");
    stranger
        .write_all(b"PROXY TCP4 nobody\r\n")
        .expect("it is sent");
    assert_eq!(stranger.read(&mut [0]).expect("an orderly close"), 0);
    assert!(demo.logs(1).contains("malformed PROXY header"));
}
