//! Matches a host against a certificate by libpq's rules (PostgreSQL manual, "Client Verification
//! of Server Certificates"). Beyond rustls, these allow the host in the Common Name, and an IP
//! address that is written as a DNS name.

use rustls::pki_types::{CertificateDer, ServerName};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

use crate::chain::parse;

/// Whether libpq finds `host` in a certificate in which rustls may not.
pub(crate) fn libpq_accepts(leaf: &CertificateDer<'_>, host: &ServerName<'_>) -> bool {
    parse(leaf).is_ok_and(|leaf| has_name(&leaf, host))
}

fn has_name(leaf: &X509Certificate<'_>, host: &ServerName<'_>) -> bool {
    let Ok(extension) = leaf.subject_alternative_name() else {
        return false;
    };
    let is_address = matches!(host, ServerName::IpAddress(_));
    let host = host.to_str();
    // An alternative name of the host's own kind overrules the Common Name.
    let mut has_own_kind = false;
    for name in extension.iter().flat_map(|all| &all.value.general_names) {
        match name {
            GeneralName::DNSName(name) if name.eq_ignore_ascii_case(&host) => return true,
            GeneralName::DNSName(_) => has_own_kind |= !is_address,
            GeneralName::IPAddress(_) => has_own_kind |= is_address,
            _ => {}
        }
    }
    let common_name = leaf.subject().iter_common_name().next();
    match common_name.and_then(|name| name.as_str().ok()) {
        Some(name) if !has_own_kind => {
            name.eq_ignore_ascii_case(&host) || (!is_address && wildcard_covers(name, &host))
        }
        _ => false,
    }
}

/// Whether `pattern` is `*.` and all of `host` but its first label.
fn wildcard_covers(pattern: &str, host: &str) -> bool {
    match (pattern.strip_prefix("*."), host.split_once('.')) {
        (Some(domain), Some((_, parent))) => domain.eq_ignore_ascii_case(parent),
        _ => false,
    }
}
