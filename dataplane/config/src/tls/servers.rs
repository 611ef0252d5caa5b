//! TLS settings for connections to database servers.

use std::collections::HashMap;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use quorumsql_trust::{HostName, Trust, Verifier};
use quorumsql_types::TlsMode;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, KeyLog, SupportedProtocolVersion};

use super::{TlsError, TlsIdentity};

/// The TLS settings for a server: plain text, or a [`Connector`]. Cheap to clone.
///
/// Values are compared by the connector's address, so a connection is never mistaken for one that
/// was opened with other settings.
#[derive(Clone, Debug, Default)]
pub struct ServerTls(Option<Arc<Connector>>);

/// The versions of TLS that are offered to a server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TlsVersions {
    /// 1.2 and 1.3.
    Both,
    /// 1.2.
    Only12,
    /// 1.3.
    Only13,
}

/// The rustls configuration for one set of TLS settings, with its cache of sessions for resumption.
pub struct Connector {
    mode: TlsMode,
    /// For unusable settings, the error message with which every connection fails.
    config: Result<Arc<ClientConfig>, String>,
    /// The users that have settings of their own.
    users: HashMap<String, ServerTls>,
}

impl ServerTls {
    /// Plain text.
    pub const DISABLE: Self = Self(None);

    /// Wraps `connector`. The result is plain text if the connector's mode is `Disable`.
    #[must_use]
    pub fn new(connector: Connector) -> Self {
        Self((connector.mode != TlsMode::Disable).then(|| Arc::new(connector)))
    }

    /// The connector; `None` for plain text.
    #[must_use]
    pub fn connector(&self) -> Option<&Arc<Connector>> {
        self.0.as_ref()
    }

    /// The settings for connections that log in as `user`.
    #[must_use]
    pub fn of_user(&self, user: &str) -> &Self {
        let own = self.0.as_ref().and_then(|common| common.users.get(user));
        own.unwrap_or(self)
    }

    /// The TLS mode; `Disable` for plain text.
    #[must_use]
    pub fn mode(&self) -> TlsMode {
        self.0
            .as_ref()
            .map_or(TlsMode::Disable, |connector| connector.mode)
    }

    /// Whether the server's certificate is verified against a CA.
    pub fn verifies(&self) -> bool {
        matches!(self.mode(), TlsMode::VerifyCa | TlsMode::VerifyFull)
    }

    /// Decides about a server that does not offer TLS: `Ok` allows plain text.
    pub fn not_offered(&self) -> Result<(), TlsError> {
        if matches!(self.mode(), TlsMode::Disable | TlsMode::Prefer) {
            Ok(())
        } else {
            Err(TlsError::NotOffered)
        }
    }

    /// A number that identifies these settings for as long as they are in use; 0 for plain text.
    #[inline]
    pub fn tag(&self) -> u64 {
        self.0
            .as_ref()
            .map_or(0, |connector| Arc::as_ptr(connector) as usize as u64)
    }
}

impl PartialEq for ServerTls {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        self.tag() == other.tag()
    }
}

impl Eq for ServerTls {}

impl Hash for ServerTls {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.tag().hash(state);
    }
}

impl Connector {
    /// Creates a connector. Only `verify_ca` and `verify_full` use `trust`. `identity` is the
    /// client certificate for servers that request one.
    ///
    /// # Errors
    /// A verifying mode has no CA, or a certificate, revocation list or key is unusable.
    pub fn new(
        mode: TlsMode,
        trust: &Trust,
        identity: Option<TlsIdentity>,
        key_log: Arc<dyn KeyLog>,
    ) -> Result<Self, TlsError> {
        Self::with_versions(mode, TlsVersions::Both, trust, identity, key_log)
    }

    /// Like [`Self::new`], but offers only `versions`.
    ///
    /// # Errors
    /// The same as for [`Self::new`].
    pub fn with_versions(
        mode: TlsMode,
        versions: TlsVersions,
        trust: &Trust,
        identity: Option<TlsIdentity>,
        key_log: Arc<dyn KeyLog>,
    ) -> Result<Self, TlsError> {
        let versions: &[&SupportedProtocolVersion] = match versions {
            TlsVersions::Both => &[&TLS13, &TLS12],
            TlsVersions::Only12 => &[&TLS12],
            TlsVersions::Only13 => &[&TLS13],
        };
        let builder = verifier(mode, trust)?.into_client(versions)?;
        let mut config = match identity {
            None => builder.with_no_client_auth(),
            Some(TlsIdentity { chain, key }) => {
                builder.with_client_cert_resolver(quorumsql_trust::identity(chain, &key)?)
            }
        };
        config.key_log = key_log;
        Ok(Self {
            mode,
            config: Ok(Arc::new(config)),
            users: HashMap::new(),
        })
    }

    /// Overrides the settings for these users.
    #[must_use]
    pub fn with_users(self, users: HashMap<String, ServerTls>) -> Self {
        Self { users, ..self }
    }

    /// Creates a connector for unusable settings. Every connection fails with `reason` instead of
    /// falling back to plain text.
    #[must_use]
    pub fn broken(mode: TlsMode, reason: String) -> Self {
        Self {
            mode,
            config: Err(reason),
            users: HashMap::new(),
        }
    }

    /// The rustls configuration.
    ///
    /// # Errors
    /// The settings cannot be used.
    pub fn config(&self) -> Result<&Arc<ClientConfig>, TlsError> {
        self.config
            .as_ref()
            .map_err(|reason| TlsError::Setup(reason.clone()))
    }
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connector")
            .field("broken", &self.config.as_ref().err())
            .finish_non_exhaustive()
    }
}

fn verifier(mode: TlsMode, trust: &Trust) -> Result<Verifier, TlsError> {
    let host_name = match mode {
        TlsMode::Disable | TlsMode::Prefer | TlsMode::Require => {
            return Ok(Verifier::accepting_any());
        }
        TlsMode::VerifyCa => HostName::Ignored,
        TlsMode::VerifyFull => HostName::Checked,
    };
    Verifier::new(trust, host_name).map_err(|error| TlsError::Setup(error.to_string()))
}
