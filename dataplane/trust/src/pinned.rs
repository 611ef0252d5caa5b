//! Checks a server's certificate that is itself a configured root.
//!
//! `openssl req -x509`, as in PostgreSQL's manual ("Creating Certificates"), marks a self-signed
//! certificate as a CA, and rustls refuses a CA as a server. The operator has vouched for these very
//! bytes, so no signature needs checking.

use std::time::Duration;

use rustls::CertificateError;
use rustls::pki_types::{CertificateRevocationListDer, UnixTime};
use x509_parser::time::ASN1Time;
use x509_parser::{parse_x509_certificate, parse_x509_crl};

/// Checks the dates, the purpose and revocation.
pub(crate) fn verify(
    certificate: &[u8],
    lists: &[CertificateRevocationListDer<'_>],
    time: UnixTime,
) -> Result<(), CertificateError> {
    let (_, certificate) =
        parse_x509_certificate(certificate).map_err(|_| CertificateError::BadEncoding)?;
    let not_before = unix_time(certificate.validity().not_before);
    if time < not_before {
        return Err(CertificateError::NotValidYetContext { time, not_before });
    }
    let not_after = unix_time(certificate.validity().not_after);
    if time > not_after {
        return Err(CertificateError::ExpiredContext { time, not_after });
    }
    let purposes = certificate
        .extended_key_usage()
        .map_err(|_| CertificateError::BadEncoding)?;
    if purposes.is_some_and(|purposes| !purposes.value.server_auth) {
        return Err(CertificateError::InvalidPurpose);
    }
    for list in lists {
        let (_, list) = parse_x509_crl(list).map_err(|_| CertificateError::BadEncoding)?;
        let has_serial = list
            .iter_revoked_certificates()
            .any(|entry| entry.raw_serial() == certificate.raw_serial());
        if has_serial && list.issuer().as_raw() == certificate.issuer().as_raw() {
            return Err(CertificateError::Revoked);
        }
    }
    Ok(())
}

fn unix_time(time: ASN1Time) -> UnixTime {
    let seconds = u64::try_from(time.timestamp()).unwrap_or(0);
    UnixTime::since_unix_epoch(Duration::from_secs(seconds))
}
