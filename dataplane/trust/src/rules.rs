//! What OpenSSL, and so libpq, demands of a path beyond its signatures. The sources are
//! `crypto/x509/x509_vfy.c` and `v3_purp.c` of OpenSSL 3.0. Pure functions.

use x509_parser::certificate::X509Certificate;
use x509_parser::error::X509Error;
use x509_parser::extensions::{GeneralName, GeneralSubtree, ParsedExtension, X509Extension};
use x509_parser::x509::X509Version;

use crate::Purpose;
use crate::refusal::{Fault, Refusal};

/// Checks a path from the leaf to the root, which may be one certificate. `now` is Unix time.
pub(crate) fn check(
    path: &[X509Certificate<'_>],
    purpose: Purpose,
    now: i64,
) -> Result<(), Refusal> {
    for (at, certificate) in path.iter().enumerate() {
        let check_one = || {
            check_dates(certificate, now)?;
            check_extensions(certificate, purpose)?;
            match &path[..at] {
                [] => check_leaf(certificate, purpose)?,
                [leaf, between @ ..] => check_authority(certificate, leaf, between)?,
            }
            match path.get(at + 1) {
                Some(_) if is_self_signed(certificate) => Err(Fault::NamedAsIssuer),
                Some(issuer) if !names_issuer(certificate, issuer) => Err(Fault::OtherIssuer),
                _ => Ok(()),
            }
        };
        check_one().map_err(|fault| Refusal::of(certificate, fault))?;
    }
    Ok(())
}

/// Whether a certificate names itself as its issuer. OpenSSL checks no signature for that.
pub(crate) fn is_self_signed(certificate: &X509Certificate<'_>) -> bool {
    names_issuer(certificate, certificate)
}

/// `X509_check_akid`, and the comparison of the names.
fn names_issuer(certificate: &X509Certificate<'_>, issuer: &X509Certificate<'_>) -> bool {
    let key = extensions(issuer).find_map(|extension| match extension {
        ParsedExtension::SubjectKeyIdentifier(key) => Some(key.0),
        _ => None,
    });
    let names_other = extensions(certificate).any(|extension| match extension {
        ParsedExtension::AuthorityKeyIdentifier(named) => {
            let keys = named.key_identifier.as_ref().zip(key);
            keys.is_some_and(|(named, key)| named.0 != key)
                || (named.authority_cert_serial).is_some_and(|serial| serial != issuer.raw_serial())
        }
        _ => false,
    });
    certificate.issuer().as_raw() == issuer.subject().as_raw() && !names_other
}

pub(crate) fn check_dates(certificate: &X509Certificate<'_>, now: i64) -> Result<(), Fault> {
    let validity = certificate.validity();
    if now < validity.not_before.timestamp() {
        Err(Fault::NotValidYet(validity.not_before))
    } else if now > validity.not_after.timestamp() {
        Err(Fault::Expired(validity.not_after))
    } else {
        Ok(())
    }
}

pub(crate) fn check_critical(certificate: &X509Certificate<'_>) -> Result<(), Fault> {
    let is_unknown = |extension: &&X509Extension<'_>| {
        extension.critical && !may_be_critical(extension.parsed_extension())
    };
    match certificate.extensions().iter().find(is_unknown) {
        Some(unknown) => Err(Fault::CriticalExtension(unknown.oid.to_id_string())),
        None => Ok(()),
    }
}

fn check_extensions(certificate: &X509Certificate<'_>, purpose: Purpose) -> Result<(), Fault> {
    check_critical(certificate)?;
    let is_allowed = (certificate.extended_key_usage()?).is_none_or(|usage| match purpose {
        Purpose::Server => usage.value.server_auth,
        Purpose::Client => usage.value.client_auth,
    });
    is_allowed.then_some(()).ok_or(Fault::Purpose(purpose))
}

/// `X509_supported_extension`.
fn may_be_critical(extension: &ParsedExtension<'_>) -> bool {
    matches!(
        extension,
        ParsedExtension::BasicConstraints(_)
            | ParsedExtension::CRLDistributionPoints(_)
            | ParsedExtension::CertificatePolicies(_)
            | ParsedExtension::ExtendedKeyUsage(_)
            | ParsedExtension::InhibitAnyPolicy(_)
            | ParsedExtension::KeyUsage(_)
            | ParsedExtension::NSCertType(_)
            | ParsedExtension::NameConstraints(_)
            | ParsedExtension::PolicyConstraints(_)
            | ParsedExtension::PolicyMappings(_)
            | ParsedExtension::SubjectAlternativeName(_)
    )
}

