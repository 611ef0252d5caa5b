//! The texts of `synchronous_standby_names` and `primary_conninfo`.

use std::collections::BTreeSet;

use data_encoding::HEXLOWER;
use quorumsql_config::{ProbeAccount, Protocol, ServerAddress};
use quorumsql_topology::promotion::{Waiting, parse_conninfo, replication_options};
use sha2::{Digest, Sha256};

use crate::error::ExecutorError;
use crate::refusal::Refusal;
use crate::secrets::PasswordSource;

/// A name that no standby has, so that commits wait and nobody can confirm them.
pub(super) const NOBODY: &str = "quorumsql_none";

/// A marker that stays in the list until the checkpointer is known to have put the list in force.
pub(super) const PENDING: &str = "quorumsql_pending";

/// Connection timeouts for the worker that copies slots. The worker has no timeout of its own, and
/// reads no new `primary_conninfo` while it waits for a primary whose host is lost. With the
/// kernel's defaults, that wait would last two hours.
pub(super) const TIMEOUTS: [(&str, &str); 2] =
    [("keepalives_idle", "30"), ("tcp_user_timeout", "60000")];

/// The WAL receiver cuts off a longer `primary_conninfo`.
const MAX_CONNINFO: usize = 1023;

/// The `application_name` of the standby at `address`.
pub fn standby_name(address: &ServerAddress) -> String {
    let hash = Sha256::digest(address.to_string());
    format!("quorumsql_{}", HEXLOWER.encode(&hash[..8]))
}

/// Whether [`standby_name`] gives this name to some address.
pub(super) fn is_standby_name(name: &str) -> bool {
    let is_hash = |digits: &str| digits.len() == 16 && u64::from_str_radix(digits, 16).is_ok();
    name.strip_prefix("quorumsql_").is_some_and(is_hash)
}

/// Whether a WAL receiver's `conninfo` has the name of the standby at `address`. The server shows
/// either the setting as it was written, or libpq's values without any quotes, even around blanks.
pub(super) fn has_name_of(conninfo: &str, address: &ServerAddress) -> bool {
    let name = standby_name(address);
    match parse_conninfo(conninfo) {
        Some(options) => (options
            .iter()
            .rfind(|option| option.name == "application_name"))
        .is_some_and(|option| option.value == name),
        None => conninfo
            .split(' ')
            .any(|pair| pair.strip_prefix("application_name=") == Some(&name)),
    }
}

/// The `synchronous_standby_names` that waits for one of `names`.
pub(super) fn any_of(names: &[String]) -> String {
    if names.is_empty() {
        return NOBODY.into();
    }
    format!("ANY 1 ({})", names.join(", "))
}

/// Parses `synchronous_standby_names` into the standbys that commits wait for.
pub(super) fn waiting(setting: &str, known: &BTreeSet<ServerAddress>) -> Waiting {
    let ackers = || {
        let names = setting.strip_prefix("ANY 1 (")?.strip_suffix(')')?;
        let find = |name| {
            known
                .iter()
                .find(|server| standby_name(server) == name)
                .cloned()
        };
        names.split(", ").map(find).collect::<Option<_>>()
    };
    match setting {
        "" => Waiting::Off,
        NOBODY => Waiting::For(BTreeSet::new()),
        _ if setting.contains(PENDING) => {
            Waiting::Otherwise("synchronous_standby_names is not in force yet".into())
        }
        _ => ackers().map_or_else(
            || Waiting::Otherwise(format!("synchronous_standby_names is '{setting}'")),
            Waiting::For,
        ),
    }
}

/// The `primary_conninfo` with which `standby` follows `source`. A `passfile` among the `options`
/// overrides `password`.
pub(super) fn conninfo(
    standby: &ServerAddress,
    source: &ServerAddress,
    account: &ProbeAccount,
    options: &str,
    password: &PasswordSource,
) -> Result<String, ExecutorError> {
    let options =
        replication_options(Protocol::Pgsql, options).map_err(ExecutorError::InvalidOptions)?;
    let port = source.port.to_string();
    let name = standby_name(standby);
    let mut pairs = vec![
        ("host", &*source.host),
        ("port", &port),
        ("application_name", &name),
        ("user", &account.user),
    ];
    if !options.iter().any(|option| option.name == "passfile") {
        pairs.extend(match password {
            PasswordSource::Setting => {
                Some(("password", account.password.text().unwrap_or_default()))
            }
            PasswordSource::File(path) => Some(("passfile", path.as_str())),
            PasswordSource::DefaultFile => None,
        });
    }
    pairs.extend((options.iter()).map(|option| (&*option.name, &*option.value)));
    let pairs: Vec<_> = pairs.into_iter().map(pair).collect();
    with_defaults(&pairs.join(" "), account)
}

/// Formats one setting of a `primary_conninfo`.
pub(super) fn pair((name, value): (&str, &str)) -> String {
    let value = value.replace('\\', r"\\").replace('\'', r"\'");
    format!("{name}='{value}'")
}

