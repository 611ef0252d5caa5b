//! A session's user: its options, COM_CHANGE_USER and COM_RESET_CONNECTION.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorumsql_config::mapping::Mapping;
use quorumsql_config::{Protocol, User, UserSharing};
use quorumsql_errors::NodeError;
use quorumsql_observe::logs::AuditEvent;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_policy::pipeline::rules::destination_for;
use quorumsql_servers::backend::mysql::ServerLogin;
use quorumsql_servers::pins::Pin;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_servers::pool::{AcquireError, DEDICATED};
use quorumsql_servers::sharing::Lookup;
use quorumsql_wire::mysql::command::byte;
use quorumsql_wire::mysql::handshake::ChangeUser;
use quorumsql_wire::mysql::scanner::ResponseKind;
use quorumsql_wire::mysql::server_auth::FirstReply;
use quorumsql_wire::sql::{ISOLATION, SettingChanges};

use super::proof::{Attempt, LoginWire};
use super::{MysqlIdentity, first_schema, pool_key};
use crate::frontend::drive::Next;
use crate::frontend::mysql::MysqlCore;
use crate::frontend::mysql::client::ClientSide;
use crate::frontend::mysql::input::commands::use_facts;
use crate::frontend::mysql::reply::Reply;
use crate::frontend::mysql::state::SessionState;
use crate::worker::session::SessionEntry;

/// The longest wait for a server to confirm a new schema. After that, the first statement reports
/// any error.
const SCHEMA_LIMIT: Duration = Duration::from_secs(2);

/// The parts of a session that a change of user or a reset replaces.
pub(crate) struct UserChange<'a> {
    pub(crate) client: &'a mut ClientSide,
    pub(crate) core: &'a mut MysqlCore,
    pub(crate) state: &'a mut SessionState,
    pub(crate) identity: &'a mut MysqlIdentity,
}

/// The user that a COM_CHANGE_USER has proved, and that the session is yet to become.
pub(crate) struct ProvenUser<'a> {
    user: Arc<User>,
    change: ChangeUser<'a>,
    mapping: Mapping<'a>,
    login: ServerLogin,
    /// The `info` and the sequence id of the OK packet.
    info: String,
    sequence: u8,
}

impl UserChange<'_> {
    fn reply(&mut self) -> Reply<'_> {
        Reply::new(self.client, self.core, self.state)
    }

    /// Restores the state after login, except for the user and the schema. The session must have
    /// ended on its server.
    pub(crate) fn reset(&mut self, sequence: u8) -> Next {
        self.state.reset(&self.core.origin.schema);
        apply_user_options(
            self.state,
            self.core,
            &self.client.entry,
            &self.identity.user,
        );
        self.reply().ok(sequence, "")
    }

    /// Authenticates the client again. Returns `None` if the client was refused or has gone.
    pub(crate) async fn authenticate<'a>(
        &mut self,
        config: &'a Rc<Snapshot>,
        body: &'a [u8],
        sequence: u8,
    ) -> Option<ProvenUser<'a>> {
        let mut wire = LoginWire {
            link: &mut self.client.link,
            sequence,
            ctx: &self.core.ctx,
            attempt: Attempt::new(&self.client.entry, AuditEvent::ChangeUserRefused),
        };
        let Ok(change) = ChangeUser::decode(body, self.client.capabilities) else {
            return wire.refuse(NodeError::BadHandshake);
        };
        wire.attempt.asks_for(change.user, change.schema);

        let name = String::from_utf8_lossy(change.user).into_owned();
        let first = FirstReply {
            offered: None,
            scramble: self.identity.scramble,
            client_plugin: change.plugin,
            reply: change.auth,
            secure: wire.link.is_secure(),
        };
        let (user, proof) = wire.prove(config, &name, first).await?;
        // A client that keeps its user keeps its permit.
        if user.name != self.identity.user.name {
            self.identity.user_permit = wire.user_permit(&user)?;
        }
        if let Some(text) = schema_refusal(&user, change.schema) {
            return wire.refuse(NodeError::SchemaLocked.with(text));
        }
        let info = wire.login_info(config, &proof, &self.identity.scramble);
        let (mapping, login) = wire.map(&config.mysql, &user, proof)?;
        Some(ProvenUser {
            user,
            change,
            mapping,
            login,
            info,
            sequence: wire.sequence,
        })
    }

    /// Becomes the `proven` user, unless a server refuses the user or its schema. The session must
    /// have ended on its server.
    pub(crate) async fn finish(&mut self, config: &Snapshot, proven: ProvenUser<'_>) -> Next {
        let ProvenUser {
            user,
            change,
            mapping,
            login,
            info,
            sequence,
        } = proven;
        let schema = first_schema(
            change.schema,
            &user,
            &config.side(Protocol::Mysql).variables,
        );
        let charset = change
            .charset
            .and_then(|id| u8::try_from(id).ok())
            .filter(|id| *id != 0)
            .unwrap_or(self.state.login_charset());
        let is_same = user.name == self.identity.user.name && schema == self.state.settings.schema;
        self.become_user(user, login, &mapping, &schema, charset);
        if !is_same && !schema.is_empty() {
            let asked = Box::pin(
                self.core
                    .refusal_of_schema(&self.client.entry, &schema, config),
            );
            if let Ok(Some(refusal)) = self.core.ctx.ticker().guard(SCHEMA_LIMIT, asked).await {
                self.client.audit(self.core, AuditEvent::ChangeUserRefused);
                let _told = self.reply().payload(sequence, &refusal);
                return Next::End;
            }
        }
        apply_user_options(
            self.state,
            self.core,
            &self.client.entry,
            &self.identity.user,
        );
        self.client.audit(self.core, AuditEvent::ChangeUser);
        self.reply().ok(sequence, &info)
    }

    fn become_user(
        &mut self,
        user: Arc<User>,
        login: ServerLogin,
        mapping: &Mapping<'_>,
        schema: &str,
        charset: u8,
    ) {
        let origin =
            self.core
                .ctx
                .origin(&self.client.link, &user.name, schema, mapping.is_looked_up);
        self.client.entry.set_origin(&origin);
        self.core.origin = origin;
        self.core.account.key = pool_key(
            &self.core.account.pool,
            &user.name,
            self.client.capabilities,
            charset,
        );
        self.core.account.login = ServerLogin { charset, ..login };
        self.core.lookup = Lookup::new(user.sharing);
        self.state.change_user(schema, charset);
        self.identity.user = user;
        self.core.apply_mapping(&self.identity.user, mapping);
    }
}

