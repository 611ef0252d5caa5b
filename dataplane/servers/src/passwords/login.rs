//! Logins to servers under the verdicts of [`super::refusal`].
//!
//! In a rotation, the server and the reference change one after the other. If the reference is
//! first, the former password still logs in. If the server is first, the pools keep their
//! connections, and statements share them.

use std::hash::{BuildHasher, Hash};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorumsql_config::PasswordRef;

use super::refusal::{Credential, LoginRecord};
use super::source::Source;
use super::{
    NOT_IN_FORCE, PasswordKey, PasswordState, PasswordStatus, Passwords, ServerUser, State,
};
use crate::connect_error::{ConnectError, Denial, Fault};

/// The longest wait of a probe for the first run of a program.
const PROBE_FIRST_READ: Duration = Duration::from_secs(10);
/// The longest wait of a probe for another password after a refusal.
const PROBE_NEXT_READ: Duration = Duration::from_millis(500);
/// The longest wait of a health check for the first read.
const MONITOR_FIRST_READ: Duration = Duration::from_millis(50);
/// The most refused passwords that are remembered, apart from references.
const MAX_REFUSED: usize = 10_000;

/// Who logs in, which decides how a password that is not at hand is waited for. The wait must never
/// make a server look silent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Caller {
    /// A pool gets [`ConnectError::AwaitedPassword`] at once, and tries again.
    Pool,
    /// A lookup of a catalog or a user waits. Like a pool, it repeats no refused password.
    Lookup,
    /// Any other of the node's own queries waits, and always asks the server.
    Probe,
    /// A health check must learn in time whether the server answers, with or without a password.
    Monitor,
}

impl Caller {
    fn spares_server(self) -> bool {
        matches!(self, Self::Pool | Self::Lookup)
    }

    /// Marks a refusal that the pools have counted already.
    fn report(self, record: &mut LoginRecord, error: ConnectError) -> ConnectError {
        if self == Self::Pool && record.count() {
            ConnectError::Withheld(error.into())
        } else {
            error
        }
    }
}

/// One reference at one server, while the state is locked.
struct Account<'a> {
    source: &'a mut Source,
    record: &'a mut LoginRecord,
    shared: &'a Arc<PasswordState>,
    /// The user still has the reference.
    is_followed: bool,
    /// The reference is a program of the configuration in force.
    may_run: bool,
}

impl State {
    fn account(&mut self, key: &PasswordKey, to: &ServerUser) -> Option<Account<'_>> {
        let mut users = self
            .accounts
            .iter()
            .filter_map(|all| all.get(&key.reference));
        let is_followed = users.any(|names| names.binary_search(&to.user).is_ok());
        let may_run = key.login.is_some() && self.is_in_force(&key.reference);
        let source = self.sources.get_mut(key)?;
        let (record, shared) = self
            .logins
            .entry((key.reference.clone(), to.clone()))
            .or_default();
        Some(Account {
            source,
            record,
            shared,
            is_followed,
            may_run,
        })
    }
}

impl Account<'_> {
    fn credential(&self) -> Credential {
        if !self.is_followed {
            return Credential::Fixed;
        }
        Credential::Followed {
            has_connections: self.shared.has_connections(),
            awaits_read: self.source.error.is_none()
                && self.source.read < self.record.first_denial(),
        }
    }

    /// Applies the verdict on a failed login, and returns the error for the caller.
    fn fail(&mut self, error: ConnectError, caller: Caller, now: Instant) -> ConnectError {
        let denial = error.denial();
        if matches!(denial, Some(Denial::Password | Denial::Unreadable)) {
            self.record.on_denial(now);
        }
        // Any other failure leaves a rotation open, but only for its time.
        let is_rotating = self.shared.status() == PasswordStatus::Rotating;
        let Some(judged) = denial.or(is_rotating.then_some(Denial::Password)) else {
            return error;
        };
        let is_awaited = self.record.judge(judged, self.credential(), now).is_awaited;
        match judged {
            // The pool closes the connections, because `pg_hba.conf` may bar just one database.
            Denial::Account => return error,
            _ if is_awaited => self.shared.set_status(PasswordStatus::Rotating),
            Denial::Password => self.shared.set_status(PasswordStatus::Refused),
            Denial::Unreadable => self.shared.set_status(PasswordStatus::Working),
        }
        if self.may_run && self.record.is_refused() {
            self.source.request_run(now);
        }
        match denial {
            None => error,
            Some(_) if is_awaited && caller.spares_server() => {
                caller.report(self.record, ConnectError::AwaitedPassword(error.into()))
            }
            Some(_) => caller.report(self.record, error),
        }
    }
}

