//! Builds TLS connectors for servers from the files that `*-ssl_p2s_*` or a row of
//! `*_servers_ssl_params` names.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context as _;
use quorumsql_config::TlsMode;
use quorumsql_config::tls::{Connector, ServerTls, TlsIdentity, TlsVersions, Trust};
use quorumsql_host::user_file;
use rustls::KeyLog;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};

/// The paths of the system's CA bundle on Debian, Red Hat, SUSE and Alpine.
const SYSTEM_ROOTS: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/var/lib/ca-certificates/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
/// The most files that are read from one directory.
const DIRECTORY_LIMIT: usize = 4096;

/// The TLS settings from the variables or from a row. An empty path is not set.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ServerFiles {
    pub(crate) mode: TlsMode,
    /// The prefix of the settings' names, for error messages.
    pub(crate) prefix: &'static str,
    pub(crate) versions: TlsVersions,
    pub(crate) ca: PathBuf,
    pub(crate) capath: PathBuf,
    pub(crate) cert: PathBuf,
    pub(crate) key: PathBuf,
    pub(crate) crl: PathBuf,
    pub(crate) crlpath: PathBuf,
}

impl ServerFiles {
    /// Reads the files. If a file cannot be used, every connection fails with the reason.
    pub(crate) fn load(&self, key_log: Arc<dyn KeyLog>) -> ServerTls {
        ServerTls::new(self.connector_or_broken(key_log))
    }

    pub(super) fn connector_or_broken(&self, key_log: Arc<dyn KeyLog>) -> Connector {
        self.connector(key_log).unwrap_or_else(|error| {
            tracing::error!("TLS towards servers fails until this is put right: {error:#}");
            Connector::broken(self.mode, format!("{error:#}"))
        })
    }

    pub(crate) fn names_authority(&self) -> bool {
        !self.ca.as_os_str().is_empty() || !self.capath.as_os_str().is_empty()
    }

    fn connector(&self, key_log: Arc<dyn KeyLog>) -> anyhow::Result<Connector> {
        let (mut trust, prefix) = (Trust::default(), self.prefix);
        if matches!(self.mode, TlsMode::VerifyCa | TlsMode::VerifyFull) {
            trust.roots = CertificateDer::pem_slice_iter(&self.roots()?)
                .collect::<Result<_, _>>()
                .with_context(|| format!("{prefix}_ca"))?;
            let lists =
                pem_of(&self.crl, &self.crlpath).with_context(|| format!("{prefix}_crl"))?;
            trust.revoked = CertificateRevocationListDer::pem_slice_iter(&lists)
                .collect::<Result<_, _>>()
                .with_context(|| format!("{prefix}_crl"))?;
        }
        let identity = match (
            self.cert.as_os_str().is_empty(),
            self.key.as_os_str().is_empty(),
        ) {
            (true, true) => None,
            (false, false) => Some(
                TlsIdentity::from_pem(&read(&self.cert)?, &read(&self.key)?)
                    .with_context(|| format!("{prefix}_cert, {prefix}_key"))?,
            ),
            _ => anyhow::bail!("{prefix}_cert and {prefix}_key need each other"),
        };
        Ok(Connector::with_versions(
            self.mode,
            self.versions,
            &trust,
            identity,
            key_log,
        )?)
    }

    /// The configured certificate authorities, or else the system's authorities.
    fn roots(&self) -> anyhow::Result<Vec<u8>> {
        let prefix = self.prefix;
        if self.names_authority() {
            return pem_of(&self.ca, &self.capath).with_context(|| format!("{prefix}_ca"));
        }
        let named = std::env::var_os("SSL_CERT_FILE").map(PathBuf::from);
        let known = named
            .into_iter()
            .chain(SYSTEM_ROOTS.map(PathBuf::from))
            .find(|path| path.is_file());
        read(&known.with_context(|| {
            format!("{prefix}_ca is empty and the system has no authorities either")
        })?)
    }
}

