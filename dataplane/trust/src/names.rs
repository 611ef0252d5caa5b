//! Matches a host against a certificate by libpq's rules (PostgreSQL manual, "Client Verification
//! of Server Certificates"). Beyond rustls, these allow the host in the Common Name, and an IP
//! address that is written as a DNS name.

use rustls::pki_types::{CertificateDer, ServerName};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

/// Whether libpq finds `host` in a certificate in which rustls does not.
pub(crate) fn libpq_accepts(
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    roots: &[CertificateDer<'_>],
    host: &ServerName<'_>,
) -> bool {
    let Some(leaf) = parse(leaf) else {
        return false;
    };
    has_name(&leaf, host) && !is_constrained(&leaf, intermediates, roots)
}

fn parse(certificate: &[u8]) -> Option<X509Certificate<'_>> {
    Some(x509_parser::parse_x509_certificate(certificate).ok()?.1)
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

/// Whether a CA above `leaf` may sign only for certain names. rustls has applied such a limit only
/// to the names that rustls reads, so the other names must not count.
fn is_constrained(
    leaf: &X509Certificate<'_>,
    intermediates: &[CertificateDer<'_>],
    roots: &[CertificateDer<'_>],
) -> bool {
    let intermediates: Option<Vec<_>> = intermediates.iter().map(|der| parse(der)).collect();
    let Some(intermediates) = intermediates else {
        return true;
    };
    let has_constraints = |ca: &X509Certificate<'_>| !matches!(ca.name_constraints(), Ok(None));
    let has_signed = |root: &X509Certificate<'_>| {
        let mut chain = intermediates.iter().chain([leaf]);
        chain.any(|signed| signed.issuer().as_raw() == root.subject().as_raw())
    };
    let mut roots = roots.iter().filter_map(|der| parse(der));
    intermediates.iter().any(has_constraints)
        || roots.any(|root| has_signed(&root) && has_constraints(&root))
}
