//! Maps the user and database that a client logs in with to the account and database on the
//! servers.
//!
//! Rules, the firewall, limits, statistics and KILL identify a session by the client's names (its
//! [`Origin`](crate::origin::Origin)). Servers and their catalogs see the mapped names. A mapped
//! session's pool key and query cache keys contain both, so the session shares neither connections
//! nor results with a client that has other names.
//!
//! The keys also contain a hash of the session's password, so a session gets only connections and
//! results that it could get by its own login. That matters when a row loses or changes its
//! password, and when a looked-up user's name passes to another person.

use quorumsql_types::HostgroupId;
use sha2::{Digest, Sha256};

use crate::accounts::ANY_NAME;
use crate::password::{Password, PasswordRef};
use crate::runtime::ProtocolConfig;

/// The server account, database and hostgroup that a client's login maps to.
#[derive(Default)]
pub struct Mapping<'a> {
    /// The name and password of the server account; `None` uses the client's own.
    pub backend: Option<(&'a str, &'a Password)>,
    /// The database on the servers; `None` uses the name that the client gave.
    pub dbname: Option<&'a str>,
    /// The default hostgroup; `None` uses the user's `default_hostgroup`.
    pub hostgroup: Option<HostgroupId>,
    /// `pool_mode` of `pgsql_pools`; `None` uses the hostgroup's `multiplex`.
    pub multiplex: Option<bool>,
    /// The user has no row, and takes its settings from the wildcard row `*`.
    pub is_looked_up: bool,
    /// A hash of the session's passwords, for the pool key; see [`Self::proved`].
    pub credential: u64,
    /// The password in the row of the server account, if there is such a row.
    pub stored: Option<&'a Password>,
}

/// The reason why a client with a correct password is refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MappingError {
    /// The database's row in `pgsql_databases` is inactive.
    #[error("database \"{0}\" does not exist")]
    Database(String),
    /// The `backend_user` has no active row with `backend = 1`.
    #[error("backend_user \"{0}\" has no active row with backend = 1")]
    Backend(String),
}

impl ProtocolConfig {
    /// Maps a client's user name and, for PostgreSQL, its database.
    pub fn mapping(&self, user: &str, database: &str) -> Result<Mapping<'_>, MappingError> {
        let accounts = &*self.accounts;
        let is_looked_up = self.template_for(user).is_some();
        let row = accounts.database(database);
        if row.is_some_and(|row| !row.is_active) {
            return Err(MappingError::Database(database.into()));
        }
        let of_user = accounts
            .backend_users
            .get(if is_looked_up { ANY_NAME } else { user });
        let forced = row
            .map(|row| &row.backend_user)
            .filter(|name| !name.is_empty());
        let backend = forced
            .or(of_user)
            .map(|name| match accounts.backends.get(name) {
                Some(password) => Ok((name.as_str(), password)),
                None => Err(MappingError::Backend(name.clone())),
            });
        // A user that is mapped to its own row counts as unmapped: the credential from the client's
        // login can authenticate to a server where the stored hash cannot.
        let is_own = |(name, password): &(&str, &Password)| {
            *name == user
                && self
                    .users
                    .get(user)
                    .is_some_and(|own| own.own_password() == **password)
        };
        let backend = backend.transpose()?.filter(|backend| !is_own(backend));
        let account = backend.map_or(user, |(name, _)| name);
        Ok(Mapping {
            backend,
            multiplex: accounts.pools.of(account, database).multiplex,
            dbname: row
                .map(|row| row.dbname.as_str())
                .filter(|name| !name.is_empty()),
            hostgroup: row.and_then(|row| row.hostgroup),
            is_looked_up,
            credential: 0,
            stored: accounts.backends.get(account),
        })
    }
}

impl Mapping<'_> {
    /// Sets `credential`. `password` is what the client has proved, in any fixed form. A session
    /// that follows a `reference` keeps its credential through rotations. `secret` keys the hash.
    pub fn proved(
        mut self,
        password: &[u8],
        reference: Option<&PasswordRef>,
        secret: &[u8; 32],
    ) -> Self {
        let backend = self.backend.map(|(_, password)| password);
        let reference = backend.map_or(reference, Password::reference);
        let is_own = self.is_looked_up || backend.is_none() && reference.is_none();
        let mut hash = Sha256::new().chain_update("pool key").chain_update(secret);
        for part in [
            if is_own { password } else { &[] },
            reference.map_or("", PasswordRef::as_str).as_bytes(),
            backend.and_then(Password::text).unwrap_or("").as_bytes(),
        ] {
            hash.update(part.len().to_le_bytes());
            hash.update(part);
        }
        let [a, b, c, d, e, f, g, h, ..]: [u8; 32] = hash.finalize().into();
        self.credential = u64::from_le_bytes([a, b, c, d, e, f, g, h]);
        self
    }
}
