//! The cluster's two certificate authorities: one for the members' peer connections, and one for the client ports.
//!
//! Voters hold both private keys, so that any leader can admit a node. A removed voter still knows the keys. Members
//! are safe, because each member is recognised by its own key ([`super::tls`]); clients need a new authority.

use std::net::IpAddr;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, SanType,
};

use super::tls::{KeyHash, peer_name};

/// A private key, and the signing request for the key.
pub(crate) struct KeyRequest {
    pub(crate) key_pem: String,
    pub(crate) request_pem: String,
}

impl KeyRequest {
    pub(crate) fn new() -> Result<Self, rcgen::Error> {
        Self::for_key(&KeyPair::generate()?)
    }

    pub(crate) fn for_key(key: &KeyPair) -> Result<Self, rcgen::Error> {
        let request_pem = CertificateParams::default().serialize_request(key)?.pem()?;
        Ok(Self {
            key_pem: key.serialize_pem(),
            request_pem,
        })
    }
}

/// The hash of the key in a signing request. Fails if the request is not signed with that key.
pub(crate) fn key_of_request(request_pem: &str) -> Result<KeyHash, rcgen::Error> {
    Ok(KeyHash::of(
        &CertificateSigningRequestParams::from_pem(request_pem)?
            .public_key
            .subject_public_key_info(),
    ))
}

/// A certificate authority with its private key.
pub(crate) struct Authority {
    pub(crate) cert_pem: String,
    pub(crate) key_pem: String,
}

impl Authority {
    /// Creates the authority for peer connections.
    pub(crate) fn for_members(cluster_id: &str) -> Result<Self, rcgen::Error> {
        Self::named(format!("quorumsql cluster {cluster_id}"))
    }

    /// Creates an authority for the client ports. `unique` distinguishes the old and the new authority while clients
    /// trust both.
    pub(crate) fn for_clients(cluster_id: &str, unique: &str) -> Result<Self, rcgen::Error> {
        Self::named(format!("quorumsql clients {cluster_id} {unique}"))
    }

    fn named(name: String) -> Result<Self, rcgen::Error> {
        let key = KeyPair::generate()?;
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.distinguished_name.push(DnType::CommonName, name);
        let cert_pem = params.self_signed(&key)?.pem();
        Ok(Self {
            cert_pem,
            key_pem: key.serialize_pem(),
        })
    }

    /// Issues the peer certificate of node `id`.
    pub(crate) fn issue_peer(
        &self,
        request_pem: &str,
        id: u64,
        cluster_id: &str,
    ) -> Result<String, rcgen::Error> {
        let names = vec![SanType::DnsName(peer_name(id, cluster_id).try_into()?)];
        let usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        self.issue(request_pem, &format!("node {id}"), names, usages)
    }

    /// Issues a certificate for the ports of clients and operators. The certificate is not valid for a peer.
    pub(crate) fn issue_server(
        &self,
        request_pem: &str,
        subject: &str,
        names: Vec<SanType>,
    ) -> Result<String, rcgen::Error> {
        self.issue(
            request_pem,
            subject,
            names,
            vec![ExtendedKeyUsagePurpose::ServerAuth],
        )
    }

    fn issue(
        &self,
        request_pem: &str,
        subject: &str,
        names: Vec<SanType>,
        usages: Vec<ExtendedKeyUsagePurpose>,
    ) -> Result<String, rcgen::Error> {
        let issuer = Issuer::from_ca_cert_pem(&self.cert_pem, KeyPair::from_pem(&self.key_pem)?)?;
        let public_key = CertificateSigningRequestParams::from_pem(request_pem)?.public_key;
        // Only the key is taken from the request.
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, subject);
        params.subject_alt_names = names;
        params.extended_key_usages = usages;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        // Clients that are strict about RFC 5280, such as Python from 3.13 on, require this extension.
        params.use_authority_key_identifier_extension = true;
        Ok(CertificateSigningRequestParams { params, public_key }
            .signed_by(&issuer)?
            .pem())
    }
}

/// The alternative name for a host name or an IP address; `None` for other text, and for the names of peers.
pub(crate) fn server_name(name: &str) -> Option<SanType> {
    if let Ok(address) = name.parse::<IpAddr>() {
        return Some(SanType::IpAddress(address));
    }
    let is_allowed = is_host_name(name) && !name.ends_with(".quorumsql.internal");
    let name = name.to_owned().try_into().ok().filter(|_| is_allowed)?;
    Some(SanType::DnsName(name))
}

fn is_host_name(name: &str) -> bool {
    !name.is_empty()
        && name.len() <= 253
        && name
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'.')
}
