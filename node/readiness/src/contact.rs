//! The verifier's session on one server, and the trial logins of the executor's account there. An
//! open session proves nothing about a new login, which replicas and the next leader need.

use std::net::IpAddr;
use std::time::Instant;

use quorumsql_config::Protocol;
use quorumsql_replication::{Login, within};

use crate::attempt::{Attempt, SHORT_PAUSE};
use crate::login::LoginFailure;
use crate::profile::{Epoch, Profile, Profiled};
use crate::trial::Pass;

/// A server that answers the executor.
pub(crate) struct Contact<S> {
    pub(crate) login: Login,
    /// `None` if the server's profile could not be read in this pass.
    pub(crate) session: Option<S>,
    pub(crate) ip: Option<IpAddr>,
    /// Why there is no session.
    pub(crate) error: String,
    attempt: Option<Attempt>,
}

impl<S: Profiled> Contact<S> {
    pub(crate) fn new(login: Login) -> Self {
        let ip = login.server.address.host.parse().ok();
        Self {
            login,
            session: None,
            ip,
            error: String::new(),
            attempt: None,
        }
    }

    /// The failure of the executor's last trial login.
    pub(crate) fn failure(&self) -> Option<&LoginFailure> {
        self.attempt.as_ref()?.failure.as_ref()
    }

    /// Reads the server's profile, and tries a login if that is due or the session has ended.
    pub(crate) async fn visit(
        &mut self,
        earlier: Option<&Profile<S::Facts>>,
        pass: &Pass<'_>,
    ) -> Option<Profile<S::Facts>> {
        let had_session = self.session.is_some();
        let mut profile = self.read(earlier, pass).await;
        let epoch = |profile: Option<&Profile<S::Facts>>| {
            profile
                .or(earlier)
                .map_or_else(Epoch::default, |profile| profile.epoch.clone())
        };
        let now = Instant::now();
        let is_due = (self.attempt.as_ref()).is_none_or(|last| {
            last.is_due(&epoch(profile.as_ref()), SHORT_PAUSE, pass.request, now)
        });
        let is_interrupted =
            had_session || self.failure().is_some_and(|failure| !failure.is_refusal());
        if is_due || is_interrupted && profile.is_none() {
            let failure = self.log_in(pass).await.err();
            if profile.is_none() {
                profile = self.read(earlier, pass).await;
            }
            let epoch = epoch(profile.as_ref());
            self.attempt = Some(Attempt::new(self.attempt.as_ref(), failure, &epoch, now));
        }
        profile
    }

    async fn log_in(&mut self, pass: &Pass<'_>) -> Result<(), LoginFailure> {
        let server = &self.login.server;
        let mut account = self.login.account.clone();
        if server.protocol == Protocol::Mysql {
            account.database.clear();
        }
        let result = pass.log_in_again(server, &account).await;
        let connection = result.inspect_err(|failure| self.error.clone_from(&failure.text))?;
        self.ip = connection.address().or(self.ip);
        // A new MySQL session shows the account that the server chooses now. PostgreSQL's session is
        // kept, because each session has its own time of the last reload.
        if self.session.is_none() || server.protocol == Protocol::Mysql {
            let session = self.session.insert(S::new(connection, self.login.clone()));
            // The first statement marks the session. The next read notices a failure.
            drop(within(pass.timeout, session.connection().execute("SELECT 1")).await);
        }
        Ok(())
    }

    async fn read(
        &mut self,
        earlier: Option<&Profile<S::Facts>>,
        pass: &Pass<'_>,
    ) -> Option<Profile<S::Facts>> {
        let result = within(pass.timeout, self.session.as_mut()?.profile(earlier)).await;
        if let Err(error) = &result {
            (self.session, self.error) = (None, error.to_string());
        }
        result.ok()
    }
}
