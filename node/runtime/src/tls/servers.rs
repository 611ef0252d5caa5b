//! Builds TLS connectors for servers from the files that `*-ssl_p2s_*` or a row of
//! `*_servers_ssl_params` names.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context as _;
use quorumsql_config::TlsMode;
use quorumsql_config::tls::{Connector, TlsError, TlsIdentity, TlsVersions, Trust};
use quorumsql_host::renewal::{DIRECTORY_LIMIT, Renewable, system_authorities};
use quorumsql_host::user_file;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use rustls::{KeyLog, NoKeyLog};

use super::clients::read_all;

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

/// The contents of the files.
#[derive(Debug)]
pub(super) struct Material {
    trust: Trust,
    identity: Option<TlsIdentity>,
}

/// The contents of the files, or why the files have never been usable.
pub(super) type Loaded = Arc<Result<Material, String>>;

/// One set of settings, with the last usable contents of its files.
#[derive(Debug)]
pub(super) struct Source {
    pub(super) files: ServerFiles,
    pub(super) loaded: Renewable<Loaded>,
}

impl Source {
    /// Reads the files. If a file cannot be used, every connection fails with the reason.
    pub(super) fn open(files: ServerFiles) -> Self {
        let first = || {
            Arc::new(files.read().map_err(|error| {
                tracing::error!("TLS towards servers fails until this is put right: {error:#}");
                format!("{error:#}")
            }))
        };
        let loaded = Renewable::new(files.paths(), first);
        Self { files, loaded }
    }

    pub(super) fn reload(&self) {
        let read = || self.files.read().map(|material| Arc::new(Ok(material)));
        if let Err(error) = self.loaded.reload(read) {
            tracing::error!(
                "TLS files for servers are not reloaded, the former ones stay in use: {error:#}"
            );
        }
    }

    /// Reads the files if they have changed, and returns whether their contents are new.
    pub(super) fn renew(&self) -> bool {
        let files = &self.files;
        let former_lists = match &*self.loaded.get() {
            Ok(former) => former.trust.revoked.len(),
            Err(_) => 0,
        };
        self.loaded.renew(|| {
            let material = files.read()?;
            if material.identity.is_some() {
                super::check_expiry(&files.cert)?;
            }
            // A list that is empty because its writer has failed must not lift the revocations.
            if files.verifies() && !files.crl.as_os_str().is_empty() {
                read_all::<CertificateRevocationListDer<'_>>(&files.crl)?;
            }
            anyhow::ensure!(
                material.trust.revoked.len() >= former_lists,
                "{0}_crl and {0}_crlpath have lost a revocation list; if that is meant, run PROXYSQL RELOAD TLS",
                files.prefix
            );
            anyhow::Ok(Arc::new(Ok(material)))
        })
    }
}

impl ServerFiles {
    pub(super) fn connector(&self, loaded: &Loaded, key_log: Arc<dyn KeyLog>) -> Connector {
        let built = match &**loaded {
            Ok(material) => self
                .build(material, key_log)
                .map_err(|error| error.to_string()),
            Err(reason) => Err(reason.clone()),
        };
        built.unwrap_or_else(|reason| Connector::broken(self.mode, reason))
    }

    fn build(&self, material: &Material, key_log: Arc<dyn KeyLog>) -> Result<Connector, TlsError> {
        let Material { trust, identity } = material;
        Connector::with_versions(self.mode, self.versions, trust, identity.clone(), key_log)
    }

    pub(crate) fn names_authority(&self) -> bool {
        !self.ca.as_os_str().is_empty() || !self.capath.as_os_str().is_empty()
    }

    fn verifies(&self) -> bool {
        matches!(self.mode, TlsMode::VerifyCa | TlsMode::VerifyFull)
    }

    /// The files and directories that [`Self::read`] reads.
    fn paths(&self) -> Vec<PathBuf> {
        let mut paths = vec![self.cert.clone(), self.key.clone()];
        if self.verifies() {
            paths.extend([&self.ca, &self.capath, &self.crl, &self.crlpath].map(PathBuf::clone));
            if !self.names_authority() {
                paths.extend(system_authorities());
            }
        }
        paths.retain(|path| !path.as_os_str().is_empty());
        paths
    }

    /// Reads the files, and checks that a connector can be built from them.
    fn read(&self) -> anyhow::Result<Material> {
        let mut trust = Trust::default();
        let prefix = self.prefix;
        if self.verifies() {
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
        let material = Material { trust, identity };
        self.build(&material, Arc::new(NoKeyLog)).map_err(|error| {
            let paths = Vec::from_iter(self.paths().iter().map(|path| path.display().to_string()));
            anyhow::anyhow!("{}: {error}", paths.join(", "))
        })?;
        Ok(material)
    }

    /// The configured certificate authorities, or else the system's authorities.
    fn roots(&self) -> anyhow::Result<Vec<u8>> {
        let prefix = self.prefix;
        if self.names_authority() {
            return pem_of(&self.ca, &self.capath).with_context(|| format!("{prefix}_ca"));
        }
        read(&system_authorities().with_context(|| {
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
        let dir = Files::default();
        let authority = Authority::new("ca");
        let client = authority.issue(&["client"], Validity::Long);
        let other = authority.issue(&["other"], Validity::Long);
        let ca = dir.write("ca.pem", &authority.pem);
        let empty = dir.write("empty.pem", "");
        let cert = dir.write("cert.pem", &client.certificate);
        let key = dir.write("key.pem", &client.key);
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
                Some("add the root ca to it"),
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
            let loaded = Source::open(files.clone()).loaded.get();
            let error = files
                .connector(&loaded, Arc::new(NoKeyLog))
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
