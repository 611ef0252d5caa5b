//! How a client proves who it is, at login and with COM_CHANGE_USER.

use std::rc::Rc;
use std::sync::Arc;

use quorumsql_config::{MAX_PASSWORD_BYTES, Protocol, User};
use quorumsql_errors::{ErrorMessage, NodeError};
use quorumsql_io::{Chunk, Link};
use quorumsql_observe::logs::AuditEvent;
use quorumsql_observe::stats::client_errors::RefusalCause;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::mysql::ErrPacket;
use quorumsql_wire::mysql::auth::StoredPassword;
use quorumsql_wire::mysql::handshake::{MAX_LOGIN_PACKET, Scramble};
use quorumsql_wire::mysql::packet::decode_packet;
use quorumsql_wire::mysql::server_auth::{AuthStep, Denial, FirstReply, Proof, ServerAuth};

use crate::client_limits::Permit;
use crate::frontend::mysql::reply::send_packets;
use crate::logins::lookup::pass_through;
use crate::logins::{Account, REFUSAL_TICKS, Unavailable, access};
use crate::worker::WorkerContext;
use crate::worker::session::SessionEntry;

/// The largest login packet on a connection that allows a cleartext password: a token, with names
/// and connection attributes.
const MAX_TOKEN_PACKET: usize = MAX_PASSWORD_BYTES + (4 << 10);

/// A login dialogue: one packet at a time, both ways. A step that returns `None` has refused the
/// client, or the client has gone.
pub(crate) struct LoginWire<'a> {
    pub(crate) link: &'a mut Link,
    /// Sequence id of the next packet.
    pub(crate) sequence: u8,
    pub(crate) ctx: &'a WorkerContext,
    pub(crate) attempt: Attempt<'a>,
}

/// A login attempt, for the audit log.
pub(crate) struct Attempt<'a> {
    session: &'a SessionEntry,
    /// The event for a refusal.
    refused: AuditEvent,
    /// User and schema, once the client has named them.
    names: [String; 2],
}

impl<'a> Attempt<'a> {
    pub(crate) fn new(session: &'a SessionEntry, refused: AuditEvent) -> Self {
        let names = Default::default();
        Self {
            session,
            refused,
            names,
        }
    }

    pub(crate) fn asks_for(&mut self, user: &[u8], schema: Option<&[u8]>) {
        self.names = [user, schema.unwrap_or_default()]
            .map(|name| String::from_utf8_lossy(name).into_owned());
    }
}

