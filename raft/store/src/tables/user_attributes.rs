//! The keys that have an effect in the `attributes` of `mysql_users` and `pgsql_users`.

use serde_json::Value;

/// A known key of a user's `attributes`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UserAttribute {
    /// The key.
    pub name: &'static str,
    /// The feature level that a LOAD needs, because an older member would serve the user without
    /// this protection. 0 for other keys.
    pub since: u32,
    /// The value may hold a password, or a program's arguments.
    pub is_secret: bool,
}

const fn public(name: &'static str, since: u32) -> UserAttribute {
    UserAttribute {
        name,
        since,
        is_secret: false,
    }
}

const fn secret(name: &'static str, since: u32) -> UserAttribute {
    UserAttribute {
        name,
        since,
        is_secret: true,
    }
}

const ALL: [UserAttribute; 14] = [
    secret("additional_password", 0),
    public("allowed_networks", 5),
    public("backend_user", 5),
    public("default-transaction_isolation", 0),
    public("hba", 6),
    public("hints", 0),
    public("lookup", 0),
    secret("password_ref", 7),
    public("read_consistency", 0),
    public("require_x509", 10),
    public("sharing", 0),
    public("spiffe_id", 5),
    public("unset_settings", 0),
    public("workload_class", 0),
];

impl UserAttribute {
    /// The attribute with this key; `None` if the key has no effect.
    #[must_use]
    pub fn named(key: &str) -> Option<Self> {
        ALL.into_iter().find(|attribute| attribute.name == key)
    }

    /// The keys of a user's parsed `attributes` that have no effect.
    pub fn unknown_keys(attributes: &Value) -> impl Iterator<Item = &str> {
        let keys = attributes
            .as_object()
            .into_iter()
            .flat_map(|all| all.keys());
        keys.map(String::as_str)
            .filter(|key| Self::named(key).is_none())
    }
}
