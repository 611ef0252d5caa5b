//! `--all-features`: the further servers that the features need, their `configuration`, the `sql`
//! and `http` clients that use them, and the `counters` that prove the use.

mod configuration;
mod counters;
pub(super) mod http;
pub(super) mod sql;

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use quorumsql_harness::certificates::{Authority, Files, Validity};
use quorumsql_harness::process::{Process, connects, free_port};
use quorumsql_harness::servers::{Embeddings, MariaDb, Postgres};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, RootCertStore};

use super::control::PATIENCE;

const ITEMS: &str = "CREATE TABLE items (id BIGINT PRIMARY KEY, name VARCHAR(99)); \
    INSERT INTO items VALUES (1, 'one'), (2, 'two')";
const MARIADB: &str = "CREATE USER app IDENTIFIED BY 'app' REQUIRE SSL; GRANT SELECT ON demo.* TO app; \
    GRANT TRIGGER, SHOW VIEW, SELECT ON *.* TO monitor";
const POSTGRES: &str = "CREATE TABLE notes (id INT PRIMARY KEY, body TEXT); \
    INSERT INTO notes VALUES (1, 'The disk is full'), (2, 'Visit'); \
    CREATE USER app PASSWORD 'app'; GRANT SELECT, UPDATE ON items, notes TO app; \
    CREATE USER agent PASSWORD 'agent'; GRANT SELECT ON items, notes TO agent";

/// What runs beside the nodes and the primaries.
pub(super) struct Features {
    replicas: (MariaDb, Postgres),
    model: Embeddings,
    collector_port: u16,
    _collector: Process,
    authority: Authority,
    /// The certificate of all servers and nodes, and the scheduler's program.
    files: Files,
}

/// What the clients need to reach the nodes over TLS.
pub(super) struct Access {
    authority: String,
    tls: ClientConfig,
    http: reqwest::Client,
    mcp_token: String,
}

impl Features {
    /// Also returns the primaries. `net` is that of the nodes' addresses.
    pub(super) fn start(net: &str) -> anyhow::Result<(MariaDb, Postgres, Self)> {
        let authority = Authority::new("chaos");
        let files = Files::default();
        certify(&authority, &files, net);
        let job = files.write("job", "#!/bin/sh\necho >>job-runs\n");
        fs::set_permissions(job, Permissions::from_mode(0o755))?;
        files.write("job-runs", "");
        let directory = files.path().display().to_string();
        let [mariadb, replica] = start_mariadb(&directory);
        let [postgres, standby] = start_postgres(&directory);
        let collector_port = free_port();
        let features = Self {
            replicas: (replica, standby),
            model: Embeddings::start(),
            collector_port,
            _collector: start_collector(collector_port, &files),
            authority,
            files,
        };
        Ok((mariadb, postgres, features))
    }

    /// MariaDB's comes first.
    pub(super) fn replica_ports(&self) -> [u16; 2] {
        [self.replicas.0.port, self.replicas.1.port]
    }

    /// The nodes' further bootstrap settings, as environment variables.
    pub(super) fn environment(&self) -> Vec<String> {
        let directory = self.files.path().display();
        let port = self.collector_port;
        vec![
            format!("QUORUMSQL_NODE__PROGRAMS_DIR={directory}"),
            format!("QUORUMSQL_TLS__SERVER_CERT={directory}/cert.pem"),
            format!("QUORUMSQL_TLS__SERVER_KEY={directory}/node-key.pem"),
            format!("QUORUMSQL_OTEL__ENDPOINT=http://127.0.0.1:{port}"),
            "QUORUMSQL_OTEL__ONE_IN=10".into(),
        ]
    }
}

impl Access {
    fn new(authority: &str, mcp_token: String) -> anyhow::Result<Self> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(authority.as_bytes())?)?;
        let tls = quorumsql_trust::client_builder()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let http = reqwest::Client::builder()
            .tls_backend_preconfigured(tls.clone())
            .no_proxy()
            .build()?;
        Ok(Self {
            authority: authority.to_owned(),
            tls,
            http,
            mcp_token,
        })
    }
}

/// The certificate names the databases, up to five nodes, and the clients' ways to those.
fn certify(authority: &Authority, files: &Files, net: &str) {
    let hosts = Vec::from_iter((1..=5).chain(201..=205).map(|host| format!("{net}.{host}")));
    let names = Vec::from_iter(
        ["database"]
            .into_iter()
            .chain(hosts.iter().map(String::as_str)),
    );
    let certified = authority.issue(&names, Validity::Long);
    files.write("ca.pem", &authority.pem);
    files.write("cert.pem", &certified.certificate);
    files.write("node-key.pem", &certified.key);
    files.write("key.pem", &certified.key);
    files.give_to_server("key.pem");
}

fn start_mariadb(directory: &str) -> [MariaDb; 2] {
    let options: [&str; _] = [
        "--log-bin=binlog",
        "--relay-log=relay",
        "--binlog-format=ROW",
        "--innodb-flush-log-at-trx-commit=2",
        &format!("--ssl-cert={directory}/cert.pem"),
        &format!("--ssl-key={directory}/key.pem"),
    ];
    let [primary, replica] = [1, 2].map(|id| MariaDb::start(id, &options));
    replica.follow(&primary);
    let _created = primary.root(&format!("USE demo; {ITEMS}; {MARIADB}"));
    [primary, replica]
}

fn start_postgres(directory: &str) -> [Postgres; 2] {
    let primary = Postgres::start(&[
        "ssl=on",
        "wal_keep_size=64MB",
        &format!("ssl_cert_file={directory}/cert.pem"),
        &format!("ssl_key_file={directory}/key.pem"),
    ]);
    let _created = primary.root("demo", &format!("{ITEMS}; {POSTGRES}"));
    let standby = primary.standby();
    [primary, standby]
}

fn start_collector(port: u16, files: &Files) -> Process {
    let python = std::env::var("QUORUMSQL_OTLP_PYTHON").expect("deploy/test installs grpcio");
    let address = format!("127.0.0.1:{port}");
    let argv = [
        python.as_str(),
        "-c",
        include_str!("collector.py"),
        &address,
    ]
    .map(str::to_owned);
    let mut process = Process::start(
        "collector",
        None,
        &argv,
        &files.path().join("collector.log"),
    );
    process.wait_ready(PATIENCE, || connects(&address));
    process
}