/// Concatenates `file` and the PEM files in `directory`.
fn pem_of(file: &Path, directory: &Path) -> anyhow::Result<Vec<u8>> {
    let mut all = if file.as_os_str().is_empty() {
        Vec::new()
    } else {
        read(file)?
    };
    if !directory.as_os_str().is_empty() {
        let entries = fs::read_dir(directory)
            .with_context(|| format!("cannot read {}", directory.display()))?;
        for entry in entries.take(DIRECTORY_LIMIT) {
            let path = entry?.path();
            let text = if path.is_file() {
                read(&path)?
            } else {
                Vec::new()
            };
            if text.windows(10).any(|part| part == b"-----BEGIN") {
                all.push(b'\n');
                all.extend(text);
            }
        }
    }
    Ok(all)
}

pub(super) fn read(path: &Path) -> anyhow::Result<Vec<u8>> {
    user_file::read_pem(path)
        .map(String::into_bytes)
        .with_context(|| format!("cannot read {}", path.display()))
}

#[cfg(test)]
mod tests {
    use quorumsql_harness::certificates::{Authority, Files, Validity};

    use super::*;

    fn files(mode: TlsMode) -> ServerFiles {
        let none = PathBuf::new();
        let [ca, capath, cert, key, crl, crlpath] = [(); 6].map(|()| none.clone());
        ServerFiles {
            mode,
            prefix: "ssl_p2s",
            versions: TlsVersions::Both,
            ca,
            capath,
            cert,
            key,
            crl,
            crlpath,
        }
    }

    #[test]
    fn what_can_be_used_and_what_fails_with_its_reason() {
        let (dir, authority) = (Files::default(), Authority::new("ca"));
        let client = authority.issue(&["client"], Validity::Long);
        let other = authority.issue(&["other"], Validity::Long);
        let ca = dir.write("ca.pem", &authority.pem);
        let empty = dir.write("empty.pem", "");
        let (cert, key) = (
            dir.write("cert.pem", &client.certificate),
            dir.write("key.pem", &client.key),
        );
        let other_key = dir.write("other.pem", &other.key);
        let crl = dir.write("crl.pem", &authority.revoke(&other));
        let mut authorities = dir.path().to_owned();
        authorities.push("authorities");
        fs::create_dir(&authorities).unwrap();
        fs::write(authorities.join("README"), "no PEM").unwrap();
        fs::write(authorities.join("one"), &authority.pem).unwrap();
        let verify = files(TlsMode::VerifyFull);
        let missing = PathBuf::from("/nonexistent/ca.pem");
        for (files, expected) in [
            (files(TlsMode::Require), None),
            (
                ServerFiles {
                    ca: ca.clone(),
                    ..verify.clone()
                },
                None,
            ),
            (
                ServerFiles {
                    capath: authorities,
                    ..verify.clone()
                },
                None,
            ),
            (
                ServerFiles {
                    ca: ca.clone(),
                    crl,
                    ..verify.clone()
                },
                None,
            ),
            (
                ServerFiles {
                    cert: cert.clone(),
                    key,
                    ..files(TlsMode::Require)
                },
                None,
            ),
            (
                ServerFiles {
                    ca: missing.clone(),
                    ..verify.clone()
                },
                Some("ssl_p2s_ca: cannot read /nonexistent/ca.pem"),
            ),
            (
                ServerFiles {
                    ca: empty,
                    ..verify.clone()
                },
                Some("no root trust anchors"),
            ),
            (
                ServerFiles {
                    ca,
                    crl: missing,
                    ..verify
                },
                Some("ssl_p2s_crl: cannot read"),
            ),
            (
                ServerFiles {
                    cert: cert.clone(),
                    ..files(TlsMode::Prefer)
                },
                Some("need each other"),
            ),
            (
                ServerFiles {
                    cert,
                    key: other_key,
                    ..files(TlsMode::Require)
                },
                Some("keys may not be consistent"),
            ),
        ] {
            let tls = files.load(Arc::new(rustls::NoKeyLog));
            let error = tls
                .connector()
                .unwrap()
                .config()
                .err()
                .map(|error| error.to_string().to_lowercase());
            match (error, expected) {
                (None, None) => {}
                (Some(error), Some(expected)) if error.contains(&expected.to_lowercase()) => {}
                (error, expected) => panic!("{files:?}: {error:?} instead of {expected:?}"),
            }
        }
    }
}
