//! Login restrictions by client address and certificate: the user attributes `allowed_networks`,
//! `require_x509`, `spiffe_id` and `hba`.

use std::net::IpAddr;

use ipnet::IpNet;
use regex::{Regex, RegexBuilder};
use serde_json::Value;

use crate::tls::NoIdentity;

const MAX_NETWORKS: usize = 256;
/// The size limit of a compiled `spiffe_id` pattern, in bytes.
const MAX_PATTERN_SIZE: usize = 1 << 20;
/// Most rules of the attribute `hba`.
pub const MAX_HBA_RULES: usize = 256;
const SCHEME: &str = "spiffe://";

/// The conditions that a user's clients must meet besides the password. The default has none.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Access {
    /// `allowed_networks`; `None` allows any address.
    networks: Option<Vec<Network>>,
    /// `require_x509`: the client needs a valid certificate, with any name.
    requires_x509: bool,
    identity: Option<Identity>,
    /// `hba`; `None` allows any database.
    hba: Option<Vec<HbaRule>>,
}

/// A rule of the attribute `hba`, like a line of `pg_hba.conf`. `None` matches everything.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct HbaRule {
    databases: Option<Vec<String>>,
    /// The database with the user's name matches, besides any in `databases`.
    sameuser: bool,
    users: Option<Vec<String>>,
    networks: Option<Vec<Network>>,
    tls: Option<bool>,
    reject: bool,
}

/// A PostgreSQL login, as the attribute `hba` judges it.
#[derive(Clone, Copy, Debug)]
pub struct HbaLogin<'a> {
    /// The user, as the client names it.
    pub user: &'a str,
    /// The database, as the client names it.
    pub database: &'a str,
    /// The client's address; `None` for a Unix socket.
    pub address: Option<IpAddr>,
    /// The client uses TLS.
    pub has_tls: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Network {
    UnixSocket,
    Ip(IpNet),
}

/// A parsed `spiffe_id`: an exact URI, or `!` and a regular expression.
#[derive(Clone, Debug)]
struct Identity {
    text: String,
    /// The regular expression after a leading `!`, anchored at both ends.
    pattern: Option<Regex>,
}

/// A malformed `allowed_networks`, `require_x509`, `spiffe_id` or `hba` attribute.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ConditionError {
    /// `allowed_networks` is not an array, or has too many entries.
    #[error(
        r#"must have for allowed_networks a list of at most {MAX_NETWORKS} entries, such as ["10.0.0.0/8", "local"]"#
    )]
    List,
    /// An entry of `allowed_networks` is invalid. Holds the entry as JSON.
    #[error(r#"has {0} in allowed_networks, which is no address, no network such as "10.0.0.0/8", and not "local""#)]
    Network(String),
    /// `require_x509` is no JSON boolean.
    #[error(
        "must have for require_x509 true or false, without quotes; with json_set, use json('true')"
    )]
    RequireX509,
    /// `spiffe_id` is neither a SPIFFE URI nor a pattern.
    #[error(
        "must have for spiffe_id a text that begins with {SCHEME}, or ! and a regular expression"
    )]
    Id,
    /// The `spiffe_id` pattern does not compile. Holds the reason.
    #[error("has a spiffe_id that is no regular expression: {0}")]
    Pattern(String),
    /// `hba` is not a list of rules, or has too many.
    #[error(
        r#"must have for hba a list of at most {MAX_HBA_RULES} rules with the keys databases, users, networks (lists), sameuser, tls and reject (true or false), such as [{{"databases": ["shop"], "networks": ["10.0.0.0/8"]}}]"#
    )]
    Hba,
}

