//! The passwords that references stand for. They are kept in memory only.
//!
//! ```text
//! configuration ─► follow ─► due ─► the node reads a file or runs a program ─► put ─► logins
//! ```
//! This module reads nothing itself, so no worker waits for a disk or a program. The configuration
//! decides what is read: a program runs for each server before any client needs its password, and
//! again only when the password's expiry nears or a server refuses the password (`source`). `login`
//! carries logins to servers through a rotation, and `refusal` decides what a refused password of
//! any kind means.

mod login;
mod refusal;
mod source;
mod state;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::hash::RandomState;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorumsql_config::{
    ANY_NAME, PasswordRef, Protocol, RuntimeConfig, RuntimeState, ServerAddress,
};
use quorumsql_io::driver;
use tokio::sync::Notify;

use refusal::LoginRecord;
use source::Source;

pub(crate) use login::Caller;
pub use source::{POLL_INTERVAL, Secret};
pub(crate) use state::{PasswordState, PasswordStatus, PasswordUse};

/// The time for which a password that has left the configuration is kept after its last use, for
/// the sessions that are still open.
const KEPT: Duration = Duration::from_secs(3600);
/// The longest wait of a client's login for the first read of a file.
const FIRST_READ_LIMIT: Duration = Duration::from_secs(2);
/// The time between two looks at a read that a login waits for.
const WAIT_STEP: Duration = Duration::from_millis(10);
const NOT_IN_FORCE: &str = "it is not in this node's configuration";

/// A server, and the user that logs in to it.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct ServerUser {
    /// The server's address, as its row has it.
    pub address: ServerAddress,
    /// The user name on the server.
    pub user: String,
}

/// Identifies one password.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct PasswordKey {
    /// Where the password is.
    pub reference: PasswordRef,
    /// The arguments of a program; `None` for the other forms.
    pub login: Option<ServerUser>,
}

impl PasswordKey {
    fn new(reference: &PasswordRef, login: Option<&ServerUser>) -> Self {
        Self {
            reference: reference.clone(),
            login: login.filter(|_| reference.program().is_some()).cloned(),
        }
    }
}

/// A reference of the configuration whose last read has failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UnreadablePassword {
    /// The protocol of the accounts.
    pub protocol: Protocol,
    /// The reference.
    pub reference: PasswordRef,
    /// The accounts that have the reference, sorted.
    pub users: Vec<String>,
    /// Why the read has failed.
    pub error: String,
}

/// The referenced passwords of a node.
#[derive(Default)]
pub struct Passwords {
    state: Mutex<State>,
    news: Notify,
    hasher: RandomState,
}

#[derive(Default)]
struct State {
    /// The configuration from which `accounts` was made.
    config: Option<Arc<RuntimeConfig>>,
    /// The accounts of each reference in force, by protocol.
    accounts: [BTreeMap<PasswordRef, Vec<String>>; 2],
    sources: HashMap<PasswordKey, Source>,
    logins: HashMap<(PasswordRef, ServerUser), (LoginRecord, Arc<PasswordState>)>,
    /// The refused passwords that are no references, by a hash of the login.
    refused: HashMap<u64, LoginRecord>,
}

impl State {
    fn is_in_force(&self, reference: &PasswordRef) -> bool {
        self.accounts.iter().any(|all| all.contains_key(reference))
    }
}

impl Passwords {
    /// Takes the references of a configuration that is about to take effect.
    pub fn follow(&self, next: &RuntimeState) {
        let state = &mut *self.state.lock();
        let now = Instant::now();
        if !(state.config.as_ref()).is_some_and(|known| Arc::ptr_eq(known, &next.config)) {
            state.accounts =
                [Protocol::Mysql, Protocol::Pgsql].map(|it| accounts(&next.config, it));
            // An operator who has mended an account need not wait out the back-off.
            state.refused.clear();
            state
                .logins
                .values_mut()
                .for_each(|(record, _)| record.end_pause());
            state.config = Some(Arc::clone(&next.config));
        }
        let mut wanted = HashSet::new();
        for protocol in [Protocol::Mysql, Protocol::Pgsql] {
            for (reference, users) in &state.accounts[protocol.index()] {
                if reference.program().is_none() {
                    wanted.insert(PasswordKey::new(reference, None));
                    continue;
                }
                for server in next.placement.servers(protocol) {
                    wanted.extend(users.iter().map(|user| {
                        let address = server.address.clone();
                        let user = user.clone();
                        PasswordKey::new(reference, Some(&ServerUser { address, user }))
                    }));
                }
            }
        }
        for (key, source) in &mut state.sources {
            let is_wanted = wanted.remove(key);
            match (source.is_wanted, is_wanted) {
                (true, false) => (source.used, source.due) = (now, None),
                // The file may have changed while nobody read it.
                (false, true) if key.login.is_none() => *source = Source::new(false, now),
                (false, true) => source.due = Some(now),
                _ => {}
            }
            source.is_wanted = is_wanted;
        }
        for key in wanted {
            let mut source = Source::new(key.login.is_some(), now);
            source.is_wanted = true;
            state.sources.insert(key, source);
        }
        if !state.sources.is_empty() {
            self.news.notify_one();
        }
    }

    /// Completes when a read may have become due.
    pub async fn changed(&self) {
        self.news.notified().await;
    }

