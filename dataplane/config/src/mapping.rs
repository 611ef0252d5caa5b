//! From the names that a client gives to those that servers get.
//!
//! Rules, the firewall, limits, statistics and KILL know a session by the client's names (its
//! `Origin`). Servers and their catalogs know it by those of its pool key. A mapped session has
//! both in its pool key and in its keys of the query cache, so it shares neither connections nor
//! results with a client that has other names.
//!
//! Who has a looked-up name is the server's word, and can change: an account is dropped and made
//! anew for somebody else. So these keys also have a hash of such a user's password.

use quorumsql_types::HostgroupId;
use sha2::{Digest, Sha256};

use crate::accounts::ANY_NAME;
use crate::runtime::ProtocolConfig;

/// What becomes of a client's names.
#[derive(Default)]
pub struct Mapping<'a> {
    /// Name and stored password of the account on the servers; `None` = the client's own.
    pub backend: Option<(&'a str, &'a str)>,
    /// `None` = the database that the client names.
    pub dbname: Option<&'a str>,
    /// `None` = the user's `default_hostgroup`.
    pub hostgroup: Option<HostgroupId>,
    /// The user's settings are those of the row `*`.
    pub is_looked_up: bool,
    /// For the pool key.
    pub credential: u64,
}

/// Why a client whose password is right is not let in.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MappingError {
    #[error("database \"{0}\" does not exist")]
    Database(String),
    #[error("backend_user \"{0}\" has no active row with backend = 1")]
    Backend(String),
}

impl ProtocolConfig {
    /// For a user, and for PostgreSQL's database.
    pub fn mapping(&self, user: &str, database: &str) -> Result<Mapping<'_>, MappingError> {
        let (accounts, is_looked_up) = (&*self.accounts, self.template_for(user).is_some());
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
                Some(password) => Ok((name.as_str(), password.as_str())),
                None => Err(MappingError::Backend(name.clone())),
            });
        // What the client has proved serves where the hash in its own row would not.
        let is_own = |(name, password): &(&str, &str)| {
            *name == user
                && self
                    .users
                    .get(user)
                    .is_some_and(|own| own.password == *password)
        };
        Ok(Mapping {
            backend: backend.transpose()?.filter(|backend| !is_own(backend)),
            dbname: row
                .map(|row| row.dbname.as_str())
                .filter(|name| !name.is_empty()),
            hostgroup: row.and_then(|row| row.hostgroup),
            is_looked_up,
            credential: 0,
        })
    }
}

impl Mapping<'_> {
    /// The same for a client that has proved this password, or this stored form of one.
    pub fn proved(mut self, password: &[u8], secret: &[u8; 32]) -> Self {
        if self.is_looked_up {
            let hash = Sha256::new().chain_update("pool key").chain_update(secret);
            let [a, b, c, d, e, f, g, h, ..]: [u8; 32] =
                hash.chain_update(password).finalize().into();
            self.credential = u64::from_le_bytes([a, b, c, d, e, f, g, h]);
        }
        self
    }
}