/// The condition that a client does not meet.
#[derive(Debug, thiserror::Error)]
pub enum AccessError {
    /// The user has `use_ssl`, and the client has no TLS.
    #[error("use_ssl requires TLS, and the client has connected without it")]
    NoTls,
    /// The client's address is outside `allowed_networks`.
    #[error("the client is outside allowed_networks")]
    Network,
    /// The client has no valid certificate, or one without the URI that `spiffe_id` needs.
    #[error("require_x509 or spiffe_id needs a valid certificate: {0}")]
    NoIdentity(#[from] NoIdentity),
    /// The certificate's URI, held here, does not match `spiffe_id`.
    #[error("spiffe_id does not match the certificate's {0}")]
    OtherIdentity(String),
}

impl Access {
    /// Conditions that reject every client.
    pub const NOBODY: Self = Self {
        networks: Some(Vec::new()),
        requires_x509: false,
        identity: None,
        hba: None,
    };

    /// Parses the conditions from a user's `attributes` column.
    ///
    /// # Errors
    /// One of the attributes is malformed.
    pub fn parse(attributes: &Value) -> Result<Self, ConditionError> {
        let rules = |list: &Value| {
            let list = list.as_array().filter(|list| list.len() <= MAX_HBA_RULES);
            list.and_then(|list| list.iter().map(HbaRule::parse).collect())
                .ok_or(ConditionError::Hba)
        };
        Ok(Self {
            networks: attributes
                .get("allowed_networks")
                .map(Network::parse_list)
                .transpose()?,
            requires_x509: match attributes.get("require_x509") {
                Some(value) => value.as_bool().ok_or(ConditionError::RequireX509)?,
                None => false,
            },
            identity: attributes
                .get("spiffe_id")
                .map(Identity::parse)
                .transpose()?,
            hba: attributes.get("hba").map(rules).transpose()?,
        })
    }

    /// Whether the attribute `hba` lets a login in. The first rule that matches decides, and a
    /// login that matches none is refused.
    #[must_use]
    pub fn hba_admits(&self, login: HbaLogin<'_>) -> bool {
        self.hba.as_ref().is_none_or(|rules| {
            let first = rules.iter().find(|rule| rule.matches(login));
            first.is_some_and(|rule| !rule.reject)
        })
    }

    /// Whether the user has `require_x509` or a `spiffe_id`.
    #[must_use]
    pub fn needs_certificate(&self) -> bool {
        self.requires_x509 || self.has_identity()
    }

    /// Whether `allowed_networks` lists `local`.
    #[must_use]
    pub fn names_unix_socket(&self) -> bool {
        (self.networks.iter().flatten()).any(|network| *network == Network::UnixSocket)
    }

    /// Whether the user has a `spiffe_id`. Only then does a certificate prove who the client is.
    #[must_use]
    pub fn has_identity(&self) -> bool {
        self.identity.is_some()
    }

    /// Checks a client against the conditions. `address` is `None` for a Unix socket. `identify`
    /// verifies the client's certificate and returns its URI; it is called only if the address is
    /// allowed and the user needs a certificate.
    pub fn check(
        &self,
        address: Option<IpAddr>,
        identify: impl FnOnce() -> Result<Option<String>, NoIdentity>,
    ) -> Result<(), AccessError> {
        if let Some(networks) = &self.networks
            && !networks.iter().any(|network| network.contains(address))
        {
            return Err(AccessError::Network);
        }
        if !self.needs_certificate() {
            return Ok(());
        }
        let uri = identify()?;
        let Some(wanted) = &self.identity else {
            return Ok(());
        };
        match uri.ok_or(NoIdentity::NoUri)? {
            shown if wanted.matches(&shown) => Ok(()),
            shown => Err(AccessError::OtherIdentity(shown)),
        }
    }
}

impl HbaRule {
    /// An unknown key is an error, because a misspelt condition would match more clients.
    fn parse(value: &Value) -> Option<Self> {
        let names = |list: &Value| -> Option<Vec<String>> {
            let names = list.as_array()?.iter();
            names.map(|name| Some(name.as_str()?.to_owned())).collect()
        };
        let mut rule = Self::default();
        for (key, value) in value.as_object()? {
            match key.as_str() {
                "databases" => rule.databases = Some(names(value)?),
                "sameuser" => rule.sameuser = value.as_bool()?,
                "users" => rule.users = Some(names(value)?),
                "networks" => rule.networks = Some(Network::parse_list(value).ok()?),
                "tls" => rule.tls = Some(value.as_bool()?),
                "reject" => rule.reject = value.as_bool()?,
                _ => return None,
            }
        }
        Some(rule)
    }