    /// The passwords to read now; `None` if there is no reference at all. The caller asks again
    /// within [`POLL_INTERVAL`], and answers each key with [`Self::put`] and [`Self::finish`].
    pub fn due(&self) -> Option<Vec<PasswordKey>> {
        let state = &mut *self.state.lock();
        let now = Instant::now();
        let sources = &mut state.sources;
        let count = sources.len();
        let mut due = Vec::new();
        sources.retain(|_, source| source.is_wanted || now < source.used + KEPT);
        if sources.len() < count {
            (state.logins)
                .retain(|(it, to), _| sources.contains_key(&PasswordKey::new(it, Some(to))));
        }
        for (key, source) in sources.iter_mut() {
            if !source.is_reading && source.due.take_if(|due| *due <= now).is_some() {
                source.is_reading = true;
                due.push(key.clone());
            }
        }
        (!sources.is_empty()).then_some(due)
    }

    /// Takes the outcome of a read that has started at `began`. An error must not quote the
    /// password.
    pub fn put(&self, key: &PasswordKey, outcome: Result<Secret, String>, began: Instant) {
        let mut state = self.state.lock();
        let Some(source) = state.sources.get_mut(key) else {
            return;
        };
        let error = source.error.clone();
        let changed = source.changed;
        source.on_read(outcome, began, Instant::now());
        source.due = source.due.filter(|_| source.is_wanted);
        let is_news = error != source.error || key.login.is_none() && changed != source.changed;
        let error = source.error.clone();
        drop(state);
        let reference = key.reference.as_str();
        let server = key.login.as_ref().map(|login| login.address.to_string());
        match error {
            _ if !is_news => {}
            Some(error) => tracing::warn!(reference, server, error, "a password cannot be read"),
            None => tracing::info!(reference, server, "a password was read"),
        }
    }

    /// Ends a read, so that the next one can become due.
    pub fn finish(&self, key: &PasswordKey) {
        if let Some(source) = self.state.lock().sources.get_mut(key) {
            source.is_reading = false;
        }
    }

    /// The password against which a client is checked.
    ///
    /// # Errors
    /// Why there is none. The reference then admits nobody.
    pub async fn for_client(&self, reference: &PasswordRef) -> Result<Arc<str>, String> {
        if reference.program().is_some() {
            return Err("a program serves only logins to servers".into());
        }
        let key = PasswordKey::new(reference, None);
        self.await_read(&key, None, FIRST_READ_LIMIT).await;
        let state = self.state.lock();
        let source = state.sources.get(&key).filter(|source| source.is_wanted);
        Ok(source.ok_or(NOT_IN_FORCE)?.current(Instant::now())?)
    }

    /// Why the last read of a file or variable has failed.
    pub fn error_of(&self, reference: &PasswordRef) -> Option<String> {
        let key = PasswordKey::new(reference, None);
        self.state.lock().sources.get(&key)?.error.clone()
    }

    /// The references in force that cannot be read.
    pub fn unreadable(&self) -> Vec<UnreadablePassword> {
        let state = self.state.lock();
        let mut errors = BTreeMap::new();
        for (key, source) in state.sources.iter().filter(|(_, it)| it.is_wanted) {
            let Some(error) = &source.error else { continue };
            let text = match &key.login {
                Some(ServerUser { address, user }) => format!("for {user} at {address}, {error}"),
                None => error.clone(),
            };
            let first = errors.entry(&key.reference).or_insert_with(|| text.clone());
            *first = text.min(first.clone());
        }
        let mut found = Vec::new();
        for (reference, error) in errors {
            for protocol in [Protocol::Mysql, Protocol::Pgsql] {
                let users = state.accounts[protocol.index()].get(reference);
                found.extend(users.map(|users| UnreadablePassword {
                    protocol,
                    reference: reference.clone(),
                    users: users.clone(),
                    error: error.clone(),
                }));
            }
        }
        found
    }

    /// Waits, for at most `limit`, for the end of a read that has started after `since`, or of any
    /// read.
    async fn await_read(&self, key: &PasswordKey, since: Option<Instant>, limit: Duration) {
        let end = Instant::now() + limit;
        let is_awaited = || {
            let state = self.state.lock();
            (state.sources.get(key))
                .is_some_and(|it| it.read <= since && (it.is_reading || it.due.is_some()))
        };
        while is_awaited() && Instant::now() < end {
            driver::sleep(WAIT_STEP).await;
        }
    }
}

/// The accounts of each reference that one protocol needs.
fn accounts(config: &RuntimeConfig, protocol: Protocol) -> BTreeMap<PasswordRef, Vec<String>> {
    let side = config.side(protocol);
    let clients = side.users.iter().filter_map(|(name, user)| {
        let reference = user.password_ref.as_ref()?;
        (name != ANY_NAME && reference.program().is_none()).then_some((name, reference))
    });
    let monitor = side.monitor.iter().map(|it| (&it.user, &it.password));
    let of_servers = (side.accounts.backends.iter().chain(monitor))
        .filter_map(|(name, password)| Some((name, password.reference()?)));
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for (name, reference) in clients.chain(of_servers) {
        all.entry(reference.clone()).or_default().push(name.clone());
    }
    for names in all.values_mut() {
        names.sort_unstable();
        names.dedup();
    }
    all
}
