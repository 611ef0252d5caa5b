//! The firewall's tables: each user's mode, and the digests that the user may run in each schema.

use std::collections::{HashMap, HashSet};
use std::str::FromStr;

use crate::origin::schema_names;

/// The firewall's handling of a user's statements that are not on the whitelist.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    /// Statements are not checked.
    Off,
    /// Unlisted statements run and are counted.
    Detecting,
    /// Unlisted statements are refused.
    Protecting,
}

impl Mode {
    /// The mode as the `mode` column spells it.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Off => "OFF",
            Self::Detecting => "DETECTING",
            Self::Protecting => "PROTECTING",
        }
    }
}

impl FromStr for Mode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        [Self::Off, Self::Detecting, Self::Protecting]
            .into_iter()
            .find(|mode| mode.as_str() == text)
            .ok_or_else(|| "must be OFF, DETECTING or PROTECTING".into())
    }
}

/// An active row of `*_firewall_whitelist_users`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UserMode {
    /// `username`.
    pub user: String,
    /// `client_address`; empty matches every address without a row of its own.
    pub client_address: String,
    /// `mode`.
    pub mode: Mode,
}

/// The key of a row of `*_firewall_whitelist_rules`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Entry {
    /// `username`.
    pub user: String,
    /// `client_address`, which selects the [`UserMode`] that this entry belongs to.
    pub client_address: String,
    /// `schemaname` or `database`.
    pub schema: String,
    /// `flagIN`: the flag at which the query rules have ended.
    pub flag: u32,
    /// `digest`.
    pub digest: u64,
}

/// The firewall whitelist of one protocol, by user and client address.
#[derive(Debug, Default)]
pub struct Whitelist {
    users: HashMap<String, HashMap<String, Account>>,
    /// `*_firewall_whitelist_sqli_fingerprints`: the fingerprints that are exempt from SQL
    /// injection detection.
    pub fingerprints: HashSet<String>,
}

/// The mode and allowed digests of one user, for one client address or for any.
#[derive(Debug, Default)]
pub struct Account {
    /// `None` if the account has whitelist entries but no row in `*_firewall_whitelist_users`.
    mode: Option<Mode>,
    /// The allowed pairs of flag and digest, by schema.
    listed: HashMap<String, HashSet<(u32, u64)>>,
}

impl Whitelist {
    /// Builds the whitelist from the active rows. Also returns warnings about entries that can
    /// never apply.
    #[must_use]
    pub fn new(users: Vec<UserMode>, entries: Vec<Entry>) -> (Self, Vec<String>) {
        let mut list = Self::default();
        let mut warnings = Vec::new();
        for row in users {
            let accounts = list.users.entry(row.user).or_default();
            accounts.entry(row.client_address).or_default().mode = Some(row.mode);
        }
        for entry in entries {
            let user = &entry.user;
            let address = &entry.client_address;
            let accounts = list.users.entry(user.clone()).or_default();
            if !address.is_empty() && !accounts.contains_key(address) {
                warnings.push(format!(
                    "the rules of '{user}' with client_address '{address}' have no effect: \
                     the user has no active row with that address"
                ));
            }
            let listed = &mut accounts.entry(entry.client_address).or_default().listed;
            let digests = listed.entry(entry.schema).or_default();
            digests.insert((entry.flag, entry.digest));
        }
        (list, warnings)
    }

    /// Whether the whitelist has no users and no entries. Fingerprints do not count.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.users.is_empty()
    }

    pub(crate) fn has_rows(&self, user: &str) -> bool {
        self.users.contains_key(user)
    }

    /// Whether the user has a mode for any client address.
    #[must_use]
    pub fn has_mode(&self, user: &str) -> bool {
        let accounts = self.users.get(user);
        accounts.is_some_and(|all| all.values().any(|account| account.mode.is_some()))
    }

    /// The account that applies to `user` at the address `client`, with the account's
    /// `client_address`. A row for the exact address wins over the row for any address.
    pub fn account<'a>(&self, user: &str, client: &'a str) -> (&'a str, Option<&Account>) {
        let Some(accounts) = self.users.get(user) else {
            return ("", None);
        };
        match accounts.get(client).filter(|own| own.mode.is_some()) {
            Some(own) => (client, Some(own)),
            None => ("", accounts.get("")),
        }
    }
}

impl Account {
    /// The account's mode. A user without a row is `Protecting`, so that a forgotten user cannot
    /// bypass the firewall.
    pub fn mode(account: Option<&Self>) -> Mode {
        account
            .and_then(|account| account.mode)
            .unwrap_or(Mode::Protecting)
    }

    /// Whether the account may run `digest` in `schema` when the query rules have ended at `flag`.
    pub fn lists(&self, schema: &str, flag: u32, digest: u64) -> bool {
        let mut lists = schema_names(schema).filter_map(|name| self.listed.get(name));
        lists.any(|digests| digests.contains(&(flag, digest)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_that_proxysql_has_learned_without_a_schema_applies_without_one() {
        let entry = |schema: &str, digest| Entry {
            user: "ann".into(),
            client_address: String::new(),
            schema: schema.into(),
            flag: 0,
            digest,
        };
        let entries = vec![entry("information_schema", 1), entry("", 2)];
        let (list, _) = Whitelist::new(Vec::new(), entries);
        let account = list.account("ann", "").1.unwrap();
        assert!(account.lists("", 0, 1) && account.lists("", 0, 2));
        assert!(!account.lists("shop", 0, 1) && !account.lists("information_schema", 0, 2));
    }

    #[test]
    fn the_row_of_the_address_comes_first_and_has_its_own_entries() {
        let user = |address: &str, mode| UserMode {
            user: "ann".into(),
            client_address: address.into(),
            mode,
        };
        let entry = |user: &str, address: &str, digest| Entry {
            user: user.into(),
            client_address: address.into(),
            schema: "shop".into(),
            flag: 0,
            digest,
        };
        let (list, warnings) = Whitelist::new(
            vec![user("", Mode::Detecting), user("a", Mode::Off)],
            vec![
                entry("ann", "", 1),
                entry("ann", "a", 2),
                entry("ann", "b", 3),
                entry("bob", "", 4),
            ],
        );
        assert!(matches!(&warnings[..], [one] if one.contains("'ann' with client_address 'b'")));
        for (user, client, expected) in [
            ("ann", "a", ("a", Mode::Off, Some(2))),
            ("ann", "b", ("", Mode::Detecting, Some(1))),
            ("bob", "a", ("", Mode::Protecting, Some(4))),
            ("eve", "a", ("", Mode::Protecting, None)),
        ] {
            let (address, account) = list.account(user, client);
            let lists = |schema, flag, digest| {
                account.is_some_and(|account| account.lists(schema, flag, digest))
            };
            let listed = (1..5).rfind(|digest| lists("shop", 0, *digest));
            assert_eq!((address, Account::mode(account), listed), expected);
            assert!(!(1..5).any(|digest| lists("other", 0, digest) || lists("shop", 1, digest)));
        }
    }
}