    fn matches(&self, login: HbaLogin<'_>) -> bool {
        let has = |names: &[String], name: &str| names.iter().any(|listed| listed == name);
        let databases = self.databases.as_deref();
        let users = self.users.as_deref();
        let is_listed = databases.map_or(!self.sameuser, |names| has(names, login.database));
        let is_near = |networks: &[Network]| networks.iter().any(|one| one.contains(login.address));
        (is_listed || self.sameuser && login.database == login.user)
            && users.is_none_or(|names| has(names, login.user))
            && self.networks.as_deref().is_none_or(is_near)
            && self.tls.is_none_or(|tls| tls == login.has_tls)
    }
}

impl Network {
    fn parse_list(list: &Value) -> Result<Vec<Self>, ConditionError> {
        let list = list.as_array().filter(|list| list.len() <= MAX_NETWORKS);
        let list = list.ok_or(ConditionError::List)?;
        list.iter().map(Self::parse).collect()
    }

    fn parse(entry: &Value) -> Result<Self, ConditionError> {
        let text = entry.as_str().unwrap_or_default().trim();
        if text == "local" {
            return Ok(Self::UnixSocket);
        }
        let single = |address: IpAddr| IpNet::from(address.to_canonical());
        let network = text.parse().ok().or_else(|| text.parse().ok().map(single));
        network
            .map(Self::Ip)
            .ok_or_else(|| ConditionError::Network(entry.to_string()))
    }

    fn contains(self, address: Option<IpAddr>) -> bool {
        match self {
            Self::UnixSocket => address.is_none(),
            Self::Ip(network) => address.is_some_and(|address| network.contains(&address)),
        }
    }
}

impl Identity {
    fn parse(value: &Value) -> Result<Self, ConditionError> {
        let compile = |pattern: &str| {
            let compiled = RegexBuilder::new(pattern)
                .size_limit(MAX_PATTERN_SIZE)
                .build();
            compiled.map_err(|error| ConditionError::Pattern(error.to_string()))
        };
        let text = value.as_str().ok_or(ConditionError::Id)?.to_owned();
        let pattern = match text.strip_prefix('!') {
            // Compile the bare pattern first: `a)|(b` is valid once wrapped, and would escape from
            // the anchors.
            Some(pattern) => {
                Some(compile(pattern).and_then(|_| compile(&format!(r"\A(?:{pattern})\z")))?)
            }
            None if text.starts_with(SCHEME) => None,
            None => return Err(ConditionError::Id),
        };
        Ok(Self { text, pattern })
    }

    fn matches(&self, uri: &str) -> bool {
        match &self.pattern {
            Some(pattern) => uri.starts_with(SCHEME) && pattern.is_match(uri),
            None => self.text == uri,
        }
    }
}

impl PartialEq for Identity {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for Identity {}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use serde_json::json;

    use super::*;

    fn admits(attributes: &Value, address: &str, uri: &str) -> bool {
        let access = Access::parse(attributes).unwrap();
        let identify = || Ok(Some(uri.to_owned()));
        access.check(address.parse().ok(), identify).is_ok()
    }

