//! The keys that have an effect in the `attributes` of `mysql_users` and `pgsql_users`.

use serde_json::Value;

/// A known key of a user's `attributes`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UserAttribute {
    /// The key.
    pub name: &'static str,
    /// The value may hold a password, or a program's arguments.
    pub is_secret: bool,
}

const fn public(name: &'static str) -> UserAttribute {
    UserAttribute {
        name,
        is_secret: false,
    }
}

const fn secret(name: &'static str) -> UserAttribute {
    UserAttribute {
        name,
        is_secret: true,
    }
}

const ALL: [UserAttribute; 14] = [
    secret("additional_password"),
    public("allowed_networks"),
    public("backend_user"),
    public("default-transaction_isolation"),
    public("hba"),
    public("hints"),
    public("lookup"),
    secret("password_ref"),
    public("read_consistency"),
    public("require_x509"),
    public("sharing"),
    public("spiffe_id"),
    public("unset_settings"),
    public("workload_class"),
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
