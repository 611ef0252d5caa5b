//! How a client proves who it is, at login and with COM_CHANGE_USER (mysql-dataplane 1.5 to 1.8).

use std::sync::Arc;

use quorumsql_io::{Chunk, Link};
use quorumsql_wire::mysql::auth::StoredPassword;
use quorumsql_wire::mysql::error_code::{self, ErrorCode};
use quorumsql_wire::mysql::handshake::MAX_LOGIN_PACKET;
use quorumsql_wire::mysql::packet::decode_packet;
use quorumsql_wire::mysql::server_auth::{AuthStep, Denial, FirstReply, Proof, ServerAuth};

use super::reply::send_packets;
use crate::config::{Protocol, User};
use crate::logins::{Account, REFUSAL_TICKS};
use crate::worker::WorkerContext;

/// Why a login fails: code and text.
pub(super) type Refusal = (ErrorCode, String);

/// Which of the two dialogues.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum AuthOccasion {
    Login,
    ChangeUser,
}

/// The next payload of a login dialogue; `sequence` becomes the answer's. `None` = gone, or no protocol.
pub(super) async fn read_payload(link: &mut Link, sequence: &mut u8) -> Option<Vec<u8>> {
    let mut chunk: Chunk = link.recv().await.ok()?;
    loop {
        if let Some(packet) = decode_packet(&chunk, MAX_LOGIN_PACKET).ok()? {
            let payload = packet.payload.to_vec();
            let consumed = packet.consumed;
            *sequence = packet.sequence.wrapping_add(1);
            chunk.advance(consumed);
            link.unread(chunk);
            return Some(payload);
        }
        if link.recv_more(&mut chunk).await.ok()? == 0 {
            return None;
        }
    }
}

/// Lets a client prove that it is who `account` is for. `sequence` is that of the next packet, then and afterwards; `None` = it has gone.
pub(super) async fn prove(
    link: &mut Link,
    sequence: &mut u8,
    ctx: &WorkerContext,
    account: &Account,
    occasion: AuthOccasion,
    first: &FirstReply<'_>,
) -> Option<Result<Proof, Refusal>> {
    let user = &account.user;
    let known = ctx.shared().logins.known.of(&user.password);
    let (mut auth, asked) = match occasion {
        AuthOccasion::Login => ServerAuth::begin(passwords(user), known, first),
        AuthOccasion::ChangeUser => ServerAuth::change_user(passwords(user), known, first),
    };
    let mut with_password = !first.reply.is_empty();
    let mut reply = match asked {
        None => first.reply.to_vec(),
        Some(payload) => ask(link, sequence, &payload).await?,
    };
    loop {
        with_password |= !reply.is_empty();
        let heard = ctx.ticker().now();
        let (next, step) = judge(link, ctx, user, auth, reply).await?;
        auth = next;
        match step {
            AuthStep::Continue(payload) => reply = ask(link, sequence, &payload).await?,
            AuthStep::Accepted { before, proof, .. } if account.exists => {
                if !before.is_empty() {
                    send_packets(link, *sequence, |packets| packets.payload(&before));
                    *sequence = sequence.wrapping_add(1);
                }
                return Some(Ok(proof));
            }
            AuthStep::Accepted { .. } | AuthStep::Denied(_) => {
                let denial = if let AuthStep::Denied(denial) = step { denial } else { Denial::WrongPassword };
                ctx.stats(Protocol::Mysql).denied_password.add(1);
                ctx.ticker().reaches(heard + REFUSAL_TICKS).await;
                return Some(Err(denied(&user.name, link, with_password, denial)));
            }
        }
    }
}

async fn ask(link: &mut Link, sequence: &mut u8, payload: &[u8]) -> Option<Vec<u8>> {
    send_packets(link, *sequence, |packets| packets.payload(payload));
    read_payload(link, sequence).await
}

/// The primary password, and the additional one.
fn passwords(user: &User) -> Vec<StoredPassword> {
    let stored = std::iter::once(user.password.as_str()).chain(user.additional_password.as_deref());
    stored.map(|text| StoredPassword::parse(text.as_bytes())).collect()
}

/// One step of the dialogue; elsewhere if it takes long.
async fn judge(link: &Link, ctx: &WorkerContext, user: &User, mut auth: ServerAuth, reply: Vec<u8>) -> Option<(ServerAuth, AuthStep)> {
    let logins = &ctx.shared().logins;
    let is_dear = auth.is_dear();
    let (known, stored) = (Arc::clone(&logins.known), user.password.clone());
    let work = move || {
        if is_dear {
            // Others of the same user may have proved it while this one waited.
            auth.learn(known.of(&stored));
        }
        let step = auth.on_reply(&reply);
        if let AuthStep::Accepted { proof: Proof::Clear(clear), which: 0, .. } = &step
            && clear.as_slice() != stored.as_bytes()
        {
            known.note(&stored, clear);
        }
        (auth, step)
    };
    if is_dear { logins.clients.run(&link.peer_addr().host(), work).await } else { Some(work()) }
}

/// The text of 1045 (mysql-dataplane 1.8).
fn denied(user: &str, link: &Link, with_password: bool, denial: Denial) -> Refusal {
    let (client, using) = (link.peer_addr().host(), if with_password { "YES" } else { "NO" });
    let text = match denial {
        Denial::WrongPassword => format!("ProxySQL Error: Access denied for user '{user}'@'{client}' (using password: {using})"),
        Denial::NeedsSecureChannel => format!(
            "ProxySQL Error: Access denied for user '{user}'@'{client}': the stored password is a hash that only full \
             authentication can check, which needs an encrypted connection; connect with TLS or a Unix socket, or store the \
             password in clear or as a mysql_native_password hash"
        ),
    };
    (error_code::ACCESS_DENIED, text)
}