    #[test]
    fn a_client_must_be_in_one_of_the_networks() {
        let some = json!({"allowed_networks": ["10.1.0.0/16", "2001:db8::/32", "192.0.2.7"]});
        for address in ["10.1.255.1", "2001:db8::5", "192.0.2.7"] {
            assert!(admits(&some, address, ""), "{address}");
        }
        for address in ["10.2.0.1", "2001:db9::5", "192.0.2.8", "socket"] {
            assert!(!admits(&some, address, ""), "{address}");
        }
        let local = json!({"allowed_networks": ["local"]});
        assert!(admits(&local, "socket", "") && !admits(&local, "127.0.0.1", ""));
        assert!(!admits(&json!({"allowed_networks": []}), "socket", ""));
        assert!(admits(&Value::Null, "10.0.0.1", ""));
    }

    #[test]
    fn an_identity_matches_as_a_whole() {
        for id in [
            "spiffe://a/b",
            "!spiffe://a/[bc]",
            "!x|spiffe://a/b",
            "!.*a/b",
        ] {
            let user = json!({ "spiffe_id": id });
            assert!(admits(&user, "", "spiffe://a/b"), "{id}");
            for other in ["spiffe://a/b/c", "spiffe://a/b\n", "https://a/b", "x", ""] {
                assert!(!admits(&user, "", other), "{id} and {other}");
            }
        }
    }

    #[test]
    fn what_is_malformed_is_an_error() {
        for attributes in [
            json!({"allowed_networks": "10.0.0.0/8"}),
            json!({"allowed_networks": null}),
            json!({"allowed_networks": ["10.0.0.0/33"]}),
            json!({"allowed_networks": ["10.0.%"]}),
            json!({"allowed_networks": [1]}),
            json!({"allowed_networks": vec!["local"; MAX_NETWORKS + 1]}),
            json!({"require_x509": 1}),
            json!({"require_x509": "true"}),
            json!({"spiffe_id": ""}),
            json!({"spiffe_id": null}),
            json!({"spiffe_id": "!a)|(b"}),
        ] {
            assert!(Access::parse(&attributes).is_err(), "{attributes}");
        }
    }

    #[test]
    fn a_network_holds_the_addresses_with_its_prefix() {
        bolero::check!()
            .with_type::<(u32, u8, u8, String)>()
            .for_each(|(base, prefix, bit, text)| {
                let _any_text = Access::parse(&json!({"allowed_networks": [text]}));
                let _any_text = Access::parse(&json!({"spiffe_id": format!("!{text}")}));
                let prefix = prefix % 33;
                let bit = bit % 32;
                let network = format!("{}/{prefix}", Ipv4Addr::from(*base));
                let other = Ipv4Addr::from(base ^ (1 << (31 - bit))).to_string();
                let user = json!({ "allowed_networks": [network] });
                assert_eq!(admits(&user, &other, ""), bit >= prefix);
            });
    }

    #[test]
    fn the_first_hba_rule_that_matches_decides() {
        let parse = |rules| Access::parse(&serde_json::json!({ "hba": rules }));
        let access = parse(serde_json::json!([
            {"databases": ["shop"], "tls": false, "reject": true},
            {"databases": ["shop", "blog"], "networks": ["10.0.0.0/8"]},
            {"sameuser": true},
            {"users": ["dba"]},
        ]));
        for (user, database, address, has_tls, expected) in [
            ("ann", "shop", "10.0.0.1", true, true),
            ("dba", "shop", "10.0.0.1", false, false),
            ("ann", "blog", "10.0.0.1", false, true),
            ("ann", "blog", "192.0.2.1", true, false),
            ("ann", "ann", "192.0.2.1", false, true),
            ("ann", "bob", "10.0.0.1", true, false),
            ("dba", "bob", "10.0.0.1", true, true),
        ] {
            let login = HbaLogin {
                user,
                database,
                address: address.parse().ok(),
                has_tls,
            };
            let is_admitted = access.as_ref().unwrap().hba_admits(login);
            assert_eq!(is_admitted, expected, "{login:?}");
        }
        let misspelt = serde_json::json!([{"database": ["shop"]}]);
        assert_eq!(parse(misspelt), Err(ConditionError::Hba));
    }
}
