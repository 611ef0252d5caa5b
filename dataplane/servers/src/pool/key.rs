//! What makes two server connections interchangeable for a client.

use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use quorumsql_config::intern::Interner;
use quorumsql_config::mapping::Mapping;

/// Everything but the server itself that connections of one list have in common. Schema and variables of a session
/// are aligned before a statement and are no part of it.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct KeyParts {
    /// User.
    pub user: String,
    /// Database (PostgreSQL; a MySQL connection changes it with one command).
    pub database: String,
    /// Start-up parameters that connections are opened with, in the order of their names (PostgreSQL).
    pub startup: Vec<(String, String)>,
    /// Capability bits that change results (MySQL).
    pub capabilities: u64,
    /// Collation id of the handshake (MySQL). Only the server knows what a login with it gets.
    pub collation: u8,
    /// The target of a private session; empty for others.
    pub target: String,
    /// User and database as the client names them, where a mapping applies.
    pub client: Option<Box<(String, String)>>,
    /// Of a looked-up user, a hash of its password; 0 for others.
    pub credential: u64,
}

impl KeyParts {
    /// Replaces the client's own user and database by those that `mapping` gives the servers.
    #[must_use]
    pub fn mapped(mut self, mapping: &Mapping<'_>) -> Self {
        self.credential = mapping.credential;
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

/// Shared [`KeyParts`] with their hash. Take one per session from its pool, clone it freely. Two that share are equal at a glance.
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
    /// Computes the hash once.
    #[must_use]
    pub fn new(parts: KeyParts) -> Self {
        Self(Arc::new(HashedParts::new(parts)))
    }

    /// The one of a worker that has these values.
    pub(super) fn interned(parts: KeyParts, known: &mut Interner<HashedParts>) -> Self {
        Self(known.intern(HashedParts::new(parts)))
    }

    /// The values.
    #[must_use]
    pub fn parts(&self) -> &KeyParts {
        &self.0.parts
    }

    /// User and database, by which a server knows who logs in.
    pub(super) fn account(&self) -> (String, String) {
        (self.parts().user.clone(), self.parts().database.clone())
    }

    /// User and database, as clients name them.
    pub fn client(&self) -> (&str, &str) {
        match self.parts().client.as_deref() {
            Some((user, database)) => (user, database),
            None => (&self.parts().user, &self.parts().database),
        }
    }

    /// Those whom a server's refusal concerns. A target has a password of its own, so its wrong one
    /// says nothing about the user of the same name.
    pub(super) fn credentials(&self) -> (String, (String, String)) {
        (self.parts().target.clone(), self.account())
    }

    pub fn hash(&self) -> u64 {
        self.0.hash
    }
}

impl fmt::Debug for PoolKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.parts.fmt(f)
    }
}
