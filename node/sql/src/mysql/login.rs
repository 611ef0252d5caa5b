//! MySQL's login: greeting, TLS and authentication.

use std::io;

use quorumsql_errors::NodeError;
use quorumsql_wire::mysql::auth::StoredPassword;
use quorumsql_wire::mysql::handshake::{
    Greeting, HandshakeResponse, MAX_LOGIN_PACKET, NATIVE, Scramble, SslRequest, new_scramble,
};
use quorumsql_wire::mysql::response::OkPacket;
use quorumsql_wire::mysql::server_auth::{AuthStep, Denial, FirstReply, Proof, ServerAuth};
use quorumsql_wire::mysql::{Capabilities, PacketWriter};
use tokio::time::Instant;

use super::{err_packet, flags, read_packet};
use crate::database::{Account, Database, Face, Login, Parameters, Session as _, SqlError, Status};
use crate::listener::{Client, REFUSAL_TIME, ServeOptions};
use crate::socket::Socket;

/// Collation utf8mb4_general_ci.
const CHARSET: u8 = 45;

type LoggedIn<D> = (Socket, Capabilities, <D as Database>::Session);

/// Logs a client in. `None` = the client has been sent a refusal.
pub(super) async fn login<D: Database>(
    socket: Socket,
    client: Client,
    database: &D,
    options: &ServeOptions,
) -> io::Result<Option<LoggedIn<D>>> {
    let parameters = database.parameters(Face::Mysql).await;
    let tls = options.offered_tls(Face::Mysql, &parameters);
    let mut dialogue = Dialogue {
        socket,
        client,
        parameters,
        scramble: scramble()?,
        out: Vec::new(),
        sequence: 0,
    };
    dialogue.greet(tls.is_some()).await?;
    let mut payload = dialogue.read().await?;
    let tls = tls.filter(|_| SslRequest::decode(&payload).is_some());
    if let Some(tls) = &tls {
        dialogue.socket = dialogue.socket.upgrade(tls.config().clone()).await?;
        payload = dialogue.read().await?;
    }
    let response = HandshakeResponse::decode(&payload)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.to_string()))?;
    match dialogue.authenticate(&response, database, options).await? {
        Ok((session, proof)) => {
            let info = tls.map(|tls| tls.certificate_proof(&proof, &dialogue.scramble));
            let ok = OkPacket {
                status: flags(session.status()),
                info: info.as_deref().unwrap_or_default().as_bytes(),
                ..OkPacket::default()
            };
            dialogue.send(|out| ok.encode(0, out)).await?;
            Ok(Some((dialogue.socket, response.capabilities, session)))
        }
        Err(error) => {
            dialogue.send(|out| err_packet(&error).encode(out)).await?;
            Ok(None)
        }
    }
}

struct Dialogue {
    socket: Socket,
    client: Client,
    parameters: Parameters,
    scramble: Scramble,
    out: Vec<u8>,
    sequence: u8,
}

impl Dialogue {
    async fn greet(&mut self, tls: bool) -> io::Result<()> {
        let plugin = if self.parameters.default_plugin.is_empty() {
            NATIVE.to_owned()
        } else {
            self.parameters.default_plugin.clone()
        };
        let mut capabilities = Capabilities::SERVER_DEFAULT | Capabilities::COMPRESSION;
        if tls {
            capabilities = capabilities.with(Capabilities::SSL);
        }
        let greeting = Greeting {
            server_version: self.parameters.server_version.clone(),
            connection_id: self.client.connection_id,
            scramble: self.scramble,
            capabilities,
            charset: CHARSET,
            status: flags(Status {
                autocommit: true,
                ..Status::default()
            }),
            plugin,
        };
        self.parameters.default_plugin.clone_from(&greeting.plugin);
        self.send(|out| greeting.encode(out)).await
    }

    async fn read(&mut self) -> io::Result<Vec<u8>> {
        let (payload, sequence) = read_packet(&mut self.socket, MAX_LOGIN_PACKET).await?;
        self.sequence = sequence.wrapping_add(1);
        Ok(payload)
    }

    async fn send(&mut self, fill: impl FnOnce(&mut Vec<u8>)) -> io::Result<()> {
        let mut packets = PacketWriter::new(&mut self.out, self.sequence);
        packets.packet(fill);
        self.sequence = packets.sequence();
        self.socket.send(&mut self.out).await
    }

