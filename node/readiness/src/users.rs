//! Lists the server accounts with which clients can write to a domain.

use std::collections::BTreeMap;

use quorumsql_config::rules::RuleRow;
use quorumsql_config::{ANY_NAME, Password, ProbeAccount, Protocol, ProtocolConfig, User};
use quorumsql_topology::Domain;
use quorumsql_wire::mysql::auth::StoredPassword as Mysql;
use quorumsql_wire::pgsql::password::StoredPassword as Pgsql;

/// The most accounts of a domain that are tried.
const MAX_ACCOUNTS: usize = 200;

/// The accounts of a domain's clients.
#[derive(Default)]
pub struct Users {
    /// The accounts to try. `database` is MySQL's `default_schema`, or empty.
    pub accounts: Vec<ProbeAccount>,
    /// The accounts that cannot be tried, as items of `unverified`.
    pub unverified: Vec<String>,
    /// The names of all listed accounts, whether they can be tried or not.
    pub names: Vec<String>,
}

impl Users {
    /// The accounts that can write to `domain`, by their defaults or by `rules`.
    pub fn of(domain: &Domain, config: &ProtocolConfig, rules: &[RuleRow]) -> Self {
        let mut users = Self::default();
        for (user, (password, database)) in accounts(domain, config, rules) {
            users.names.extend((user != ANY_NAME).then(|| user.into()));
            if user == ANY_NAME {
                let why = "the logins of looked-up users (the cluster lacks their passwords)";
                users.unverified.push(why.into());
            } else if is_hash(domain.id.protocol, &password) {
                let why = format!("the login of {user} (the cluster has only its password's hash)");
                users.unverified.push(why);
            } else {
                users.accounts.push(ProbeAccount {
                    user: user.into(),
                    password,
                    database: database.into(),
                });
            }
        }
        let omitted = users.accounts.len().saturating_sub(MAX_ACCOUNTS)
            + users.unverified.len().saturating_sub(MAX_ACCOUNTS);
        users.accounts.truncate(MAX_ACCOUNTS);
        users.unverified.truncate(MAX_ACCOUNTS);
        if omitted > 0 {
            let why = format!("{omitted} users (at most {MAX_ACCOUNTS} are tried)");
            users.unverified.push(why);
        }
        users
    }
}

/// The password and default schema of each account, by name.
fn accounts<'a>(
    domain: &Domain,
    config: &'a ProtocolConfig,
    rules: &[RuleRow],
) -> BTreeMap<&'a str, (Password, &'a str)> {
    let hostgroups = domain.hostgroups();
    let writer = Some(domain.id.writer);
    let databases = (config.accounts.databases.values()).filter(|row| row.is_active);
    let takes_everybody =
        (databases.clone()).any(|row| row.hostgroup == writer && row.backend_user.is_empty());
    let routed: Vec<_> = (rules
        .iter()
        .filter(|rule| rule.destination_hostgroup == writer))
    .map(|rule| rule.username.as_deref().unwrap_or_default())
    .collect();
    let writes_here = |user: &User| {
        takes_everybody
            || hostgroups.contains(&user.default_hostgroup)
            || routed
                .iter()
                .any(|name| name.is_empty() || *name == user.name)
    };
    let backend = |name: &'a String| {
        let password = config.accounts.backends.get(name)?;
        Some((name.as_str(), (password.clone(), "")))
    };
    let mut found = BTreeMap::new();
    let mut mapped = Vec::new();
    for user in config.users.values().filter(|user| writes_here(user)) {
        if let Some(name) = config.accounts.backend_users.get(&user.name) {
            mapped.push(name);
        } else {
            let schema = user.default_schema.as_deref().unwrap_or_default();
            found.insert(user.name.as_str(), (user.own_password(), schema));
        }
    }
    let has_users = !(found.is_empty() && mapped.is_empty());
    let here = databases.filter(|row| {
        row.hostgroup
            .map_or(has_users, |id| hostgroups.contains(&id))
    });
    mapped.extend(here.map(|row| &row.backend_user));
    mapped
        .into_iter()
        .filter_map(backend)
        .chain(found)
        .collect()
}

fn is_hash(protocol: Protocol, password: &Password) -> bool {
    password.text().is_some_and(|text| match protocol {
        Protocol::Mysql => matches!(
            Mysql::parse(text.as_bytes()),
            Mysql::Native(_) | Mysql::Sha2(_)
        ),
        Protocol::Pgsql => matches!(Pgsql::parse(text), Pgsql::Md5(_) | Pgsql::Scram(_)),
    })
}