impl MysqlCore {
    /// The error with which a server refuses the session's user or schema.
    async fn refusal_of_schema(
        &self,
        entry: &SessionEntry,
        schema: &str,
        config: &Snapshot,
    ) -> Option<Vec<u8>> {
        let facts = KnownStatement::new(use_facts(schema.to_owned()));
        let hostgroup = destination_for(&config.mysql, &self.origin, b"", &facts)
            .unwrap_or_else(|| self.default_hostgroup.get());
        let mut server = match self
            .account
            .pool
            .acquire(config, self.account.any_in(entry, hostgroup))
            .await
        {
            Ok(server) => server,
            Err(AcquireError::Refused(error)) => return Some(error.raw),
            Err(_) => return None,
        };
        let command = [&[byte::INIT_DB], schema.as_bytes()].concat();
        let outcome = server.call(ResponseKind::Simple, &command).await.ok()?;
        if outcome.is_ok() {
            schema.clone_into(&mut server.state.settings.schema);
        }
        server.release();
        outcome.err()
    }

    /// Rules out the connections from before the last known change of an account or a global default,
    /// and those from before the generation `oldest`.
    #[cold]
    pub(crate) fn follow_accounts(&mut self, oldest: u64) {
        let login = &mut self.account.login;
        login.accounts = oldest.max(self.ctx.dialer.mysql_accounts.load(Ordering::Relaxed));
        login.is_new = false;
    }
}

/// The text of error 1044, if a login of `user` must not ask for this schema.
pub(crate) fn schema_refusal(user: &User, asked: Option<&[u8]>) -> Option<String> {
    let own = user
        .default_schema
        .as_ref()
        .filter(|_| user.options.schema_locked)?;
    let other = asked.filter(|asked| !asked.is_empty() && *asked != own.as_bytes())?;
    Some(locked(&user.name, &String::from_utf8_lossy(other)))
}

pub(crate) fn locked(user: &str, schema: &str) -> String {
    format!("Access denied for user '{user}' to database '{schema}': the user has schema_locked")
}

/// Applies the user's options after a login, a change of user or a reset.
pub(crate) fn apply_user_options(
    state: &mut SessionState,
    core: &mut MysqlCore,
    entry: &SessionEntry,
    user: &User,
) {
    core.follow_accounts(0);
    core.account.login.is_new = true;
    // The node's own clients count on autocommit, whatever the server's default is.
    if entry.is_private.get() {
        state.first_autocommit.settle();
    }
    if let Some(level) = user.options.isolation {
        state.apply(&SettingChanges {
            variables: vec![(ISOLATION, level.as_str().into())],
            ..SettingChanges::default()
        });
    }
    if core.ctx.config().mysql.forwards_fast(user, &core.origin) {
        entry.is_dedicated.set(true);
        core.default_hostgroup.set_fixed(true);
        // No other client gets the connection, so stored code may leave anything there.
        core.lookup = Lookup::new(UserSharing::Always);
        core.account.login.born = DEDICATED;
        state.affinity.note_hidden_state(Pin::FastForward);
    } else if entry.is_dedicated.replace(false) {
        core.default_hostgroup.set_fixed(false);
        core.lookup = Lookup::new(user.sharing);
        core.account.login.born = 0;
    }
}
