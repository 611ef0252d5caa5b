//! `*-ssl_c2p_ca` and `*-ssl_c2p_crl`: the certificate authorities for clients of the traffic
//! ports.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context as _;
use quorumsql_config::Protocol;
use quorumsql_config::tls::{ClientAuthorities, ClientTls, Trust};
use rustls::pki_types::pem::PemObject;

use super::Shown;
use super::servers::read;
use crate::variable_map::{Prefixed, prefix};

/// The paths of the CA file and of the revocation lists.
type Files = (PathBuf, Option<PathBuf>);

/// One protocol's TLS settings for clients, cached until the paths change or TLS is reloaded.
#[derive(Clone, Default)]
pub(crate) struct TlsForClients(Option<(Files, u64, Arc<ClientTls>)>);

impl TlsForClients {
    /// Returns the current settings. If the files cannot be used, no client certificate is
    /// accepted, but users that need no certificate are unaffected.
    pub(crate) fn refresh(
        &mut self,
        from: &Prefixed<'_>,
        protocol: Protocol,
        shown: &Shown,
    ) -> Arc<ClientTls> {
        let Some(files) = files(from) else {
            self.0 = None;
            return Arc::clone(shown.of(protocol));
        };
        if let Some((known, generation, tls)) = &self.0
            && (known, *generation) == (&files, shown.generation)
        {
            return Arc::clone(tls);
        }
        let tls = load(&files, protocol, shown).unwrap_or_else(|error| {
            let name = prefix(protocol);
            tracing::error!(
                "users with a spiffe_id cannot log in until the files of {name}-ssl_c2p_ca and \
                 {name}-ssl_c2p_crl are put right and PROXYSQL RELOAD TLS is run: {error:#}"
            );
            Arc::clone(shown.of(protocol))
        });
        self.0 = Some((files, shown.generation, Arc::clone(&tls)));
        tls
    }
}

/// The configured files; `None` if clients are not asked for certificates.
pub(crate) fn files(from: &Prefixed<'_>) -> Option<Files> {
    let path = |name| from.text(name).filter(|path| !path.is_empty());
    let lists = path("ssl_c2p_crl").map(PathBuf::from);
    Some((path("ssl_c2p_ca")?.into(), lists))
}

fn load((ca, crl): &Files, protocol: Protocol, shown: &Shown) -> anyhow::Result<Arc<ClientTls>> {
    let trust = Trust {
        roots: read_all(ca)?,
        revoked: crl
            .as_deref()
            .map(read_all)
            .transpose()?
            .unwrap_or_default(),
    };
    let authorities = Some(ClientAuthorities::new(&trust)?);
    let key_log = shown.key_log.clone();
    let tls = ClientTls::with_authorities(protocol, &shown.identity, authorities, key_log)?;
    Ok(Arc::new(tls))
}

/// Reads all PEM sections of type `T`. A file without such a section is an error, so that a
/// revocation list in the wrong format does not pass for an empty list.
fn read_all<T: PemObject>(path: &std::path::Path) -> anyhow::Result<Vec<T>> {
    let all: Result<Vec<T>, _> = T::pem_slice_iter(&read(path)?).collect();
    let all = all.with_context(|| path.display().to_string())?;
    anyhow::ensure!(
        !all.is_empty(),
        "{} has no PEM section of the expected kind",
        path.display()
    );
    Ok(all)
}
