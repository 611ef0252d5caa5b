//! The pool key: the properties that make two connections to one server interchangeable.

use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use quorumsql_config::intern::Interner;
use quorumsql_config::mapping::Mapping;
use quorumsql_config::{Password, Server};

/// The login properties that a pooled connection must share with the session that uses it.
///
/// A session's variables and its MySQL schema are not part of the key, because they are set on the
/// connection before each statement.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct KeyParts {
    /// The user name on the server.
    pub user: String,
    /// The database on the server (PostgreSQL only; a MySQL connection can change its schema).
    pub database: String,
    /// The start-up parameters of the connection, sorted by name (PostgreSQL).
    pub startup: Vec<(String, String)>,
    /// Capability bits that change results (MySQL).
    pub capabilities: u64,
    /// The collation id of the handshake (MySQL). Only the server knows the resulting settings.
    pub collation: u8,
    /// The target of a private session; empty for others.
    pub target: String,
    /// The user and database as the client names them, if a mapping applies.
    pub client: Option<Box<(String, String)>>,
    /// A hash of the session's password or reference.
    pub credential: u64,
    /// The password that the row of `user` had when the client logged in.
    pub stored: Option<Password>,
    /// The session's `pool_mode`; `None` uses the hostgroup's `multiplex`.
    pub multiplex: Option<bool>,
}

impl KeyParts {
    /// Replaces the client's user and database with the names that `mapping` uses on the servers.
    #[must_use]
    pub fn mapped(mut self, mapping: &Mapping<'_>) -> Self {
        (self.credential, self.multiplex) = (mapping.credential, mapping.multiplex);
        self.stored = mapping.stored.cloned();
        if mapping.backend.is_none() && mapping.dbname.is_none() && mapping.hostgroup.is_none() {
            return self;
        }
        Self {
            user: mapping.backend.map_or(&*self.user, |(name, _)| name).into(),
            database: mapping.dbname.unwrap_or(&self.database).into(),
            client: Some(Box::new((self.user, self.database))),
            ..self
        }
    }
}

/// The target, the user and database, and the `credential` of a login; `None` stands for any.
pub(super) type RefusedLogin = (String, (String, String), Option<u64>);

/// Shared [`KeyParts`] with a precomputed hash. A session gets one from its pool, and clones are
/// cheap. Keys that share an allocation are compared by pointer.
#[derive(Clone, PartialEq, Eq)]
pub struct PoolKey(Arc<HashedParts>);

#[derive(PartialEq, Eq, Hash, Debug)]
pub(super) struct HashedParts {
    hash: u64,
    parts: KeyParts,
}

impl HashedParts {
    fn new(parts: KeyParts) -> Self {
        let mut hasher = DefaultHasher::new();
        parts.hash(&mut hasher);
        Self {
            hash: hasher.finish(),
            parts,
        }
    }
}

impl PoolKey {
    /// Creates a key that shares its allocation with no other. Sessions use [`super::Pool::key`].
    #[must_use]
    pub fn new(parts: KeyParts) -> Self {
        Self(Arc::new(HashedParts::new(parts)))
    }

    /// Returns the worker's shared key for `parts`.
    pub(super) fn interned(parts: KeyParts, known: &mut Interner<HashedParts>) -> Self {
        Self(known.intern(HashedParts::new(parts)))
    }

    /// The properties that make up the key.
    #[must_use]
    pub fn parts(&self) -> &KeyParts {
        &self.0.parts
    }

    /// The user and database as the server knows them.
    pub(super) fn account(&self) -> (String, String) {
        (self.parts().user.clone(), self.parts().database.clone())
    }

    /// The user and database as the client names them.
    pub fn client(&self) -> (&str, &str) {
        match self.parts().client.as_deref() {
            Some((user, database)) => (user, database),
            None => (&self.parts().user, &self.parts().database),
        }
    }

    /// The target and account to which a refused login applies. A target has its own password, so a
    /// wrong one says nothing about the ordinary user of the same name. Nor does one client's
    /// expired token say anything about another's.
    ///
    /// The first entry is for a wrong password, and the second for a locked account.
    pub(super) fn credentials(&self) -> [RefusedLogin; 2] {
        let parts = self.parts();
        [Some(parts.credential), None].map(|it| (parts.target.clone(), self.account(), it))
    }

    /// Whether a session with this key keeps its connection to `server` until the session ends.
    pub(super) fn reserves(&self, server: &Server) -> bool {
        !self
            .parts()
            .multiplex
            .unwrap_or(server.attributes.multiplex)
    }

    /// The precomputed hash of the parts.
    pub fn hash(&self) -> u64 {
        self.0.hash
    }
}

impl fmt::Debug for PoolKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.parts.fmt(f)
    }
}
