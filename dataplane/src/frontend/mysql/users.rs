//! COM_CHANGE_USER and COM_RESET_CONNECTION (mysql-dataplane 1.12).

use std::sync::Arc;

use quorumsql_wire::mysql::handshake::{CACHING_SHA2, ChangeUser, NATIVE, new_scramble};
use quorumsql_wire::mysql::server_auth::{FirstReply, Proof};
use quorumsql_wire::mysql::{Command, error_code};

use super::MysqlSession;
use super::login::{first_schema, pool_key};
use super::packet::Request;
use super::proof::{AuthOccasion, Refusal, prove};
use super::state::SessionState;
use crate::backend::mysql::ServerLogin;
use crate::config::{Protocol, User};
use crate::frontend::drive::Next;
use crate::routing::DefaultHostgroup;

impl MysqlSession {
    /// Everything but user and schema returns to the state after login; the connection is reset or given back.
    pub(super) async fn reset_session(&mut self, sequence: u8) -> Next {
        self.give_up_connection().await;
        self.state.reset();
        self.send_ok(sequence, "")
    }

    /// Logs in anew, always with a fresh scramble. A refusal closes the connection, as a server does.
    pub(super) async fn change_user(&mut self, request: &Request) -> Next {
        let Ok(Command::ChangeUser(body)) = Command::decode(request.payload()) else { return Next::End };
        // What it has sent behind the command belongs to the dialogue.
        if let Some(chunk) = self.commands.kept.take() {
            self.link.unread(chunk);
        }
        let limit = self.ctx.config().side(Protocol::Mysql).variables.connect_timeout_client;
        let ticker = self.ctx.ticker().clone();
        match ticker.guard(limit, Box::pin(self.try_change_user(body, request.sequence))).await {
            Ok(Some(next)) => next,
            Ok(None) | Err(_) => Next::End,
        }
    }

    /// `None` = the client has gone.
    async fn try_change_user(&mut self, body: &[u8], mut sequence: u8) -> Option<Next> {
        let Ok(change) = ChangeUser::decode(body, self.capabilities) else {
            return Some(self.refuse_user(sequence, (error_code::HANDSHAKE, "Bad handshake".into())));
        };
        let config = self.ctx.config();
        let name = String::from_utf8_lossy(change.user).into_owned();
        let account = config.account(Protocol::Mysql, &name, &self.ctx.shared().logins.secret);
        let default_plugin = &config.side(Protocol::Mysql).variables.default_authentication_plugin;
        let first = FirstReply {
            offered: if *default_plugin == CACHING_SHA2 { CACHING_SHA2 } else { NATIVE },
            scramble: new_scramble().ok()?,
            client_plugin: change.plugin,
            reply: change.auth,
            fresh_scramble: new_scramble().ok()?,
            secure: self.link.is_secure(),
        };
        let proof = match prove(&mut self.link, &mut sequence, &self.ctx, &account, AuthOccasion::ChangeUser, &first).await? {
            Ok(proof) => proof,
            Err(refusal) => return Some(self.refuse_user(sequence, refusal)),
        };
        let user = account.user;
        // Who stays the same has a place.
        if user.name != self.identity.user.name {
            let Some(place) = self.ctx.shared().limits.user(Protocol::Mysql, &user.name, user.max_connections) else {
                self.ctx.stats(Protocol::Mysql).denied_user_limit.add(1);
                let limit = user.max_connections;
                let text = format!("User '{name}' has exceeded the 'max_user_connections' resource (current value: {limit})");
                return Some(self.refuse_user(sequence, (error_code::USER_LIMIT, text)));
            };
            self.identity.user_place = place;
        }
        if user.require_tls && self.link.tls().is_none() {
            let text = format!("ProxySQL Error: Access denied for user '{name}' (using password: YES). SSL is required");
            return Some(self.refuse_user(sequence, (error_code::ACCESS_DENIED, text)));
        }
        self.give_up_connection().await;
        let schema = first_schema(change.schema, &user, &config.side(Protocol::Mysql).variables);
        let charset = change.charset.and_then(|id| u8::try_from(id).ok()).filter(|id| *id != 0).unwrap_or(self.state.login_charset);
        self.become_user(user, proof, &schema, charset);
        Some(self.send_ok(sequence, ""))
    }

    fn become_user(&mut self, user: Arc<User>, proof: Proof, schema: &str, charset: u8) {
        let origin = self.ctx.origin(&self.link, &user.name, schema);
        self.session.set_origin(&origin);
        self.key = pool_key(&self.pool, &user.name, self.capabilities);
        self.server_login = ServerLogin { proof, charset };
        let statements = self.state.statements.forgotten();
        self.state = SessionState {
            statements,
            modes: self.state.login_modes,
            login_modes: self.state.login_modes,
            ..SessionState::new(origin, charset, self.state.settings.multi_statements)
        };
        self.default_hostgroup = DefaultHostgroup::new(&user);
        self.identity.user = user;
    }

    fn refuse_user(&mut self, sequence: u8, (code, text): Refusal) -> Next {
        self.ctx.shared().logins.refusals.log(&self.link.peer_addr().host(), &text);
        let _ = self.send_error(sequence, code, text);
        Next::End
    }
}
