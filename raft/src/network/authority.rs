//! The cluster's two certificate authorities, and what they issue: one for members among themselves, one for the ports of clients.
//!
//! Voters hold the keys of both, so that whoever leads can let a node in. A voter that was removed still knows them: members are
//! safe from it because each is known by its own key ([`super::tls`]), clients are given another authority.

use std::net::IpAddr;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, SanType,
};

use super::tls::{KeyHash, any_peer_name, peer_name};

/// A key that was just made, and the request that lets an authority certify it.
pub(crate) struct KeyRequest {
    pub(crate) key_pem: String,
    pub(crate) request_pem: String,
}

impl KeyRequest {
    pub(crate) fn new() -> Result<Self, rcgen::Error> {
        let key = KeyPair::generate()?;
        let request_pem = CertificateParams::default()
            .serialize_request(&key)?
            .pem()?;
        Ok(Self {
            key_pem: key.serialize_pem(),
            request_pem,
        })
    }
}

/// The key that a request asks to certify; an error if it is not signed with it.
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
    /// For members among themselves.
    pub(crate) fn for_members(cluster_id: &str) -> Result<Self, rcgen::Error> {
        Self::named(format!("quorumsql cluster {cluster_id}"))
    }

    /// For the ports of clients. Those who trust two of them, for the time of an exchange, tell them apart by `unique`.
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

    /// A certificate with which its holder is node `id`; the authority's own follows it, for nodes that join with a token of an
    /// earlier build.
    pub(crate) fn issue_peer(
        &self,
        request_pem: &str,
        id: u64,
        cluster_id: &str,
    ) -> Result<String, rcgen::Error> {
        let names = vec![
            SanType::DnsName(peer_name(id, cluster_id).try_into()?),
            SanType::DnsName(any_peer_name(cluster_id).try_into()?),
        ];
        let usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        Ok(self.issue(request_pem, &format!("node {id}"), names, usages)? + &self.cert_pem)
    }

    /// A certificate for the ports that clients and operators use: it can't play a peer.
    pub(crate) fn issue_server(
        &self,
        request_pem: &str,
        name: &str,
        raft_addr: &str,
    ) -> Result<String, rcgen::Error> {
        let host = raft_addr
            .rsplit_once(':')
            .map_or(raft_addr, |(host, _)| host)
            .trim_matches(['[', ']']);
        let names = ["localhost", "127.0.0.1", "::1", name, host];
        let names = names
            .into_iter()
            .filter(|name| !name.ends_with(".quorumsql.internal"))
            .filter_map(|name| match name.parse::<IpAddr>() {
                Ok(address) => Some(SanType::IpAddress(address)),
                Err(_) => name
                    .to_owned()
                    .try_into()
                    .ok()
                    .filter(|_| is_host_name(name))
                    .map(SanType::DnsName),
            });
        self.issue(
            request_pem,
            name,
            names.collect(),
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
        // Nothing of the request but its key is taken over.
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, subject);
        params.subject_alt_names = names;
        params.extended_key_usages = usages;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        // Clients that are strict about RFC 5280 (Python from 3.13 on) take no certificate without it.
        params.use_authority_key_identifier_extension = true;
        Ok(CertificateSigningRequestParams { params, public_key }
            .signed_by(&issuer)?
            .pem())
    }
}

fn is_host_name(name: &str) -> bool {
    !name.is_empty()
        && name.len() <= 253
        && name
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'.')
}
