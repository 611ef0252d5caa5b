//! A client is authenticated if a server accepts the password that the client has sent.

use std::rc::Rc;
use std::sync::Arc;

use quorumsql_config::{MAX_PASSWORD_BYTES, ProbeAccount, Protocol, User};
use quorumsql_errors::ServerErrorKind;
use quorumsql_io::Link;
use quorumsql_servers::backend::mysql::ServerLogin;
use quorumsql_servers::backend::pgsql::PasswordCheck;
use quorumsql_servers::pool::ConnectError;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_servers::probe::{ProbeConnector, ProbedServer};
use quorumsql_wire::mysql::charset;
use quorumsql_wire::mysql::server_auth::Proof;

use super::{Answer, Failure, Key, Lookup, NOBODY, Password};
use crate::logins::worker::Listed;
use crate::logins::{Account, Unavailable, WorkerLogins, access};

/// The most bytes of a MySQL name: MariaDB's 128 characters.
const MAX_NAME: usize = 384;
/// A hash of `caching_sha2_password` without rounds. No password fits it, so a client is asked for
/// the password itself unless it proves the one that was confirmed last.
const NO_HASH: &str = "$A$000$...............................................................";

/// The MySQL account for a name: from the tables, to be confirmed by a server, or a stand-in. A user
/// whose conditions the client on `link` does not meet gets a stand-in too.
pub(crate) async fn account(
    logins: &WorkerLogins,
    config: &Rc<Snapshot>,
    link: &Link,
    name: &str,
) -> Result<Account, Unavailable> {
    let side = &*config.mysql;
    let admits = |user: &User| access::admits(logins, Protocol::Mysql, link, name, user);
    let asked = match logins.listed(config, Protocol::Mysql, link, name).await? {
        Listed::Admitted(account) => return Ok(account),
        Listed::Barred => NOBODY,
        Listed::Absent => name,
    };
    let template = match side.template_for(asked) {
        Some(template) if (1..=MAX_NAME).contains(&name.len()) && admits(template)? => template,
        _ => return Ok(logins.stand_in(config, Protocol::Mysql, link, name)),
    };
    let key = Key {
        protocol: Protocol::Mysql,
        hostgroup: side.writer_of(template.default_hostgroup),
        name: asked.to_owned(),
        question: Default::default(),
    };
    Ok(unconfirmed(template, name, key))
}

/// An account that exists only if a server [`confirms`] the client's password.
pub(super) fn unconfirmed(template: &User, name: &str, key: Key) -> Account {
    let user = User {
        name: name.to_owned(),
        password: NO_HASH.to_owned(),
        password_ref: None,
        additional_password: None,
        ..template.clone()
    };
    Account {
        user: Arc::new(user),
        exists: false,
        lookup: Some(key),
    }
}

/// Whether any password can let a client in as `account`.
pub(crate) fn may_exist(account: &Account) -> bool {
    account.exists
        || account
            .lookup
            .as_ref()
            .is_some_and(|key| key.name != NOBODY)
}

/// The password that was confirmed last. It may be outdated: only [`confirms`] lets a client in.
pub(crate) fn last_password(logins: &WorkerLogins, key: &Key) -> Option<Password> {
    logins.lookups.cache.lock().last(key)
}

/// Whether a server accepts this password, or has accepted it recently.
pub(crate) async fn confirms(
    logins: &WorkerLogins,
    key: &Key,
    password: &Password,
    client: &str,
) -> Result<bool, Unavailable> {
    if !(1..=MAX_PASSWORD_BYTES).contains(&password.len()) {
        return Ok(false);
    }
    // No server gets the password of a client that cannot be let in.
    let placeholder = (key.name == NOBODY).then(|| Password::new(NO_HASH.into()));
    let password = placeholder.as_ref().unwrap_or(password);
    let lookup = Lookup {
        logins,
        key,
        client,
        ttl: logins
            .worker
            .config()
            .side(key.protocol)
            .accounts
            .settings
            .cache_ttl,
        given: Some(password),
        failed_login: None,
    };
    let question = Question {
        key: key.clone(),
        password: password.clone(),
        was_confirmed: logins.lookups.cache.lock().has(key, password),
    };
    let found = lookup.run(async move |connector, server| {
        match question.key.protocol {
            Protocol::Mysql => question.ask_mysql(connector, server).await?,
            Protocol::Pgsql => question.ask_pgsql(connector, server).await?,
        }
        Ok(Answer::Account(question.password.clone()))
    });
    Ok(matches!(found.await?, Answer::Account(_)) && placeholder.is_none())
}

struct Question {
    key: Key,
    password: Password,
    /// The same password was confirmed last. It then also counts while the account is at its limit,
    /// because the pools may well hold all connections that the account is allowed.
    was_confirmed: bool,
}

impl Question {
    async fn ask_mysql(
        &self,
        connector: &ProbeConnector,
        server: &ProbedServer,
    ) -> Result<(), Failure> {
        let account = ProbeAccount {
            user: self.key.name.clone(),
            password: Default::default(),
            database: String::new(),
        };
        let proof = Proof::Clear(self.password.clone());
        let login = ServerLogin::new(proof, charset::UTF8MB4_GENERAL_CI);
        let mut connection = match connector.connect_with(server, &account, Some(&login)).await {
            // A server checks an account's limits only after it has accepted the password.
            Err(ConnectError::Server { error, .. })
                if self.was_confirmed && error.kind() == ServerErrorKind::UserLimit =>
            {
                return Ok(());
            }
            other => other.map_err(failure)?,
        };
        // A server truncates names, strips their quotes, and may have anonymous accounts. Each
        // would let a client in under a name that the tables, the firewall and the limits take for
        // another user.
        let answer = connection.query("SELECT CURRENT_USER() LIMIT 1").await;
        let values = answer.map_err(failure)?.rows.concat();
        let current = values.into_iter().flatten().next().unwrap_or_default();
        match current.rsplit_once('@') {
            Some((name, _)) if name == account.user => Ok(()),
            _ => Err(Failure::Refused(format!(
                "the server takes it for {current}"
            ))),
        }
    }

    async fn ask_pgsql(
        &self,
        connector: &ProbeConnector,
        server: &ProbedServer,
    ) -> Result<(), Failure> {
        let refused = |why: &str| Failure::Refused(why.into());
        let text =
            str::from_utf8(&self.password).map_err(|_| refused("the password is not UTF-8"))?;
        let account = ProbeAccount {
            user: self.key.name.clone(),
            password: quorumsql_config::Password::Given(text.into()),
            database: self.key.question[1].clone(),
        };
        let check = connector.check_pgsql_password(server, &account).await;
        match check.map_err(failure)? {
            PasswordCheck::Accepted => Ok(()),
            PasswordCheck::AtLimit(_) if self.was_confirmed => Ok(()),
            PasswordCheck::AtLimit(error) => Err(error.into()),
            PasswordCheck::NotAsked => Err(refused(
                "the server asks for no password, as with trust in pg_hba.conf",
            )),
        }
    }
}

fn failure(error: ConnectError) -> Failure {
    use ServerErrorKind::{
        InsufficientPrivilege, MustChangePassword, UnknownDatabase, WrongObjectState,
    };
    let blames_client = match error.server_kind() {
        // The client's database does not exist, is not granted, or takes no connections.
        Some(UnknownDatabase | InsufficientPrivilege | WrongObjectState) => true,
        Some(kind) => kind.is_login_denied() || kind == MustChangePassword,
        None => false,
    };
    if blames_client {
        Failure::Refused(error.to_string())
    } else {
        error.into()
    }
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
