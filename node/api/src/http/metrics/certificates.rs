//! When the certificates in use expire. A renewed file counts once it is loaded.

use quorumsql_config::Protocol;
use tokio_rustls::rustls::SignatureScheme;
use tokio_rustls::rustls::pki_types::CertificateDer;

use crate::http::HealthFacts;
use crate::http::exposition::{Exposition, MetricKind};

/// One for each kind of key.
const SCHEMES: [SignatureScheme; 4] = [
    SignatureScheme::RSA_PSS_SHA256,
    SignatureScheme::ECDSA_NISTP256_SHA256,
    SignatureScheme::ECDSA_NISTP384_SHA384,
    SignatureScheme::ED25519,
];

pub(super) fn render(out: &mut Exposition, facts: &HealthFacts) {
    let (peer, authorities) = facts.consensus.peer_certificates();
    let mut family = out.family(
        "quorumsql_tls_not_after_seconds",
        MetricKind::Gauge,
        "Unix time at which a certificate in use, or one of its chain, expires",
    );
    for (name, chain) in [
        (
            "server",
            facts.certificates.current().identity.chain.clone(),
        ),
        ("peer", peer),
        ("peer_ca", authorities),
        ("mysql_p2s", shown_to_servers(facts, Protocol::Mysql)),
        ("pgsql_p2s", shown_to_servers(facts, Protocol::Pgsql)),
    ] {
        if let Some(end) = chain.iter().filter_map(not_after).min() {
            family.sample(&[("certificate", name)], end);
        }
    }
}

/// This node's client certificates for the servers of `protocol`.
fn shown_to_servers(facts: &HealthFacts, protocol: Protocol) -> Vec<CertificateDer<'static>> {
    let mut all = Vec::new();
    for server in facts.dataplane.placement().servers(protocol) {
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

fn not_after(certificate: &CertificateDer<'_>) -> Option<i64> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    Some(parsed.validity().not_after.timestamp())
}
