//! An in-memory cache of the servers' answers about accounts, without I/O.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use quorumsql_config::{HostgroupId, Protocol};
use quorumsql_wire::pgsql::password::equal;
use zeroize::Zeroizing;

/// The most accounts that are cached.
const MAX_ACCOUNTS: usize = 10_000;
/// The most unknown names that are cached. They never evict an account.
const MAX_ABSENT: usize = 1_000;
/// How long a cached answer stays valid after a login has failed against it.
const DOUBTED: Duration = Duration::from_secs(1);

/// The stored password from `auth_query`, or the cleartext password of pass-through.
pub(super) type Password = Zeroizing<Vec<u8>>;

/// All that an answer depends on.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Key {
    pub(super) protocol: Protocol,
    /// The writer hostgroup.
    pub(super) hostgroup: HostgroupId,
    pub(super) name: String,
    /// PostgreSQL: the `auth_user`, its database, and the query. Pass-through has only the database.
    pub(super) question: [String; 3],
}

impl Key {
    /// Whether a server checks the client's password.
    pub(crate) fn passes_through(&self) -> bool {
        self.question[0].is_empty()
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Answer {
    Account(Password),
    /// The server has no such account.
    Nobody,
    /// The server has refused the client's database or, in pass-through, its credentials.
    Refused,
    /// The lookup fails whatever the client names.
    Broken,
}

#[derive(PartialEq, Eq, Debug)]
pub(super) enum Known {
    /// The cached answer is current.
    Fresh(Answer),
    /// The account was confirmed, but too long ago.
    Stale,
    Nothing,
}

struct Entry {
    password: Password,
    asked: Instant,
    is_doubted: bool,
}

#[derive(Default)]
pub(super) struct Cache {
    accounts: HashMap<Key, Entry>,
    absent: HashMap<Key, (Instant, Answer)>,
}

impl Cache {
    /// The cached answer for an account, or for the password `given` of that account.
    pub(super) fn get(
        &self,
        key: &Key,
        given: Option<&Password>,
        ttl: Duration,
        now: Instant,
    ) -> Known {
        let holds = |asked: Instant, is_doubted: bool| {
            now.saturating_duration_since(asked) < if is_doubted { ttl.min(DOUBTED) } else { ttl }
        };
        match self.entry(key, given) {
            Some(entry) if holds(entry.asked, entry.is_doubted) => {
                Known::Fresh(Answer::Account(entry.password.clone()))
            }
            Some(_) => Known::Stale,
            None => match self.absent.get(key) {
                Some((asked, answer)) if holds(*asked, true) => Known::Fresh(answer.clone()),
                _ => Known::Nothing,
            },
        }
    }

    /// The password that was confirmed last, however long ago.
    pub(super) fn last(&self, key: &Key) -> Option<Password> {
        Some(self.accounts.get(key)?.password.clone())
    }

    /// Whether `given` is the password that was confirmed last.
    pub(super) fn has(&self, key: &Key, given: &Password) -> bool {
        self.entry(key, Some(given)).is_some()
    }

    fn entry(&self, key: &Key, given: Option<&Password>) -> Option<&Entry> {
        let entry = self.accounts.get(key)?;
        given
            .is_none_or(|given| equal(given, &entry.password))
            .then_some(entry)
    }

    /// Caches an answer. A wrong `given` password says nothing about other passwords, and an answer
    /// that is older than the cached one is ignored.
    pub(super) fn put(
        &mut self,
        key: Key,
        given: Option<&Password>,
        answer: Answer,
        asked: Instant,
    ) {
        let last = self.accounts.get(&key).map(|entry| entry.asked);
        if last.or(self.absent.get(&key).map(|(asked, _)| *asked)) > Some(asked) {
            return;
        }
        let Answer::Account(password) = answer else {
            if self.entry(&key, given).is_some() {
                self.accounts.remove(&key);
            }
            if given.is_none() {
                if self.absent.len() >= MAX_ABSENT {
                    self.absent.clear();
                }
                self.absent.insert(key, (asked, answer));
            }
            return;
        };
        self.absent.remove(&key);
        if last.is_none() && self.accounts.len() >= MAX_ACCOUNTS {
            self.forget_older_half();
        }
        let is_doubted = false;
        self.accounts.insert(
            key,
            Entry {
                password,
                asked,
                is_doubted,
            },
        );
    }

    fn forget_older_half(&mut self) {
        let mut times: Vec<_> = self.accounts.values().map(|entry| entry.asked).collect();
        let middle = *times.select_nth_unstable(self.accounts.len() / 2).1;
        self.accounts.retain(|_, entry| entry.asked > middle);
    }

    pub(super) fn doubt(&mut self, key: &Key) {
        if let Some(entry) = self.accounts.get_mut(key) {
            entry.is_doubted = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(10);

    fn key(name: impl ToString) -> Key {
        Key {
            protocol: Protocol::Pgsql,
            hostgroup: HostgroupId(1),
            name: name.to_string(),
            question: Default::default(),
        }
    }

    fn password(text: &str) -> Option<Password> {
        Some(text.as_bytes().to_vec().into())
    }

    fn account(text: &str) -> Answer {
        Answer::Account(text.as_bytes().to_vec().into())
    }

    #[test]
    fn answers_age_and_doubted_ones_age_sooner() {
        let mut cache = Cache::default();
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let get = |cache: &Cache, millis| cache.get(&key("ann"), None, TTL, at(millis));
        assert_eq!(get(&cache, 0), Known::Nothing);
        cache.put(key("ann"), None, account("a"), at(0));
        assert_eq!(get(&cache, 9_999), Known::Fresh(account("a")));
        assert_eq!(get(&cache, 10_000), Known::Stale);
        cache.doubt(&key("ann"));
        assert_eq!(get(&cache, 999), Known::Fresh(account("a")));
        assert_eq!(get(&cache, 1_000), Known::Stale);
        cache.put(key("ann"), None, Answer::Nobody, at(2_000));
        cache.put(key("ann"), None, account("overtaken"), at(1_500));
        assert_eq!(get(&cache, 2_999), Known::Fresh(Answer::Nobody));
        assert_eq!(get(&cache, 3_000), Known::Nothing);
    }

    #[test]
    fn a_wrong_password_neither_passes_nor_displaces_the_right_one() {
        let mut cache = Cache::default();
        let now = Instant::now();
        let right = password("right");
        let wrong = password("wrong");
        cache.put(key("ann"), right.as_ref(), account("right"), now);
        cache.put(key("ann"), wrong.as_ref(), Answer::Refused, now);
        assert_eq!(
            cache.get(&key("ann"), wrong.as_ref(), TTL, now),
            Known::Nothing
        );
        assert_eq!(
            cache.get(&key("ann"), right.as_ref(), TTL, now),
            Known::Fresh(account("right"))
        );
        cache.put(key("ann"), right.as_ref(), Answer::Refused, now);
        assert_eq!(cache.last(&key("ann")), None);
    }

    #[test]
    fn it_is_bounded_and_unknown_names_displace_no_account() {
        let mut cache = Cache::default();
        let start = Instant::now();
        let at = |number: usize| start + Duration::from_micros(number as u64);
        for number in 0..=MAX_ACCOUNTS {
            cache.put(key(number), None, account("a"), at(number));
        }
        for number in 0..2 * MAX_ACCOUNTS {
            cache.put(
                key(format!("no{number}")),
                None,
                Answer::Nobody,
                at(MAX_ACCOUNTS + number),
            );
        }
        assert!(cache.accounts.len() <= MAX_ACCOUNTS && cache.absent.len() <= MAX_ABSENT);
        assert!(cache.last(&key(0)).is_none() && cache.last(&key(MAX_ACCOUNTS - 1)).is_some());
    }
}
