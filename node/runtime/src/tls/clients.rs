//! `*-ssl_c2p_ca` and `*-ssl_c2p_crl`: the certificate authorities for clients of the traffic
//! ports.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context as _;
use quorumsql_config::Protocol;
use quorumsql_config::tls::{ClientAuthorities, ClientTls, TlsIdentity, Trust};
use quorumsql_host::renewal::Renewable;
use rustls::pki_types::pem::PemObject;

use super::Shown;
use super::servers::read;
use crate::variable_map::{Prefixed, prefix};

/// The paths of the CA file and of the revocation lists.
type Files = (PathBuf, Option<PathBuf>);

/// The contents of the files; `None` if they cannot be used.
type Loaded = Option<Arc<Trust>>;

/// One protocol's TLS settings for clients, cached until the paths or the files change, or TLS is
/// reloaded.
#[derive(Clone, Default)]
pub(crate) struct TlsForClients(Option<Cached>);

#[derive(Clone)]
struct Cached {
    files: Files,
    generation: u64,
    source: Arc<Renewable<Loaded>>,
    /// The authorities and the certificate that `tls` was built from.
    trust: Loaded,
    identity: Arc<TlsIdentity>,
    tls: Arc<ClientTls>,
}

impl TlsForClients {
    /// Returns the current settings. If a LOAD or a reload finds unusable files, no client
    /// certificate is accepted, but users that need no certificate are unaffected.
    pub(crate) fn refresh(
        &mut self,
        from: &Prefixed<'_>,
        protocol: Protocol,
        shown: &Shown,
    ) -> Arc<ClientTls> {
        let old = self.0.take();
        let Some(files) = files(from) else {
            return Arc::clone(shown.of(protocol));
        };
        let report = |error: &anyhow::Error| {
            let name = prefix(protocol);
            tracing::error!(
                "users with require_x509 or a spiffe_id cannot log in until the files of \
                 {name}-ssl_c2p_ca and {name}-ssl_c2p_crl are put right: {error:#}"
            );
        };
        let old = old.filter(|old| old.files == files && old.generation == shown.generation);
        let source = match &old {
            Some(old) => Arc::clone(&old.source),
            None => {
                let paths = [files.0.clone()].into_iter().chain(files.1.clone());
                let first = || load(&files).inspect_err(report).ok();
                Arc::new(Renewable::new(paths.collect(), first))
            }
        };
        let trust = source.get();
        let is_current = |old: &Cached| {
            old.trust.as_ref().map(Arc::as_ptr) == trust.as_ref().map(Arc::as_ptr)
                && Arc::ptr_eq(&old.identity, &shown.identity)
        };
        let tls = old.filter(is_current).map(|old| old.tls);
        let tls = tls.or_else(|| {
            build(trust.as_deref()?, protocol, shown)
                .inspect_err(report)
                .ok()
        });
        let tls = tls.unwrap_or_else(|| Arc::clone(shown.of(protocol)));
        self.0 = Some(Cached {
            files,
            generation: shown.generation,
            source,
            trust,
            identity: Arc::clone(&shown.identity),
            tls: Arc::clone(&tls),
        });
        tls
    }

    /// Reads renewed files for the next [`Self::refresh`], and returns whether there were any.
    pub(super) fn renew(&self, faults: &mut Vec<String>) -> bool {
        let Some(Cached { files, source, .. }) = &self.0 else {
            return false;
        };
        let is_renewed = source.renew(|| load(files).map(Some));
        faults.extend(source.fault());
        is_renewed
    }
}

/// The configured files; `None` if clients are not asked for certificates.
pub(crate) fn files(from: &Prefixed<'_>) -> Option<Files> {
    let path = |name| from.text(name).filter(|path| !path.is_empty());
    let lists = path("ssl_c2p_crl").map(PathBuf::from);
    Some((path("ssl_c2p_ca")?.into(), lists))
}

fn load((ca, crl): &Files) -> anyhow::Result<Arc<Trust>> {
    let trust = Trust {
        roots: read_all(ca)?,
        revoked: crl
            .as_deref()
            .map(read_all)
            .transpose()?
            .unwrap_or_default(),
    };
    ClientAuthorities::new(&trust).context("ssl_c2p_ca, ssl_c2p_crl")?;
    Ok(Arc::new(trust))
}

fn build(trust: &Trust, protocol: Protocol, shown: &Shown) -> anyhow::Result<Arc<ClientTls>> {
    let authorities = Some(ClientAuthorities::new(trust)?);
    let key_log = shown.key_log.clone();
    let tls = ClientTls::with_authorities(protocol, &shown.identity, authorities, key_log)?;
    Ok(Arc::new(tls))
}

/// Reads all PEM sections of type `T`. A file without such a section is an error, so that a
/// revocation list in the wrong format does not pass for an empty list.
pub(super) fn read_all<T: PemObject>(path: &std::path::Path) -> anyhow::Result<Vec<T>> {
    let all: Result<Vec<T>, _> = T::pem_slice_iter(&read(path)?).collect();
    let all = all.with_context(|| path.display().to_string())?;
    anyhow::ensure!(
        !all.is_empty(),
        "{} has no PEM section of the expected kind",
        path.display()
    );
    Ok(all)
}
