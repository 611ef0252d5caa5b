//! TLS for outgoing connections to anything but databases and members.

use std::path::Path;

use anyhow::{Context as _, ensure};
use quorumsql_trust::{HostName, Trust, Verifier};
use rustls::ClientConfig;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use crate::user_file;

/// A verifier that trusts the CAs in the file `ca`, or else the system's CAs.
///
/// # Errors
/// No usable certificate is found there.
pub fn verifier(ca: Option<&Path>) -> anyhow::Result<Verifier> {
    let roots = match ca {
        Some(file) => roots_in(file)?,
        None => rustls_native_certs::load_native_certs().certs,
    };
    ensure!(
        !roots.is_empty(),
        "this system has no certificate authorities"
    );
    let trust = Trust {
        roots,
        revoked: Vec::new(),
    };
    Ok(Verifier::new(&trust, HostName::Checked)?)
}

/// The settings of an HTTP/1.1 client with the [`verifier`] for `ca`.
///
/// # Errors
/// As for [`verifier`].
pub fn https_client(ca: Option<&Path>) -> anyhow::Result<ClientConfig> {
    let builder = verifier(ca)?.into_client(rustls::DEFAULT_VERSIONS)?;
    let mut config = builder.with_no_client_auth();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

fn roots_in(file: &Path) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let unreadable = || format!("cannot read {}", file.display());
    let pem = user_file::read_pem(file).with_context(unreadable)?;
    let roots: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes())
        .collect::<Result<_, _>>()
        .with_context(unreadable)?;
    ensure!(
        !roots.is_empty(),
        "{} has no CERTIFICATE in PEM format",
        file.display()
    );
    Ok(roots)
}
