//! Stand-in accounts, which hide whether a user exists. An unknown name gets an account that looks
//! like a real user's, with a password that nobody knows.

use std::sync::{Arc, OnceLock};

use quorumsql_config::{AuthMethod, HostgroupId, Protocol, User};
use quorumsql_wire::{mysql, pgsql};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::lookup::Key;

/// The account that a client claims.
#[derive(Clone, Debug)]
pub(crate) struct Account {
    /// The user, or its stand-in.
    pub(crate) user: Arc<User>,
    /// Whether the user exists. Check this only after the password was accepted.
    pub(crate) exists: bool,
    /// Set for a name that is not in the tables and is looked up on the servers.
    pub(crate) lookup: Option<Key>,
}

/// The seed of the stand-in accounts. With the same secret, a name always gets the same stand-in.
#[derive(Debug, Default)]
pub(crate) struct Secret(OnceLock<[u8; 32]>);

impl Secret {
    /// Sets the secret, unless it is already in use.
    pub(crate) fn keep(&self, secret: [u8; 32]) {
        let _ = self.0.set(secret);
    }

    /// The secret that was set, or else a random one.
    pub(crate) fn bytes(&self) -> &[u8; 32] {
        self.0.get_or_init(|| {
            let mut secret = [0; 32];
            if let Err(error) = getrandom::fill(&mut secret) {
                // Without a random secret, strangers could learn which users exist. Logins that
                // need fresh randomness fail anyway.
                tracing::error!(%error, "the operating system gives no randomness");
            }
            secret
        })
    }
}

/// The users of a configuration on a hash ring, keyed by a hash that strangers cannot compute. An
/// unknown name imitates the next user on the ring. Unknown names therefore show the same mix of
/// password formats as real ones, and a new user changes few stand-ins.
#[derive(Debug)]
pub(crate) struct StandIns(Vec<(u64, Arc<User>)>);

impl StandIns {
    /// Builds the ring of these users, at the cost of one sort.
    pub(crate) fn among<'a>(users: impl Iterator<Item = &'a Arc<User>>, secret: &Secret) -> Self {
        let with_password =
            users.filter(|user| !user.password.is_empty() || user.password_ref.is_some());
        let mut circle: Vec<_> = with_password
            .map(|user| (place(secret, &user.name), Arc::clone(user)))
            .collect();
        circle.sort_unstable_by_key(|(place, _)| *place);
        Self(circle)
    }

    /// The stand-in for an unknown name.
    pub(crate) fn account(
        &self,
        protocol: Protocol,
        method: AuthMethod,
        name: &str,
        secret: &Secret,
    ) -> Account {
        let at = self
            .0
            .partition_point(|(other, _)| *other < place(secret, name));
        let like = self.0.get(at).or(self.0.first()).map(|(_, user)| user);
        let hidden = |stored: &str| {
            // With this method, only users with a verifier are asked for SCRAM.
            let is_md5 =
                method == AuthMethod::Md5 && pgsql::scram::Verifier::parse(stored).is_none();
            unknown_password(
                protocol,
                if is_md5 { MD5_FORM } else { stored },
                name,
                secret,
            )
        };
        let password = hidden(like.map_or("", |like| &like.password));
        let user = User {
            additional_password: like
                .and_then(|like| like.additional_password.as_deref())
                .map(hidden),
            ..User::new(name, &password, HostgroupId(0), 0)
        };
        Account {
            user: Arc::new(user),
            exists: false,
            lookup: None,
        }
    }
}

const MD5_FORM: &str = "md500000000000000000000000000000000";

/// A stored password that nobody knows, in the same format as `like`.
pub(super) fn unknown_password(
    protocol: Protocol,
    like: &str,
    name: &str,
    secret: &Secret,
) -> String {
    let stand_in = match protocol {
        Protocol::Mysql => mysql::auth::StoredPassword::stand_in,
        Protocol::Pgsql => pgsql::password::StoredPassword::stand_in,
    };
    stand_in(like, secret.bytes(), name)
}

fn place(secret: &Secret, name: &str) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = *secret.bytes();
    xxh3_64_with_seed(
        name.as_bytes(),
        u64::from_le_bytes([a, b, c, d, e, f, g, h]),
    )
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    fn users(forms: &[&str], count: usize) -> HashMap<String, Arc<User>> {
        let like = StandIns(Vec::new())
            .account(Protocol::Mysql, AuthMethod::Scram, "", &Secret::default())
            .user;
        let user = |number: usize| {
            let name = format!("user{number}");
            let password = forms[number % forms.len()].to_owned();
            (
                name.clone(),
                Arc::new(User {
                    name,
                    password,
                    ..User::clone(&like)
                }),
            )
        };
        (0..count).map(user).collect()
    }

    #[test]
    fn names_that_are_none_look_like_users_and_stay_so() {
        let secret = Secret::default();
        secret.keep([7; 32]);
        let hash = "*14E65567ABDB5135D0CFD9A70B3032C179A49EE7";
        let few = users(&["clear", hash, ""], 300);
        let more = users(&["clear", hash, ""], 303);
        let few = StandIns::among(few.values(), &secret);
        let more = StandIns::among(more.values(), &secret);
        let looks = |among: &StandIns| -> Vec<String> {
            (0..1000)
                .map(|number| {
                    among
                        .account(
                            Protocol::Mysql,
                            AuthMethod::Scram,
                            &format!("no{number}"),
                            &secret,
                        )
                        .user
                        .password
                        .clone()
                })
                .collect()
        };
        let before = looks(&few);
        let after = looks(&more);
        let hashes = before
            .iter()
            .filter(|stored| stored.starts_with('*'))
            .count();
        assert!(
            (300..700).contains(&hashes),
            "as frequent as among users: {hashes}"
        );
        let changed = before
            .iter()
            .zip(&after)
            .filter(|(before, after)| before != after)
            .count();
        assert!(changed < 50, "three more users change few: {changed}");
        let by_md5 = few.account(Protocol::Pgsql, AuthMethod::Md5, "x", &secret);
        assert!(by_md5.user.password.starts_with("md5"));
        let nobody = StandIns::among([].iter(), &secret).account(
            Protocol::Pgsql,
            AuthMethod::Scram,
            "x",
            &secret,
        );
        assert!(!nobody.exists && nobody.user.password.starts_with("SCRAM-SHA-256$4096:"));
    }
}