/// `check_purpose_ssl_server` and `check_purpose_ssl_client`.
fn check_leaf(leaf: &X509Certificate<'_>, purpose: Purpose) -> Result<(), Fault> {
    let has_usage = leaf.key_usage()?.is_none_or(|usage| {
        let usage = usage.value;
        let may_decrypt = purpose == Purpose::Server && usage.key_encipherment();
        usage.digital_signature() || usage.key_agreement() || may_decrypt
    });
    let has_type = extensions(leaf).all(|extension| match (extension, purpose) {
        (ParsedExtension::NSCertType(kind), Purpose::Server) => kind.ssl_server(),
        (ParsedExtension::NSCertType(kind), Purpose::Client) => kind.ssl_client(),
        _ => true,
    });
    let is_allowed = has_usage && has_type;
    is_allowed.then_some(()).ok_or(Fault::Purpose(purpose))
}

/// `check_ca`, and the limits that a CA puts on the `leaf` and on the CAs `between` the two.
fn check_authority(
    ca: &X509Certificate<'_>,
    leaf: &X509Certificate<'_>,
    between: &[X509Certificate<'_>],
) -> Result<(), Fault> {
    let usage = ca.key_usage()?;
    let constraints = ca.basic_constraints()?.map(|found| found.value);
    let is_marked = match constraints {
        Some(constraints) => constraints.ca,
        // webpki allows these two forms only in a root.
        None => ca.version() == X509Version::V1 || usage.is_some(),
    };
    if !is_marked || usage.is_some_and(|usage| !usage.value.key_cert_sign()) {
        return Err(Fault::NoAuthority);
    }
    let counted = between.iter().filter(|ca| ca.subject() != ca.issuer());
    let limit = constraints.and_then(|constraints| constraints.path_len_constraint);
    if limit.is_some_and(|limit| counted.count() > limit as usize) {
        return Err(Fault::PathLength);
    }
    check_common_names(ca, leaf)
}

/// `NAME_CONSTRAINTS_check_CN`. webpki applies a CA's constraints only to alternative names.
fn check_common_names(ca: &X509Certificate<'_>, leaf: &X509Certificate<'_>) -> Result<(), Fault> {
    let Some(constraints) = ca.name_constraints()? else {
        return Ok(());
    };
    let names = leaf.subject_alternative_name()?;
    let mut names = names.iter().flat_map(|all| &all.value.general_names);
    if names.any(|name| matches!(name, GeneralName::DNSName(_))) {
        return Ok(());
    }
    let permitted = domains(constraints.value.permitted_subtrees.as_deref());
    let excluded = domains(constraints.value.excluded_subtrees.as_deref());
    let is_host = |name: &&str| {
        name.contains('.') && (name.chars()).all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
    };
    let common_names = leaf.subject().iter_common_name();
    let hosts = common_names.filter_map(|name| name.as_str().ok());
    for host in hosts.filter(is_host) {
        let host = format!(".{}", host.to_ascii_lowercase());
        let covers = |domain: &String| host.ends_with(domain);
        let is_permitted = permitted.is_empty() || permitted.iter().any(covers);
        if !is_permitted || excluded.iter().any(covers) {
            return Err(Fault::ForeignName);
        }
    }
    Ok(())
}

/// The DNS names of `subtrees`, in lower case and with a leading dot.
fn domains(subtrees: Option<&[GeneralSubtree<'_>]>) -> Vec<String> {
    let domain = |subtree: &GeneralSubtree<'_>| match subtree.base {
        GeneralName::DNSName(name) => Some(format!(".{}", name.trim_start_matches('.'))),
        _ => None,
    };
    let domains = subtrees.into_iter().flatten().filter_map(domain);
    domains.map(|name| name.to_ascii_lowercase()).collect()
}

fn extensions<'c, 'der>(
    certificate: &'c X509Certificate<'der>,
) -> impl Iterator<Item = &'c ParsedExtension<'der>> {
    (certificate.extensions().iter()).map(X509Extension::parsed_extension)
}

impl From<X509Error> for Fault {
    fn from(_: X509Error) -> Self {
        Self::MalformedExtension
    }
}
