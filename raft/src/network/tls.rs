//! TLS between members, and how members recognise each other.
//!
//! A member proves its identity with its private key. `cluster_nodes` has the hash of the public key, which both sides
//! of a connection look up ([`crate::network::roster`]). The authority's signature counts only for a member whose row
//! has no hash yet, because an earlier build wrote the row. Such a member's certificate must have the name
//! `n<id>.<cluster>.quorumsql.internal`.

use std::{fmt, sync::Arc};

use rustls::{
    DigitallySignedStruct, RootCertStore, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::WebPkiSupportedAlgorithms,
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
};
use sha2::{Digest, Sha256};

/// The subject alternative name of node `id`.
pub(crate) fn peer_name(id: u64, cluster_id: &str) -> String {
    format!("n{id}.{cluster_id}.quorumsql.internal")
}

/// The SHA-256 of a public key (SubjectPublicKeyInfo), which identifies the holder of the private key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct KeyHash(pub(crate) [u8; 32]);

impl KeyHash {
    pub(super) fn of(public_key: &[u8]) -> Self {
        Self(Sha256::digest(public_key).into())
    }

    /// Splits the stored bytes of a member's row into the current key and the next key.
    pub(crate) fn pair(stored: &[u8]) -> [Option<Self>; 2] {
        [0, 1].map(|at| stored.as_chunks().0.get(at).copied().map(Self))
    }

    /// The hash of a certificate's public key. TLS has verified that the peer holds the private key.
    pub(crate) fn of_certificate(certificate: &CertificateDer<'_>) -> Result<Self, rustls::Error> {
        Ok(Self::of(
            &ParsedCertificate::try_from(certificate)?.subject_public_key_info(),
        ))
    }
}

/// Whether a certificate, whose chain TLS has verified, names node `id`.
pub(crate) fn is_node(certificate: &CertificateDer<'_>, id: u64, cluster_id: &str) -> bool {
    let Ok(parsed) = ParsedCertificate::try_from(certificate) else {
        return false;
    };
    let Ok(name) = ServerName::try_from(peer_name(id, cluster_id)) else {
        return false;
    };
    rustls::client::verify_server_name(&parsed, &name).is_ok()
}

/// Checks that one of `authorities` has signed the certificate, directly or through `issuers`.
pub(crate) fn verify_server(
    authorities: &RootCertStore,
    certificate: &CertificateDer<'_>,
    issuers: &[CertificateDer<'_>],
    now: UnixTime,
) -> Result<(), rustls::Error> {
    let parsed = ParsedCertificate::try_from(certificate)?;
    rustls::client::verify_server_cert_signed_by_trust_anchor(
        &parsed,
        authorities,
        issuers,
        now,
        algorithms().all,
    )
}

/// The verifier of a joining node, which trusts only the keys that the token names.
pub(crate) fn joining(pins: Vec<[u8; 32]>) -> Arc<dyn ServerCertVerifier> {
    verifier(move |certificate, _, _| {
        if pins.contains(&KeyHash::of_certificate(certificate)?.0) {
            return Ok(());
        }
        Err(rustls::Error::General(
            "this is no member that the token names; join through the one that made it".into(),
        ))
    })
}

pub(super) fn algorithms() -> WebPkiSupportedAlgorithms {
    quorumsql_trust::ring_provider().signature_verification_algorithms
}

/// A verifier that accepts the certificates that `judge` accepts. The peer must always prove that it holds the
/// certificate's key.
pub(super) fn verifier<F>(judge: F) -> Arc<dyn ServerCertVerifier>
where
    F: Fn(&CertificateDer<'_>, &[CertificateDer<'_>], UnixTime) -> Result<(), rustls::Error>
        + Send
        + Sync
        + 'static,
{
    Arc::new(Verifier {
        judge,
        algorithms: algorithms(),
    })
}

struct Verifier<F> {
    judge: F,
    algorithms: WebPkiSupportedAlgorithms,
}

impl<F> fmt::Debug for Verifier<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Verifier")
    }
}

impl<F> ServerCertVerifier for Verifier<F>
where
    F: Fn(&CertificateDer<'_>, &[CertificateDer<'_>], UnixTime) -> Result<(), rustls::Error>
        + Send
        + Sync,
{
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        (self.judge)(end_entity, intermediates, now).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls12_signature(message, cert, dss, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::pem::PemObject;

    use super::*;
    use crate::network::authority::{Authority, KeyRequest, key_of_request};

    const CLUSTER: &str = "0b0e7a52-0000-4000-8000-000000000001";

    fn issued(authority: &Authority, id: u64) -> Vec<CertificateDer<'static>> {
        let pem = authority
            .issue_peer(&KeyRequest::new().unwrap().request_pem, id, CLUSTER)
            .unwrap();
        CertificateDer::pem_slice_iter(pem.as_bytes())
            .map(Result::unwrap)
            .collect()
    }

    #[test]
    fn a_certificate_names_one_node_of_one_cluster() {
        let authority = Authority::for_members(CLUSTER).unwrap();
        let certificate = &issued(&authority, 17)[0];
        assert!(is_node(certificate, 17, CLUSTER));
        assert!(!is_node(certificate, 1, CLUSTER));
        assert!(!is_node(
            certificate,
            17,
            "0b0e7a52-0000-4000-8000-000000000002"
        ));
    }

    #[test]
    fn a_server_certificate_is_no_peer_even_if_its_node_is_named_like_one() {
        let authority = Authority::for_members(CLUSTER).unwrap();
        let request = KeyRequest::new().unwrap().request_pem;
        let name = peer_name(1, CLUSTER);
        let names = crate::membership::client_names::own_names(&name, "10.0.0.7:6035");
        let pem = authority.issue_server(&request, &name, names).unwrap();
        assert!(!is_node(
            &CertificateDer::from_pem_slice(pem.as_bytes()).unwrap(),
            1,
            CLUSTER
        ));
    }

    #[test]
    fn a_key_is_the_same_in_its_request_and_in_its_certificate() {
        let request = KeyRequest::new().unwrap().request_pem;
        let certificate = Authority::for_members(CLUSTER)
            .unwrap()
            .issue_peer(&request, 1, CLUSTER)
            .unwrap();
        let certificate = CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap();
        assert_eq!(
            KeyHash::of_certificate(&certificate).unwrap(),
            key_of_request(&request).unwrap()
        );
    }

    #[test]
    fn a_joiner_trusts_whom_its_token_names_and_not_what_the_authority_signed() {
        let authority = Authority::for_members(CLUSTER).unwrap();
        let member = issued(&authority, 1);
        let forged = issued(&authority, 1);
        let host = ServerName::try_from("10.0.0.7").unwrap();
        let verify = |pin: [u8; 32], chain: &[CertificateDer<'_>]| {
            joining(vec![[0; 32], pin])
                .verify_server_cert(&chain[0], &chain[1..], &host, &[], UnixTime::now())
                .is_ok()
        };
        let key = KeyHash::of_certificate(&member[0]).unwrap().0;
        assert!(verify(key, &member));
        assert!(!verify(key, &forged));
        assert!(
            !verify(key, &[forged[0].clone(), member[0].clone()]),
            "the member's certificate has signed nothing"
        );
    }
}
