//! Finds the settings of a replica's connection that a promotion would drop.
//! `CHANGE REPLICATION SOURCE` keeps the settings that it does not name, but a former primary has
//! only `replication_options`.

use quorumsql_config::Protocol;
use quorumsql_topology::promotion::{Lack, replication_options};
use quorumsql_wire::sql::quote;

use super::dialect::Dialect;
use super::inspection::Channel;
use crate::lack::unlisted_settings;

/// Columns of `SHOW REPLICA STATUS` that are `Yes` or 1 when set, with their options.
const SWITCHES: [(&str, &str); 3] = [
    ("source_ssl_allowed", "SOURCE_SSL"),
    (
        "source_ssl_verify_server_cert",
        "SOURCE_SSL_VERIFY_SERVER_CERT",
    ),
    ("get_source_public_key", "GET_SOURCE_PUBLIC_KEY"),
];

/// Columns that are empty by default, with their options.
const TEXTS: [(&str, &str); 11] = [
    ("source_ssl_ca_file", "SOURCE_SSL_CA"),
    ("source_ssl_ca_path", "SOURCE_SSL_CAPATH"),
    ("source_ssl_cert", "SOURCE_SSL_CERT"),
    ("source_ssl_key", "SOURCE_SSL_KEY"),
    ("source_ssl_cipher", "SOURCE_SSL_CIPHER"),
    ("source_ssl_crl", "SOURCE_SSL_CRL"),
    ("source_ssl_crlpath", "SOURCE_SSL_CRLPATH"),
    ("source_tls_version", "SOURCE_TLS_VERSION"),
    ("source_public_key_path", "SOURCE_PUBLIC_KEY_PATH"),
    ("source_bind", "SOURCE_BIND"),
    ("network_namespace", "NETWORK_NAMESPACE"),
];

/// The assignments that give a new channel the connection settings of `channel`.
pub(super) fn copied(channel: &Channel, dialect: Dialect) -> String {
    let switches = (SWITCHES
        .into_iter()
        .filter(|(column, _)| channel.0.get(column).is_some()))
    .map(|(column, name)| (name, u8::from(channel.0.is_on(column)).to_string()));
    let texts = (TEXTS
        .into_iter()
        .filter(|(column, _)| !channel.0.text(column).is_empty()))
    .map(|(column, name)| (name, quote::string(channel.0.text(column))));
    assignments(switches.chain(texts), dialect)
}

fn assignments<'a>(settings: impl Iterator<Item = (&'a str, String)>, dialect: Dialect) -> String {
    let each = settings
        .map(|(name, value)| format!("{}={value}", dialect.variable(name).to_ascii_uppercase()));
    each.collect::<Vec<_>>().join(", ")
}

/// The settings of `channel` that the domain's `options` lack or contradict. A former primary gets
/// the switches in `defaults`, unless `options` overrides them.
pub(super) fn unlisted(
    channel: &Channel,
    options: &str,
    defaults: &[&str],
    dialect: Dialect,
) -> Option<Lack> {
    let options = replication_options(Protocol::Mysql, options).ok()?;
    let listed = |name: &str| {
        let option = options.iter().find(|option| option.name == name);
        option.map(|option| option.value.as_str())
    };
    let switches = SWITCHES.into_iter().filter_map(|(column, name)| {
        let is_kept = listed(name).map_or(defaults.contains(&name), |value| value != "0");
        (channel.0.is_on(column) && !is_kept).then(|| (name, "1".to_owned()))
    });
    let texts = TEXTS.into_iter().filter_map(|(column, name)| {
        let value = channel.0.text(column);
        (!value.is_empty() && listed(name) != Some(value)).then(|| (name, quote::string(value)))
    });
    unlisted_settings(&assignments(switches.chain(texts), dialect))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connection::Row;

    #[test]
    fn a_setting_is_named_unless_a_former_primary_would_get_it() {
        let channel = Channel(Row::from_iter([
            ("source_ssl_allowed", "Yes"),
            ("source_ssl_verify_server_cert", "Yes"),
            ("source_ssl_ca_file", "/it's"),
            ("source_ssl_cert", ""),
        ]));
        let named = |options, defaults: &[&str]| {
            unlisted(&channel, options, defaults, Dialect::Mariadb)
                .map(|lack| lack.remedy.to_string())
        };
        let all = "MASTER_SSL=1, MASTER_SSL_VERIFY_SERVER_CERT=1, MASTER_SSL_CA='/it''s'";
        assert!(named("", &[]).unwrap().contains(all));
        assert_eq!(named(all, &[]), None);
        let defaults = ["SOURCE_SSL", "SOURCE_SSL_VERIFY_SERVER_CERT"];
        assert_eq!(named("SOURCE_SSL_CA='/it''s'", &defaults), None);
        let weaker = "SOURCE_SSL_CA='/it''s', SOURCE_SSL_VERIFY_SERVER_CERT=0";
        assert!(named(weaker, &defaults).unwrap().contains("CERT=1"));
    }
}