    /// Checks the login and opens a session. The inner error is sent to the client.
    async fn authenticate<D: Database>(
        &mut self,
        response: &HandshakeResponse<'_>,
        database: &D,
        options: &ServeOptions,
    ) -> io::Result<Result<(D::Session, Proof), SqlError>> {
        if self.client.is_surplus {
            return Ok(Err(SqlError::of(NodeError::TooManyConnections)));
        }
        if options.require_tls && !self.socket.secure {
            let text = "Connections using insecure transport are prohibited here: use TLS";
            return Ok(Err(SqlError::of(NodeError::TlsRequired.with(text))));
        }
        let login = Login {
            face: Face::Mysql,
            user: String::from_utf8_lossy(response.user).into_owned(),
            database: String::from_utf8_lossy(response.schema.unwrap_or_default()).into_owned(),
            peer: self.client.peer,
            connection_id: self.client.connection_id,
        };
        let account = match database
            .account(&login)
            .await
            .inspect_err(|refusal| database.refused(&login, &refusal.message))
        {
            Ok(account) => account,
            Err(refusal) => return Ok(Err(refusal)),
        };
        let proof = match self.prove(&account, response).await? {
            Ok(proof) => proof,
            Err(denial) => {
                let refusal = self.denied(denial, &login, !response.auth.is_empty());
                database.refused(&login, &refusal.message);
                return Ok(Err(refusal));
            }
        };
        let schema = login.database.clone();
        let opened = database.open(login).await.and_then(|mut session| {
            let used = if schema.is_empty() {
                Ok(())
            } else {
                session.use_database(&schema)
            };
            used.map(|()| session)
        });
        Ok(opened.map(|session| (session, proof)))
    }

    async fn prove(
        &mut self,
        account: &Account,
        response: &HandshakeResponse<'_>,
    ) -> io::Result<Result<Proof, Denial>> {
        let offered = self.parameters.default_plugin.clone();
        let first = FirstReply {
            offered: Some(&offered),
            scramble: self.scramble,
            client_plugin: response.plugin,
            reply: response.auth,
            secure: self.socket.secure,
        };
        let (mut auth, asked) = ServerAuth::begin(
            vec![StoredPassword::parse(account.secret.as_bytes())],
            None,
            &first,
        );
        let mut reply = match asked {
            None => response.auth.to_vec(),
            Some(payload) => self.ask(&payload).await?,
        };
        loop {
            let heard = Instant::now();
            let is_dear = auth.is_dear();
            let work = move || {
                let step = auth.on_reply(&reply);
                (auth, step)
            };
            let step;
            (auth, step) = self.client.step(is_dear, work).await?;
            match step {
                AuthStep::Continue(payload) => reply = self.ask(&payload).await?,
                AuthStep::Accepted { before, proof, .. } if account.exists => {
                    if !before.is_empty() {
                        self.send(|out| out.extend_from_slice(&before)).await?;
                    }
                    return Ok(Ok(proof));
                }
                AuthStep::Accepted { .. } | AuthStep::Denied(_) => {
                    tokio::time::sleep_until(heard + REFUSAL_TIME).await;
                    return Ok(Err(if let AuthStep::Denied(denial) = step {
                        denial
                    } else {
                        Denial::WrongPassword
                    }));
                }
            }
        }
    }

    async fn ask(&mut self, payload: &[u8]) -> io::Result<Vec<u8>> {
        self.send(|out| out.extend_from_slice(payload)).await?;
        self.read().await
    }

    fn denied(&self, denial: Denial, login: &Login, with_password: bool) -> SqlError {
        let Login { user, peer, .. } = login;
        let error = match denial {
            Denial::WrongPassword => {
                let using = if with_password { "YES" } else { "NO" };
                let text = format!(
                    "{}Access denied for user '{user}'@'{peer}' (using password: {using})",
                    self.parameters.access_denied_prefix
                );
                SqlError::of(NodeError::WrongPassword.with(text))
            }
            Denial::NeedsSecureChannel => {
                let text = format!(
                    "the password of '{user}' is stored as a hash that can only be checked over TLS: connect with TLS, or use mysql_native_password"
                );
                SqlError::of(NodeError::PasswordNeedsTls.with(text))
            }
        };
        self.client
            .logins
            .refusals
            .log(&peer.to_string(), &error.message);
        error
    }
}

fn scramble() -> io::Result<Scramble> {
    new_scramble().map_err(|error| io::Error::other(error.to_string()))
}