impl Passwords {
    /// Logs in by `attempt` with a password that cannot change. `login` has the password and all
    /// else that the server's answer depends on.
    pub(crate) async fn log_in_fixed<T>(
        &self,
        login: impl Hash,
        caller: Caller,
        attempt: impl Future<Output = Result<T, ConnectError>>,
    ) -> Result<T, ConnectError> {
        // A lookup may come just while an account is being replaced. Its refusal must not be the
        // answer to a client, so lookups have their own record.
        let [of_pools, of_lookups] =
            [false, true].map(|is_lookup| self.hasher.hash_one((&login, is_lookup)));
        let login = match caller {
            Caller::Lookup => of_lookups,
            _ => of_pools,
        };
        if caller.spares_server()
            && let Some(record) = self.state.lock().refused.get_mut(&login)
        {
            let admitted = record.admit(Credential::Fixed, Instant::now());
            admitted.map_err(|error| caller.report(record, error))?;
        }
        let outcome = attempt.await;
        let refused = &mut self.state.lock().refused;
        match outcome {
            Err(error) if error.is_wrong_password() && caller.spares_server() => {
                if refused.len() >= MAX_REFUSED {
                    refused.clear();
                }
                let record = refused.entry(login).or_default();
                record.on_refusal(&error, Instant::now());
                Err(caller.report(record, error))
            }
            outcome => outcome.inspect(|_| {
                refused.remove(&of_pools);
                refused.remove(&of_lookups);
            }),
        }
    }

    /// The state that the pools share about a reference; `None` if the node has forgotten it.
    pub(crate) fn state_of(
        &self,
        reference: &PasswordRef,
        to: &ServerUser,
    ) -> Option<Arc<PasswordState>> {
        let key = PasswordKey::new(reference, Some(to));
        self.state
            .lock()
            .account(&key, to)
            .map(|it| Arc::clone(it.shared))
    }

    /// Logs in by `attempt`, which gets a password of `reference`.
    pub(crate) async fn log_in<T>(
        &self,
        reference: &PasswordRef,
        to: &ServerUser,
        caller: Caller,
        attempt: impl AsyncFn(Arc<str>) -> Result<T, ConnectError>,
    ) -> Result<T, ConnectError> {
        let key = PasswordKey::new(reference, Some(to));
        self.note_use(&key);
        if caller == Caller::Pool {
            return self.try_each(&key, to, caller, &attempt).await;
        }
        if caller == Caller::Monitor {
            self.await_read(&key, None, MONITOR_FIRST_READ).await;
            let Err(why) = self.check_readable(&key) else {
                return self.try_each(&key, to, caller, &attempt).await;
            };
            // A refusal shows that the server runs. A login without the password does not count.
            return match attempt("unreadable password_ref".into()).await {
                Err(error) if !error.is_wrong_password() => Err(error),
                _ => Err(unreadable(&to.user, &why)),
            };
        }
        self.await_read(&key, None, PROBE_FIRST_READ).await;
        let began = Instant::now();
        let outcome = self.try_each(&key, to, caller, &attempt).await;
        if outcome
            .as_ref()
            .is_err_and(|it| it.is_wrong_password() || it.fault() == Fault::Rotating)
        {
            self.await_read(&key, Some(began), PROBE_NEXT_READ).await;
            if self.has_changed(reference, to, began) {
                return self.try_each(&key, to, caller, &attempt).await;
            }
        }
        outcome
    }

    /// The password for a single attempt, unless the server has refused it.
    pub(crate) fn current(&self, reference: &PasswordRef, to: &ServerUser) -> Option<Arc<str>> {
        let mut state = self.state.lock();
        let now = Instant::now();
        let Account { source, record, .. } =
            state.account(&PasswordKey::new(reference, Some(to)), to)?;
        let (first, _) = record.follow(&source.current(now).ok()?, source.previous(now), now);
        (!record.is_refused()).then_some(first)
    }

