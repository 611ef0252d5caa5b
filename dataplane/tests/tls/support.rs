//! A data plane in this process in front of one server, with TLS on either side as a test says.

use std::collections::HashMap;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::tls::{ClientTls, Connector, ServerTls, TlsIdentity, Trust};
use quorumsql_config::{
    HostgroupId, Protocol, ProtocolConfig, Server, ServerAddress, TlsMode, User, Variables,
};
use quorumsql_dataplane::{DataPlane, DataPlaneOptions};
use quorumsql_harness::certificates::Certified;
use quorumsql_harness::process::{python_program, try_output_trimmed};
use rustls::NoKeyLog;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};

use crate::fixtures::{first_state, listen};

/// A running data plane, which stops on drop.
pub(crate) struct Plane {
    pub(crate) plane: DataPlane,
    pub(crate) port: u16,
}

impl Drop for Plane {
    fn drop(&mut self) {
        self.plane.shutdown();
    }
}

/// The TLS configuration that presents this certificate to clients.
pub(crate) fn shown(protocol: Protocol, certified: &Certified) -> Option<Arc<ClientTls>> {
    Some(Arc::new(
        ClientTls::new(protocol, &identity(certified), Arc::new(NoKeyLog)).unwrap(),
    ))
}

/// How servers are connected to.
pub(crate) fn towards(mode: TlsMode, ca: &str, crl: Option<&str>) -> ServerTls {
    let roots = CertificateDer::pem_slice_iter(ca.as_bytes())
        .collect::<Result<_, _>>()
        .unwrap();
    let revoked = crl
        .map(|crl| CertificateRevocationListDer::from_pem_slice(crl.as_bytes()).unwrap())
        .into_iter()
        .collect();
    ServerTls::new(
        Connector::new(mode, &Trust { roots, revoked }, None, Arc::new(NoKeyLog)).unwrap(),
    )
}

fn identity(certified: &Certified) -> TlsIdentity {
    TlsIdentity::from_pem(certified.certificate.as_bytes(), certified.key.as_bytes()).unwrap()
}

/// Users `demo`, and `secure` with `use_ssl=1`, in front of `host:port`.
pub(crate) fn start(
    protocol: Protocol,
    client_tls: Option<Arc<ClientTls>>,
    server: (&str, u16),
    tls: ServerTls,
) -> Plane {
    start_with(1, "demo", protocol, client_tls, server, tls)
}

/// Starts a data plane with `threads` workers and this stored password.
pub(crate) fn start_with(
    threads: usize,
    password: &str,
    protocol: Protocol,
    client_tls: Option<Arc<ClientTls>>,
    (host, port): (&str, u16),
    tls: ServerTls,
) -> Plane {
    let id = HostgroupId(1);
    let address = ServerAddress {
        host: host.into(),
        port,
    };
    let server = Server {
        tls,
        ..Server::new(id, address, 10)
    };
    let user = |name: &str, require_tls| {
        let user = User {
            require_tls,
            ..User::new(name, password, id, 100)
        };
        (name.to_owned(), Arc::new(user))
    };
    let variables = Variables {
        connect_timeout_server_max: Duration::from_secs(10),
        connect_retries_on_failure: 1,
        shun_on_failures: 0,
        ..Variables::default()
    };
    let side = ProtocolConfig {
        users: HashMap::from([user("demo", false), user("secure", true)]),
        variables: Arc::new(variables),
        client_tls,
        ..ProtocolConfig::default()
    };
    let state = first_state(protocol, side, vec![server]);
    let plane = DataPlane::start(DataPlaneOptions::of_environment(threads, 1), state);
    let plane = plane.unwrap();
    let port = listen(&plane, protocol);
    Plane { plane, port }
}

/// Runs a program. Returns the output, or the error text if the program fails.
pub(crate) fn program(argv: &[&str]) -> Result<String, String> {
    try_output_trimmed(Command::new(argv[0]).args(&argv[1..]))
}

/// Runs Python text with `argv` in the environment of `deploy/test`.
pub(crate) fn python(text: &str, argv: &[&str]) -> Result<String, String> {
    let python = python_program();
    program(&[&[&*python, "-c", text], argv].concat())
}
