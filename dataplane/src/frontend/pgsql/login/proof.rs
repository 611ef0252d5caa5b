//! How a PostgreSQL client proves who it is. It drives the dialogue of
//! `quorumsql_wire::pgsql::auth`, or has a server check the client's password.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use quorumsql_config::tls::ClientTls;
use quorumsql_config::{AuthMethod, MAX_PASSWORD_BYTES, Password, Protocol, User};
use quorumsql_errors::NodeError;
use quorumsql_io::Link;
use quorumsql_servers::backend::pgsql::messages::MessageReader;
use quorumsql_servers::backend::pgsql::nonce;
use quorumsql_servers::hashing::HashingTurn;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::auth::{MESSAGE_CAP, ServerAuth, ServerStep, password_failed};
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::startup::StartupParameters;
use quorumsql_wire::pgsql::{backend, frontend};
use zeroize::Zeroizing;

use super::Refused;
use crate::frontend::pgsql::worker::PgsqlWorker;
use crate::logins::lookup::{Key, auth_query, pass_through};
use crate::logins::{REFUSAL_TICKS, Unavailable, access};
use crate::worker::WorkerContext;

/// The most bytes of a message with a cleartext password. A password that is a little too long is
/// answered as a wrong one.
const CLEARTEXT_CAP: usize = MAX_PASSWORD_BYTES + MESSAGE_CAP;

/// Authenticates the client. Returns the user and its password for servers: if only a hash is
/// stored, the secret that the client has revealed.
pub(crate) async fn authenticate(
    link: &mut Link,
    ctx: &Rc<WorkerContext>,
    config: &Rc<Snapshot>,
    worker: &PgsqlWorker,
    parameters: &StartupParameters,
    tls: Option<&ClientTls>,
    out: &mut Vec<u8>,
) -> Result<(Arc<User>, Password), Refused> {
    if let Some(text) = access::blocked(&ctx.logins, Protocol::Pgsql, link) {
        return Err(ErrorFields::fatal(NodeError::HostBlocked.with(text)).into());
    }
    let logins = &ctx.shared().logins;
    let name = &parameters.user;
    let database = &parameters.database;
    let began = Instant::now();
    let mut account = auth_query::account(&ctx.logins, config, link, name, database).await?;
    if let Some(key) = account.lookup.as_ref().filter(|key| key.passes_through()) {
        return Box::pin(confirm_by_server(link, ctx, account.user, key, out)).await;
    }
    if access::is_enough(&account) {
        access::note_success(&ctx.logins, Protocol::Pgsql, link);
        return Ok((account.user, Password::default()));
    }
    let mut method = config.pgsql.accounts.settings.method;
    if method == AuthMethod::Cleartext
        && !account.exists
        && let Some(user) = ctx
            .logins
            .challenge_only(config, Protocol::Pgsql, link, name)
    {
        account.user = user;
        method = AuthMethod::Scram;
    }
    let secrets = worker.secrets(&account, &logins.secret);
    let mut auth = ServerAuth::start(
        &parameters.user,
        secrets,
        method,
        tls.and_then(ClientTls::end_point),
        nonce()?,
        out,
    );
    let cap = match method {
        AuthMethod::Cleartext => CLEARTEXT_CAP,
        AuthMethod::Md5 | AuthMethod::Scram => MESSAGE_CAP,
    };
    let mut messages = MessageReader::new(link, cap);
    loop {
        let answer = ask(&mut messages, out).await?;
        let heard = ctx.ticker().now();
        let turn = if auth.is_dear() {
            Box::pin(hashing_turn(ctx, &messages.link.peer_addr().host(), &auth)).await
        } else {
            None
        };
        let mut buffer = std::mem::take(out);
        let work = move || {
            buffer.clear();
            let step = auth.on_message(&answer, &mut buffer);
            (auth, step, buffer)
        };
        let done = match turn {
            Some(turn) => turn.run(work).await,
            None => Some(work()),
        };
        let step;
        (auth, step, *out) = done.ok_or(Refused::Quiet)?;
        match step {
            ServerStep::Continue => {}
            ServerStep::Done if account.exists => {
                access::note_success(&ctx.logins, Protocol::Pgsql, messages.link);
                messages.unread();
                let proof = auth.into_proof().map(Password::from);
                let password = proof.unwrap_or_else(|| account.user.own_password());
                return Ok((account.user, password));
            }
            ServerStep::Done | ServerStep::Failed(_) => {
                let side = &*config.pgsql;
                let link = &*messages.link;
                if auth_query::has_changed(&ctx.logins, side, link, &account, database, began).await
                {
                    return Err(Unavailable.into());
                }
                access::note_failure(&ctx.logins, Protocol::Pgsql, link, name);
                ctx.ticker().reaches(heard + REFUSAL_TICKS).await;
                let ServerStep::Failed(fields) = step else {
                    return Err(password_failed(&parameters.user).into());
                };
                return Err(fields.into());
            }
        }
    }
}

/// Waits for the hashing thread, or with `None` until another login has derived the user's keys.
/// After a restart, a whole storm of logins waits for one derivation.
async fn hashing_turn(ctx: &WorkerContext, client: &str, auth: &ServerAuth) -> Option<HashingTurn> {
    let derived = async {
        while auth.is_dear() {
            ctx.ticker().next_tick().await;
        }
    };
    tokio::select! {
        biased;
        () = derived => None,
        turn = ctx.shared().logins.clients.turn(client) => auth.is_dear().then_some(turn),
    }
}

/// Asks the client, which has TLS, for its password, and has a server check it.
async fn confirm_by_server(
    link: &mut Link,
    ctx: &WorkerContext,
    mut user: Arc<User>,
    key: &Key,
    out: &mut Vec<u8>,
) -> Result<(Arc<User>, Password), Refused> {
    backend::authentication_cleartext(out);
    let mut messages = MessageReader::new(link, CLEARTEXT_CAP);
    let answer = Zeroizing::new(ask(&mut messages, out).await?);
    messages.unread();
    out.clear();
    let heard = ctx.ticker().now();
    let client = link.peer_addr().host();
    let given = frontend::decode_password(&answer).unwrap_or_default();
    let given = Zeroizing::new(given.to_vec());
    if !pass_through::confirms(&ctx.logins, key, &given, &client).await? {
        access::note_failure(&ctx.logins, Protocol::Pgsql, link, &user.name);
        ctx.ticker().reaches(heard + REFUSAL_TICKS).await;
        return Err(password_failed(&user.name).into());
    }
    access::note_success(&ctx.logins, Protocol::Pgsql, link);
    let password = String::from_utf8_lossy(&given);
    // The pool key is derived from this, so only sessions with the same password share connections.
    Arc::make_mut(&mut user).password = password.to_string();
    Ok((user, Password::Given(password.into())))
}

/// Sends `request`, and returns the body of the client's answer.
async fn ask(messages: &mut MessageReader<'_>, request: &[u8]) -> Result<Vec<u8>, Refused> {
    messages.link.send_before_read(request).await?;
    let (tag, answer) = messages.next().await.map_err(|_| Refused::Quiet)?;
    if tag != b'p' {
        let text = format!("expected password response, got message type {tag}");
        return Err(ErrorFields::fatal(NodeError::Malformed.with(text)).into());
    }
    Ok(answer)
}
