//! The options of a session's user, and `select_version_forwarding`.

use quorumsql_config::{Protocol, User, VersionSource};
use quorumsql_servers::versions::MARIADB_PREFIX;
use quorumsql_wire::mysql::error_code;
use quorumsql_wire::sql::{ISOLATION, SettingChanges};

use super::greeting::own_version;
use super::{MysqlIdentity, MysqlSession};
use crate::frontend::drive::Next;
use crate::session::mysql::state::SessionState;

/// The text of error 1044, if a login of `user` must not ask for this schema.
pub(super) fn schema_refusal(user: &User, asked: Option<&[u8]>) -> Option<String> {
    let own = user
        .default_schema
        .as_ref()
        .filter(|_| user.options.schema_locked)?;
    let other = asked.filter(|asked| !asked.is_empty() && *asked != own.as_bytes())?;
    Some(locked(&user.name, &String::from_utf8_lossy(other)))
}

fn locked(user: &str, schema: &str) -> String {
    format!("Access denied for user '{user}' to database '{schema}': the user has schema_locked")
}

impl MysqlIdentity {
    /// Whether `schema_locked` keeps the session out of `schema`.
    pub(super) fn is_locked_out(&self, state: &SessionState, schema: &str) -> bool {
        let user = &self.user;
        // Without a `default_schema`, the first that it enters counts.
        let own = (user.default_schema.as_deref()).unwrap_or(&state.origin.schema);
        user.options.schema_locked && !own.is_empty() && !schema.is_empty() && schema != own
    }
}

impl MysqlSession {
    /// Behind a login, a change of the user and a reset.
    pub(super) fn take_user_options(&mut self) {
        let user = &self.identity.user;
        if let Some(level) = user.options.isolation {
            self.state.apply(&SettingChanges {
                variables: vec![(ISOLATION, level.as_str().into())],
                ..SettingChanges::default()
            });
        }
        if self
            .ctx
            .config()
            .mysql
            .forwards_fast(user, &self.state.origin)
        {
            self.begin_fast_forward();
        } else if self.session.is_dedicated.replace(false) {
            self.default_hostgroup.set_fixed(false);
            self.sharing.set_mode(user.sharing);
            self.account.login.born = 0;
        }
    }

    #[cold]
    pub(super) fn refuse_schema(&mut self, sequence: u8, schema: &str) -> Next {
        let text = locked(&self.identity.user.name, schema);
        self.send_error(sequence, error_code::SCHEMA_DENIED, text)
    }

    /// A text has left the locked schema in a way that did not show before it ran. Whichever schema
    /// the next statement got, somebody would not expect it: the session ends.
    #[cold]
    pub(super) fn end_outside_schema(&mut self, schema: &str) -> Next {
        let text = locked(&self.identity.user.name, schema);
        tracing::warn!(client = %self.link.peer_addr(), "session ends: {text}");
        let _told = self.refuse_schema(1, schema);
        Next::End
    }

    /// The node's answer to `SELECT VERSION()`; `None` = a server answers.
    #[cold]
    pub(super) fn local_version(&self) -> Option<String> {
        let config = self.ctx.config();
        let variables = config.variables(Protocol::Mysql);
        let known = match variables.options.version_source {
            _ if self.default_hostgroup.is_fixed() => return None,
            VersionSource::Server => return None,
            VersionSource::Remembered => self.server_version(),
            VersionSource::Greeting => None,
        };
        let text = known.unwrap_or_else(|| {
            own_version(
                &self.ctx,
                &self.worker.versions,
                variables,
                self.link.local_addr(),
            )
        });
        Some(
            text.strip_prefix(MARIADB_PREFIX)
                .unwrap_or(&text)
                .to_owned(),
        )
    }

    /// The version in the last greeting of a server of the session's default hostgroup.
    pub(super) fn server_version(&self) -> Option<String> {
        let (config, candidates) = (self.ctx.config(), self.ctx.candidates());
        let servers = candidates.of(Protocol::Mysql, self.default_hostgroup(&config));
        let mut open = servers.iter().filter(|candidate| candidate.is_open());
        let version = open.find_map(|open| self.ctx.dialer.versions.of(&open.server.address));
        version.map(|version| version.text)
    }
}