impl LoginWire<'_> {
    /// Reads the client's next payload.
    pub(crate) async fn read(&mut self) -> Option<Vec<u8>> {
        let limit = if self.link.is_secure() {
            MAX_TOKEN_PACKET
        } else {
            MAX_LOGIN_PACKET
        };
        let mut chunk: Chunk = self.link.recv().await.ok()?;
        loop {
            if let Some(packet) = decode_packet(&chunk, limit).ok()? {
                let payload = packet.payload.to_vec();
                let consumed = packet.consumed;
                self.sequence = packet.sequence.wrapping_add(1);
                chunk.advance(consumed);
                self.link.unread(chunk);
                return Some(payload);
            }
            if self.link.recv_more(&mut chunk).await.ok()? == 0 {
                return None;
            }
        }
    }

    pub(crate) fn write(&mut self, fill: impl FnOnce(&mut Vec<u8>)) {
        send_packets(self.link, self.sequence, |packets| packets.packet(fill));
        self.sequence = self.sequence.wrapping_add(1);
    }

    async fn ask(&mut self, payload: Vec<u8>) -> Option<Vec<u8>> {
        self.write(|out| out.extend(payload));
        self.read().await
    }

    pub(crate) fn refuse<T>(&mut self, error: impl Into<ErrorMessage>) -> Option<T> {
        self.refuse_for(RefusalCause::Denied, &ErrPacket::new(error))
    }

    /// Refuses a login that the node cannot check.
    pub(crate) fn refuse_unchecked<T>(&mut self, _: Unavailable) -> Option<T> {
        let error = ErrPacket::new(NodeError::AccountUnchecked);
        self.refuse_for(RefusalCause::Unchecked, &error)
    }

    fn refuse_for<T>(&mut self, cause: RefusalCause, error: &ErrPacket) -> Option<T> {
        let text = &error.message;
        self.ctx
            .shared()
            .logins
            .refusals
            .log(&self.link.peer_addr().host(), text);
        let Attempt {
            session,
            refused,
            names: [user, schema],
        } = &self.attempt;
        let client = self.link.peer_addr().host();
        (self.ctx).note_refused_login(Protocol::Mysql, user, &client, text, cause);
        self.ctx
            .audit_as(session, self.link, *refused, [user, schema], text);
        self.write(|out| error.encode(out));
        None
    }

    /// Lets the client prove that it is the user `name`.
    pub(crate) async fn prove(
        &mut self,
        config: &Rc<Snapshot>,
        name: &str,
        mut first: FirstReply<'_>,
    ) -> Option<(Arc<User>, Proof)> {
        if let Some(text) = access::blocked(&self.ctx.logins, Protocol::Mysql, self.link) {
            return self.refuse(NodeError::HostBlocked.with(text));
        }
        let ctx = self.ctx;
        let mut account = match pass_through::account(&ctx.logins, config, self.link, name).await {
            Ok(account) => account,
            Err(error) => return self.refuse_unchecked(error),
        };
        // A Unix socket has no TLS, but allows cleartext passwords.
        if first.secure
            && !pass_through::may_exist(&account)
            && let Some(user) = ctx
                .logins
                .challenge_only(config, Protocol::Mysql, self.link, name)
        {
            (account.user, account.lookup, first.secure) = (user, None, false);
        }
        let user = &account.user;
        let first = &first;
        let known = match &account.lookup {
            Some(key) => pass_through::last_password(&ctx.logins, key),
            None => ctx.shared().logins.known.of(&user.password),
        };
        let (mut auth, asked) = ServerAuth::begin(passwords(user), known, first);
        auth.offer_key(ctx.logins.rsa_key());
        let mut with_password = !first.reply.is_empty();
        let mut reply = match asked {
            None => first.reply.to_vec(),
            Some(payload) => self.ask(payload).await?,
        };
        loop {
            with_password |= !reply.is_empty();
            let heard = ctx.ticker().now();
            let (next, mut step) = judge(self.link, ctx, &account, auth, reply).await?;
            auth = next;
            if let Some(key) = &account.lookup {
                step = self.pass_through(key, &mut auth, step).await?;
            }
            match step {
                AuthStep::Continue(payload) => reply = self.ask(payload).await?,
                AuthStep::Accepted { before, proof, .. } if pass_through::may_exist(&account) => {
                    if !before.is_empty() {
                        self.write(|out| out.extend(before));
                    }
                    access::note_success(&ctx.logins, Protocol::Mysql, self.link);
                    return Some((account.user, proof));
                }
                AuthStep::Accepted { .. } | AuthStep::Denied(_) => {
                    let denial = if let AuthStep::Denied(denial) = step {
                        denial
                    } else {
                        Denial::WrongPassword
                    };
                    ctx.stats(Protocol::Mysql).denied_password.add(1);
                    if denial == Denial::WrongPassword {
                        access::note_failure(&ctx.logins, Protocol::Mysql, self.link, name);
                    }
                    ctx.ticker().reaches(heard + REFUSAL_TICKS).await;
                    return self.refuse(NodeError::WrongPassword.with(denied(
                        &user.name,
                        self.link,
                        with_password,
                        denial,
                    )));
                }
            }
        }
    }

    /// The `info` of the OK packet that ends the login.
    pub(crate) fn login_info(
        &self,
        config: &Snapshot,
        proof: &Proof,
        scramble: &Scramble,
    ) -> String {
        match &config.mysql.client_tls {
            Some(tls) if self.link.tls().is_some() => tls.certificate_proof(proof, scramble),
            _ => String::new(),
        }
    }

    /// Takes a permit under the user's `max_connections`.
    pub(crate) fn user_permit(&mut self, user: &User) -> Option<Permit> {
        let name = &user.name;
        let max = user.max_connections;
        let ledger = self.ctx.shared().rows.ledger(Protocol::Mysql);
        ledger.turnovers.add_client(name);
        self.ctx.shared().limits.user(Protocol::Mysql, name, max).or_else(|| {
            self.ctx.stats(Protocol::Mysql).denied_user_limit.add(1);
            let text = format!("User '{name}' has exceeded the 'max_user_connections' resource (current value: {max})");
            self.refuse(NodeError::UserLimit.with(text))
        })
    }
}

/// The primary password, and the additional one.
fn passwords(user: &User) -> Vec<StoredPassword> {
    let stored = std::iter::once(user.password.as_str()).chain(user.additional_password.as_deref());
    stored
        .map(|text| StoredPassword::parse(text.as_bytes()))
        .collect()
}

/// Runs one step of the authentication, on another thread if the step is slow.
async fn judge(
    link: &Link,
    ctx: &WorkerContext,
    account: &Account,
    mut auth: ServerAuth,
    reply: Vec<u8>,
) -> Option<(ServerAuth, AuthStep)> {
    let logins = &ctx.shared().logins;
    let is_dear = auth.is_dear();
    let known = Arc::clone(&logins.known);
    let stored = account.user.password.clone();
    let is_looked_up = account.lookup.is_some();
    let work = move || {
        // All looked-up users have the same placeholder hash, so no password may be cached under
        // it.
        if is_looked_up {
            let step = auth.on_reply(&reply);
            return (auth, step);
        }
        if is_dear {
            // Another login of the same user may have proved the password while this one waited.
            auth.learn(known.of(&stored));
        }
        let step = auth.on_reply(&reply);
        if let AuthStep::Accepted {
            proof: Proof::Clear(clear),
            which: 0,
            ..
        } = &step
            && clear.as_slice() != stored.as_bytes()
        {
            known.note(&stored, clear);
        }
        (auth, step)
    };
    if is_dear {
        logins.clients.run(&link.peer_addr().host(), work).await
    } else {
        Some(work())
    }
}

/// The text of error 1045.
fn denied(user: &str, link: &Link, with_password: bool, denial: Denial) -> String {
    let client = link.peer_addr().host();
    let using = if with_password { "YES" } else { "NO" };
    match denial {
        Denial::WrongPassword => format!(
            "ProxySQL Error: Access denied for user '{user}'@'{client}' (using password: {using})"
        ),
        Denial::NeedsSecureChannel => format!(
            "ProxySQL Error: Access denied for user '{user}'@'{client}': the stored password is a hash that only full \
             authentication can check, which needs an encrypted connection; connect with TLS or a Unix socket, or store the \
             password in clear or as a mysql_native_password hash"
        ),
    }
}
