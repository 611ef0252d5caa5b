//! MySQL: a user is who a server lets in with the password that the client has sent.

use std::sync::Arc;

use quorumsql_config::{ProbeAccount, Protocol, ProtocolConfig, User};
use quorumsql_servers::backend::mysql::ServerLogin;
use quorumsql_servers::pool::ConnectError;
use quorumsql_wire::mysql::charset;
use quorumsql_wire::mysql::server_auth::Proof;

use super::{Answer, Failure, Key, Lookup, Password, Unavailable};
use crate::logins::Account;
use crate::logins::WorkerLogins;

/// Bytes of a name: MariaDB's 128 characters.
const MAX_NAME: usize = 384;
/// Bytes of a password.
const MAX_PASSWORD: usize = 1024;
/// The errors of an account's limits. A server sends them only when it has taken the password.
const AT_LIMIT: [u16; 2] = [1203, 1226];
/// A hash of `caching_sha2_password` without rounds. No password fits it, so a client is asked for
/// the password itself unless it proves the one that was confirmed last.
const NO_HASH: &str = "$A$000$...............................................................";

/// The account of a name that servers are asked about.
pub(crate) fn account(side: &ProtocolConfig, name: &str) -> Option<Account> {
    let template = side
        .template_for(name)
        .filter(|_| (1..=MAX_NAME).contains(&name.len()))?;
    let user = User {
        name: name.to_owned(),
        password: NO_HASH.to_owned(),
        additional_password: None,
        ..User::clone(template)
    };
    let key = Key {
        protocol: Protocol::Mysql,
        hostgroup: side.writer_of(template.default_hostgroup),
        name: name.to_owned(),
        question: Default::default(),
    };
    Some(Account {
        user: Arc::new(user),
        exists: false,
        lookup: Some(key),
    })
}

/// The password that was confirmed last. It may be outdated: only [`confirms`] lets a client in.
pub(crate) fn last_password(logins: &WorkerLogins, key: &Key) -> Option<Password> {
    logins.lookups.cache.lock().last(key)
}

/// Whether a server takes this password, or has done so a moment ago.
pub(crate) async fn confirms(
    logins: &WorkerLogins,
    key: &Key,
    password: &Password,
    client: &str,
) -> Result<bool, Unavailable> {
    if !(1..=MAX_PASSWORD).contains(&password.len()) {
        return Ok(false);
    }
    let lookup = Lookup {
        logins,
        key,
        client,
        ttl: logins.worker.config().mysql.accounts.settings.cache_ttl,
        given: Some(password),
    };
    let account = ProbeAccount {
        user: key.name.clone(),
        password: String::new(),
        database: String::new(),
    };
    let was_confirmed = logins.lookups.cache.lock().has(key, password);
    let password = password.clone();
    let found = lookup.run(async move |connector, server| {
        let login = ServerLogin {
            proof: Proof::Clear(password.clone()),
            charset: charset::UTF8MB4_GENERAL_CI,
            born: 0,
        };
        let mut connection = match connector.connect_with(server, &account, Some(&login)).await {
            // The pools may well hold all connections that the account is allowed.
            Err(ConnectError::Server { error, .. })
                if was_confirmed && AT_LIMIT.contains(&error.code) =>
            {
                return Ok(Answer::Account(password.clone()));
            }
            other => other?,
        };
        // A server cuts names, strips their quotes, and has accounts for any name. Each would let
        // a client pass under a name that the tables, the firewall and the limits take for another.
        let answer = connection.query("SELECT CURRENT_USER() LIMIT 1").await?;
        let current = answer
            .rows
            .concat()
            .into_iter()
            .flatten()
            .next()
            .unwrap_or_default();
        if current
            .rsplit_once('@')
            .is_none_or(|(name, _)| name != account.user)
        {
            return Err(Failure::Refused(format!(
                "the server takes it for {current}"
            )));
        }
        Ok(Answer::Account(password.clone()))
    });
    Ok(matches!(found.await?, Answer::Account(_)))
}

#[cfg(test)]
mod tests {
    use quorumsql_wire::mysql::auth::StoredPassword;

    use super::*;

    #[test]
    fn no_password_fits_the_hash_of_an_account_that_is_looked_up() {
        let stored = StoredPassword::parse(NO_HASH.as_bytes());
        assert!(matches!(stored, StoredPassword::Sha2(_)));
        assert!(!stored.verify_clear(NO_HASH.as_bytes()));
    }
}
