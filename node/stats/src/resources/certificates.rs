//! The expiry of the certificates in use. A renewed file counts once it is loaded.

use quorumsql_config::Protocol;
use quorumsql_runtime::tls::Certificates;
use quorumsql_topology::words;
use rustls::SignatureScheme;
use rustls::pki_types::CertificateDer;

use crate::Statistics;

/// A signature scheme for each kind of key.
const SCHEMES: [SignatureScheme; 4] = [
    SignatureScheme::RSA_PSS_SHA256,
    SignatureScheme::ECDSA_NISTP256_SHA256,
    SignatureScheme::ECDSA_NISTP384_SHA384,
    SignatureScheme::ED25519,
];

words! {
    /// The use of a certificate. The words are labels of metrics.
    CertificateUse {
        /// Shown to clients.
        Server = "server",
        /// Shown to other nodes.
        Peer = "peer",
        /// The authorities by which other nodes are verified.
        PeerCa = "peer_ca",
        /// Shown to MySQL servers.
        MysqlP2s = "mysql_p2s",
        /// Shown to PostgreSQL servers.
        PgsqlP2s = "pgsql_p2s",
    }
}

/// A use, and the Unix time at which its first certificate expires.
pub type Expiry = (CertificateUse, i64);

impl Statistics {
    /// The expiry of each use that has a certificate. A chain expires with its first member.
    pub fn certificate_expiries(&self, certificates: &Certificates) -> Vec<Expiry> {
        let (peer, authorities) = self.consensus.peer_certificates();
        let chains = [
            (
                CertificateUse::Server,
                certificates.current().identity.chain.clone(),
            ),
            (CertificateUse::Peer, peer),
            (CertificateUse::PeerCa, authorities),
            (
                CertificateUse::MysqlP2s,
                self.shown_to_servers(Protocol::Mysql),
            ),
            (
                CertificateUse::PgsqlP2s,
                self.shown_to_servers(Protocol::Pgsql),
            ),
        ];
        (chains.into_iter())
            .filter_map(|(usage, chain)| Some((usage, chain.iter().filter_map(not_after).min()?)))
            .collect()
    }

    /// This node's client certificates for the servers of `protocol`.
    fn shown_to_servers(&self, protocol: Protocol) -> Vec<CertificateDer<'static>> {
        let mut all = Vec::new();
        for server in self.dataplane.placement().servers(protocol) {
            let config = server.tls.connector().and_then(|it| it.config().ok());
            let key = config.and_then(|it| it.client_auth_cert_resolver.resolve(&[], &SCHEMES));
            for certificate in key.iter().flat_map(|key| &key.cert) {
                if !all.contains(certificate) {
                    all.push(certificate.clone());
                }
            }
        }
        all
    }
}

fn not_after(certificate: &CertificateDer<'_>) -> Option<i64> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    Some(parsed.validity().not_after.timestamp())
}