    /// Whether a login that failed at `since` would have another password now.
    pub(crate) fn has_changed(
        &self,
        reference: &PasswordRef,
        to: &ServerUser,
        since: Instant,
    ) -> bool {
        let state = self.state.lock();
        let source = state.sources.get(&PasswordKey::new(reference, Some(to)));
        source.is_some_and(|source| source.changed >= Some(since))
    }

    /// Keeps the password from being forgotten. A program is also run for a server that has no
    /// place in a hostgroup, such as one that `ctl setup` checks, but only on demand.
    fn note_use(&self, key: &PasswordKey) {
        let mut state = self.state.lock();
        let now = Instant::now();
        let may_run = key.login.is_some() && state.is_in_force(&key.reference);
        if may_run && !state.sources.contains_key(key) {
            state.sources.insert(key.clone(), Source::new(true, now));
            self.news.notify_one();
        }
        if let Some(source) = state.sources.get_mut(key) {
            source.used = now;
            if may_run && !source.is_wanted && source.current(now).is_err() {
                source.request_run(now);
            }
        }
    }

    fn check_readable(&self, key: &PasswordKey) -> Result<(), String> {
        let state = self.state.lock();
        state
            .sources
            .get(key)
            .ok_or(NOT_IN_FORCE)?
            .current(Instant::now())?;
        Ok(())
    }

    /// Tries the password in force and the one before it, as far as the server may get them.
    async fn try_each<T>(
        &self,
        key: &PasswordKey,
        to: &ServerUser,
        caller: Caller,
        attempt: &impl AsyncFn(Arc<str>) -> Result<T, ConnectError>,
    ) -> Result<T, ConnectError> {
        let began = Instant::now();
        let (current, (mut password, mut other)) = {
            let mut state = self.state.lock();
            let mut account = state
                .account(key, to)
                .ok_or_else(|| unreadable(&to.user, NOT_IN_FORCE))?;
            let current = (account.source.current(began)).map_err(|why| unreadable(&to.user, why));
            let current = current.map_err(|error| account.fail(error, caller, began))?;
            let order = account
                .record
                .follow(&current, account.source.previous(began), began);
            if caller.spares_server() {
                let credential = account.credential();
                let admitted = account.record.admit(credential, began);
                admitted.map_err(|error| account.fail(error, caller, began))?;
            }
            (current, order)
        };
        let outcome = loop {
            match (attempt(Arc::clone(&password)).await, other.take()) {
                (Err(error), Some(other)) if error.is_wrong_password() => password = other,
                (outcome, _) => break outcome,
            }
        };
        let mut state = self.state.lock();
        let now = Instant::now();
        let Some(mut account) = state.account(key, to) else {
            return outcome;
        };
        // The server has said nothing about a password that was read since.
        let is_current = account.record.concerns(&current);
        match outcome {
            Ok(_) if is_current => {
                account.record.on_success(&password, began);
                account.source.on_acceptance();
                if !account.record.is_refused() {
                    account.shared.set_status(PasswordStatus::Working);
                }
                outcome
            }
            Ok(_) => outcome,
            Err(error) => {
                if is_current && error.is_wrong_password() {
                    account.record.on_refusal(&error, now);
                    self.news.notify_one();
                }
                Err(account.fail(error, caller, now))
            }
        }
    }
}

fn unreadable(user: &str, why: &str) -> ConnectError {
    ConnectError::UnreadablePassword(format!(
        "the password_ref of '{user}' cannot be read: {why}"
    ))
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;

    use super::*;

    #[test]
    fn a_refused_lookup_refuses_no_client() {
        let passwords = Passwords::default();
        let logs_in = |caller, is_accepted: bool| {
            let refusal = ConnectError::UnfitPassword("no such role".into());
            let answer = is_accepted.then_some(()).ok_or(refusal);
            block_on(passwords.log_in_fixed("tenant", caller, async { answer })).is_ok()
        };
        assert!(!logs_in(Caller::Lookup, false));
        assert_eq!(passwords.state.lock().refused.len(), 1);
        assert!(logs_in(Caller::Pool, true));
        assert!(logs_in(Caller::Lookup, true));
    }
}
