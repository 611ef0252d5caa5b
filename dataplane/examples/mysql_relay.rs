//! A data plane in front of one or two MySQL or MariaDB servers, for measuring and for trying clients by hand:
//!
//! `mysql_relay LISTEN THREADS USER PASSWORD WRITER [READER]`, addresses as `host:port`. Ends at end of file on standard input.

use std::collections::HashMap;
use std::io::Read;
use std::sync::Arc;

use quorumsql_config::rules::{CompileOptions, RuleRow, RuleSet};
use quorumsql_config::{
    HostgroupId, Placement, Protocol, ProtocolConfig, ReplicationPair, RuntimeConfig, RuntimeState,
    Server, ServerAddress, User,
};
use quorumsql_dataplane::{DataPlane, DataPlaneOptions};

fn server(hostgroup: u32, address: &str) -> Server {
    let (host, port) = address.rsplit_once(':').expect("host:port");
    let address = ServerAddress {
        host: host.into(),
        port: port.parse().expect("a port"),
    };
    Server::new(HostgroupId(hostgroup), address, 1000)
}

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [listen, threads, name, password, servers @ ..] = arguments.as_slice() else {
        eprintln!("mysql_relay LISTEN THREADS USER PASSWORD WRITER [READER]");
        std::process::exit(2);
    };
    let user = User {
        name: name.clone(),
        password: password.clone(),
        additional_password: None,
        sharing: Default::default(),
        require_tls: false,
        access: Default::default(),
        default_hostgroup: HostgroupId(10),
        default_schema: None,
        options: Default::default(),
        transaction_persistent: true,
        hints: true,
        read_consistency: None,
        workload_class: None,
        max_connections: 10_000,
    };
    let rows = if servers.len() > 1 {
        vec![RuleRow {
            rule_id: 1,
            match_digest: Some("^SELECT".into()),
            caseless: true,
            destination_hostgroup: Some(HostgroupId(20)),
            apply: true,
            ..RuleRow::default()
        }]
    } else {
        Vec::new()
    };
    let (rules, _) = RuleSet::compile(rows, CompileOptions::default()).expect("the rule is good");
    let side = ProtocolConfig {
        users: HashMap::from([(name.clone(), Arc::new(user))]),
        rules: Arc::new(rules),
        pairs: vec![ReplicationPair {
            writer: HostgroupId(10),
            reader: HostgroupId(20),
        }],
        ..ProtocolConfig::default()
    };
    let config = RuntimeConfig {
        index: 1,
        revision: 1,
        mysql: Arc::new(side),
        ..RuntimeConfig::default()
    };
    let servers = servers
        .iter()
        .zip([10, 20])
        .map(|(address, hostgroup)| server(hostgroup, address))
        .collect();
    let state = RuntimeState {
        config: Arc::new(config),
        placement: Arc::new(Placement::new(servers, Vec::new())),
    };
    let options =
        DataPlaneOptions::of_environment(threads.parse().expect("a number of threads"), 1);
    let plane = DataPlane::start(options, state).expect("workers start");
    println!(
        "listening on {}",
        plane
            .listen(Protocol::Mysql, listen)
            .expect("the address is free")
    );
    let _ = std::io::stdin().read_to_end(&mut Vec::new());
    plane.shutdown();
}
