//! The names in the certificates that clients are shown.
//!
//! A node's name and address are its own. All other names, such as a load balancer's, belong to the cluster:
//!
//! - every member tells the leader its `[tls] extra_names`, and adds those of the others to its certificate;
//! - a joining node gets the names of the leader's certificate;
//! - a backup has the certificate of the node that made it.
//!
//! So the certificates store the names, and a name outlives the bootstrap file that listed it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use parking_lot::Mutex;
use quorumsql_proto::peer as pb;
use rcgen::SanType;
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use x509_parser::extensions::GeneralName;

use crate::{
    core::Core,
    identity::Layout,
    network::{authority::server_name, certificates::ServerFiles},
};

/// The most names that the members pass on to each other.
const MAX_SHARED_NAMES: usize = 100;
/// The time that the leader has to answer.
const PATIENCE: Duration = Duration::from_secs(2);

/// The `extra_names` that the members have told this node while it led.
#[derive(Default)]
pub(crate) struct ListedNames(Mutex<BTreeMap<u64, Vec<String>>>);

/// Records the names that node `id` lists, and returns the names of all members.
pub(crate) fn share(core: &Core, id: u64, names: &[String]) -> Vec<String> {
    let rows = core.roster.rows();
    let mut listed = core.listed_names.0.lock();
    let names = &names[..names.len().min(MAX_SHARED_NAMES)];
    listed.insert(id, texts(&parse(names)));
    // Satellites come and go with their applications' hosts, whose names would pile up.
    listed.retain(|id, _| {
        rows.get(id)
            .is_some_and(|row| row.is_member() && !row.satellite)
    });
    let all: BTreeSet<_> = listed.values().flatten().cloned().collect();
    all.into_iter().take(MAX_SHARED_NAMES).collect()
}

/// The names that this node and the other members list. Without a leader that answers, only `own`.
pub(crate) async fn of_cluster(core: &Core, own: &[String]) -> Vec<SanType> {
    let shared = ask_leader(core, own).await.unwrap_or_default();
    union(parse(own), parse(&shared))
}

async fn ask_leader(core: &Core, own: &[String]) -> Option<Vec<String>> {
    let metrics = core.metrics();
    let leader = metrics.current_leader?;
    if leader == core.identity.node_id {
        return Some(share(core, leader, own));
    }
    let address = &metrics.membership_config.get_node(&leader)?.raft_addr;
    let mut client = core.peers.internal(leader, address).ok()?;
    let call = client.share_client_names(pb::ClientNames { names: own.into() });
    let answer = tokio::time::timeout(PATIENCE, call).await.ok()?.ok()?;
    Some(answer.into_inner().names)
}

/// The names for a node that joins: its own, and those of this node that belong to the cluster.
pub(super) fn for_newcomer(core: &Core, name: &str, raft_addr: &str) -> Vec<SanType> {
    let not_shared = own_names(&core.identity.name, &core.options.advertise);
    let mut shared = of_node(&core.layout);
    shared.retain(|name| !not_shared.contains(name));
    union(own_names(name, raft_addr), shared)
}

/// The names that lead to a node of this name and address.
pub(crate) fn own_names(name: &str, raft_addr: &str) -> Vec<SanType> {
    let host = raft_addr
        .rsplit_once(':')
        .map_or(raft_addr, |(host, _)| host)
        .trim_matches(['[', ']']);
    parse(&["localhost", "127.0.0.1", "::1", name, host])
}

/// The names in a node's `server-cert.pem`; none if the file is unusable.
pub(super) fn of_node(layout: &Layout) -> Vec<SanType> {
    let files = ServerFiles::read(layout).ok();
    files
        .and_then(|files| CertificateDer::from_pem_slice(files.cert_pem.as_bytes()).ok())
        .map(|certificate| of_certificate(&certificate))
        .unwrap_or_default()
}

/// The host names and IP addresses for which a certificate is valid.
pub(crate) fn of_certificate(certificate: &CertificateDer<'_>) -> Vec<SanType> {
    let Ok((_, parsed)) = x509_parser::parse_x509_certificate(certificate) else {
        return Vec::new();
    };
    let extension = parsed.subject_alternative_name().ok().flatten();
    let names = extension
        .iter()
        .flat_map(|extension| &extension.value.general_names);
    let names = names.filter_map(|name| match name {
        GeneralName::DNSName(name) => server_name(name),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
            let address = v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from));
            address.ok().map(SanType::IpAddress)
        }
        _ => None,
    });
    names.collect()
}

/// Leaves out what is neither a host name nor an IP address.
pub(super) fn parse(names: &[impl AsRef<str>]) -> Vec<SanType> {
    let names = names.iter().map(AsRef::as_ref);
    names.filter_map(server_name).collect()
}

pub(super) fn texts(names: &[SanType]) -> Vec<String> {
    let text = |name: &SanType| match name {
        SanType::DnsName(name) => Some(name.as_str().to_owned()),
        SanType::IpAddress(address) => Some(address.to_string()),
        _ => None,
    };
    names.iter().filter_map(text).collect()
}

pub(super) fn union(mut names: Vec<SanType>, further: Vec<SanType>) -> Vec<SanType> {
    for name in further {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    names
}