/// Whether a `primary_conninfo` has no `dbname`, without which a standby copies no slots.
pub(super) fn lacks_database(conninfo: &str) -> bool {
    let options = parse_conninfo(conninfo).unwrap_or_default();
    !options.is_empty() && options.iter().all(|option| option.name != "dbname")
}

/// Adds to `conninfo` the missing settings that the copying of slots needs.
pub(super) fn with_defaults(
    conninfo: &str,
    account: &ProbeAccount,
) -> Result<String, ExecutorError> {
    let options = parse_conninfo(conninfo).unwrap_or_default();
    let mut text = conninfo.to_owned();
    for default in [("dbname", &*account.database)].into_iter().chain(TIMEOUTS) {
        if !options.is_empty() && options.iter().all(|option| option.name != default.0) {
            text = format!("{text} {}", pair(default));
        }
    }
    if text.contains(['\0', '\n']) {
        return Err(Refusal::ConninfoCharacter.into());
    }
    if text.len() > MAX_CONNINFO {
        return Err(Refusal::ConninfoLength(MAX_CONNINFO).into());
    }
    Ok(text)
}

/// The server that a `primary_conninfo` names; `None` unless that is one host with a port.
pub(super) fn source_address(conninfo: &str) -> Option<ServerAddress> {
    let options = parse_conninfo(conninfo)?;
    let value = |name: &str| {
        let last = options.iter().rfind(|option| option.name == name);
        last.map(|option| option.value.as_str())
    };
    Some(ServerAddress {
        host: value("host")
            .or_else(|| value("hostaddr"))
            .filter(|host| !host.contains(','))?
            .into(),
        port: value("port").unwrap_or("5432").parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(port: u16) -> ServerAddress {
        let host = "db".into();
        ServerAddress { host, port }
    }

    #[test]
    fn a_receivers_name_is_found_with_and_without_quotes() {
        let name = standby_name(&address(1));
        for (conninfo, expected) in [
            (
                "user=e password=******** application_name=NAME sslmode=prefer",
                true,
            ),
            ("host='db' application_name='NAME' user='e x'", true),
            (
                "user=e x options=-c a=b application_name=NAME sslcert=/a b",
                true,
            ),
            ("application_name=NAME application_name=other", false),
            ("password='a application_name=NAME b'", false),
            ("fallback_application_name=NAME", false),
        ] {
            assert_eq!(
                has_name_of(&conninfo.replace("NAME", &name), &address(1)),
                expected,
                "{conninfo}"
            );
        }
    }

    #[test]
    fn a_list_of_hosts_is_no_address() {
        assert_eq!(source_address("host=a,b port=5432"), None);
    }

    #[test]
    fn any_host_gives_a_valid_and_distinct_name_of_a_slot() {
        let hosts = ["DB-1.example", "db_1.example", "fd00::1", &"ü".repeat(99)];
        let names = hosts.map(|host| {
            standby_name(&ServerAddress {
                host: host.into(),
                port: 1,
            })
        });
        assert!(
            names
                .iter()
                .all(|name| is_standby_name(name) && *name == name.to_lowercase())
        );
        assert_eq!(BTreeSet::from(names).len(), hosts.len());
    }

    #[test]
    fn only_the_executors_own_lists_protect() {
        let known = BTreeSet::from([address(1), address(2)]);
        let [one, two, three] = [1, 2, 3].map(|port| standby_name(&address(port)));
        let both = any_of(&[one.clone(), two]);
        assert_eq!(waiting(&both, &known), Waiting::For(known.clone()));
        assert_eq!(waiting(&any_of(&[]), &known), Waiting::For(BTreeSet::new()));
        assert_eq!(waiting("", &known), Waiting::Off);
        for setting in [
            any_of(&[one.clone(), three]),
            any_of(&[one.clone(), PENDING.into()]),
            format!("FIRST 1 ({one})"),
            "*".into(),
        ] {
            let found = waiting(&setting, &known);
            assert!(matches!(found, Waiting::Otherwise(_)), "{setting}");
        }
    }

    #[test]
    fn a_password_stays_one_value_and_yields_to_a_passfile() {
        let account = ProbeAccount {
            user: "e x".into(),
            password: r"a' host=b \".into(),
            database: "postgres".into(),
        };
        let with = |options| {
            conninfo(
                &address(1),
                &address(2),
                &account,
                options,
                &PasswordSource::Setting,
            )
        };
        let text = with("sslmode=require").unwrap();
        assert_eq!(source_address(&text), Some(address(2)));
        let values = parse_conninfo(&text).unwrap().into_iter().skip(3);
        let values: Vec<_> = values.map(|option| option.value).collect();
        assert_eq!(
            values[..4],
            [
                "e x",
                account.password.text().unwrap_or_default(),
                "require",
                "postgres"
            ]
        );
        assert_eq!(with_defaults(&text, &account).unwrap(), text);
        let text = with("passfile=/p").unwrap();
        assert!(!text.contains("password"), "{text}");
    }
}
