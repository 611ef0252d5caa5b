//! COM_CHANGE_USER and COM_RESET_CONNECTION.

use std::sync::Arc;

use quorumsql_wire::mysql::handshake::{CACHING_SHA2, ChangeUser, NATIVE, new_scramble};
use quorumsql_wire::mysql::server_auth::{FirstReply, Proof};
use quorumsql_wire::mysql::{Command, error_code};

use super::MysqlSession;
use super::login::{first_schema, pool_key};
use super::packet::Request;
use super::proof::{AuthOccasion, LoginWire};
use crate::backend::mysql::ServerLogin;
use crate::config::{Protocol, User};
use crate::frontend::drive::Next;
use crate::session::DefaultHostgroup;
use crate::session::mysql::state::SessionState;

impl MysqlSession {
    /// Everything but user and schema returns to the state after login; the connection is reset or given back.
    pub(super) async fn reset_session(&mut self, sequence: u8) -> Next {
        self.give_up_connection().await;
        self.state.reset();
        self.send_ok(sequence, "")
    }

    /// Logs in anew, always with a fresh scramble. A refusal closes the connection, as a server does.
    pub(super) async fn change_user(&mut self, request: &Request) -> Next {
        let Ok(Command::ChangeUser(body)) = Command::decode(request.payload()) else {
            return Next::End;
        };
        // What it has sent behind the command belongs to the dialogue.
        if let Some(chunk) = self.commands.kept.take() {
            self.link.unread(chunk);
        }
        let limit = self
            .ctx
            .config()
            .side(Protocol::Mysql)
            .variables
            .connect_timeout_client;
        let ticker = self.ctx.ticker().clone();
        match ticker
            .guard(
                limit,
                Box::pin(self.try_change_user(body, request.sequence)),
            )
            .await
        {
            Ok(Some(next)) => next,
            Ok(None) | Err(_) => Next::End,
        }
    }

    /// `None` = the client was refused, or has gone.
    async fn try_change_user(&mut self, body: &[u8], sequence: u8) -> Option<Next> {
        let mut wire = LoginWire {
            link: &mut self.link,
            sequence,
            ctx: &self.ctx,
        };
        let Ok(change) = ChangeUser::decode(body, self.capabilities) else {
            return wire.refuse(error_code::HANDSHAKE, "Bad handshake");
        };
        let config = self.ctx.config();
        let name = String::from_utf8_lossy(change.user).into_owned();
        let account = config.account(Protocol::Mysql, &name, &self.ctx.shared().logins.secret);
        let default_plugin = &config
            .side(Protocol::Mysql)
            .variables
            .default_authentication_plugin;
        let first = FirstReply {
            offered: if *default_plugin == CACHING_SHA2 {
                CACHING_SHA2
            } else {
                NATIVE
            },
            scramble: new_scramble().ok()?,
            client_plugin: change.plugin,
            reply: change.auth,
            fresh_scramble: new_scramble().ok()?,
            secure: wire.link.is_secure(),
        };
        let proof = wire
            .prove(&account, AuthOccasion::ChangeUser, &first)
            .await?;
        let user = account.user;
        // Who stays the same has a place.
        if user.name != self.identity.user.name {
            self.identity.user_place = wire.user_place(&user)?;
        }
        wire.check_tls(&user)?;
        let sequence = wire.sequence;
        self.give_up_connection().await;
        let schema = first_schema(
            change.schema,
            &user,
            &config.side(Protocol::Mysql).variables,
        );
        let charset = change
            .charset
            .and_then(|id| u8::try_from(id).ok())
            .filter(|id| *id != 0)
            .unwrap_or(self.state.login_charset);
        self.become_user(user, proof, &schema, charset);
        Some(self.send_ok(sequence, ""))
    }

    fn become_user(&mut self, user: Arc<User>, proof: Proof, schema: &str, charset: u8) {
        let origin = self.ctx.origin(&self.link, &user.name, schema);
        self.session.set_origin(&origin);
        self.key = pool_key(&self.pool, &user.name, self.capabilities);
        self.server_login = ServerLogin { proof, charset };
        let of_login = SessionState::new(
            origin,
            charset,
            self.state.login_modes,
            self.state.settings.multi_statements,
        );
        self.state = SessionState {
            statements: self.state.statements.forgotten(),
            ..of_login
        };
        self.default_hostgroup = DefaultHostgroup::new(&user);
        self.identity.user = user;
    }
}
