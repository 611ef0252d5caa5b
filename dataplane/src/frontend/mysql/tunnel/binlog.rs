//! Serves replicas and other readers of the binary log. Once the dump begins, the session is [a
//! tunnel](crate::frontend::tunnel).

use std::pin::pin;
use std::sync::Arc;

use quorumsql_config::HostgroupId;
use quorumsql_errors::NodeError;
use quorumsql_servers::backend::mysql::align::AlignError;
use quorumsql_servers::backend::mysql::{Mysql, ServerLogin};
use quorumsql_servers::pins::Pin;
use quorumsql_servers::pool::{AcquireError, ConnectionRequest, DEDICATED, PooledConnection};
use quorumsql_wire::mysql::binlog::{Dump, REGISTER_REPLICA};
use quorumsql_wire::mysql::packet::HEADER_LEN;
use quorumsql_wire::mysql::scanner::ResponseKind;
use quorumsql_wire::mysql::{Command, ErrPacket, PacketWriter};

use super::fast_forward::error_of;
use crate::frontend::drive::Next;
use crate::frontend::mysql::MysqlCore;
use crate::frontend::mysql::acquire::cleanup::Cleanup;
use crate::frontend::mysql::acquire::connection::HeldServer;
use crate::frontend::mysql::client::ClientSide;
use crate::frontend::mysql::input::packet::{ClientInput, CommandPacket};
use crate::frontend::mysql::reply::Reply;
use crate::frontend::mysql::state::SessionState;
use crate::frontend::tunnel::ending::{self, Activity, Ending};
use crate::frontend::tunnel::{self, Client, Passed, Stream};
use crate::worker::session::NoConnection;

/// The parts of a session that a replication command uses.
pub(crate) struct Replication<'a> {
    pub(crate) client: &'a mut ClientSide,
    pub(crate) core: &'a mut MysqlCore,
    pub(crate) state: &'a mut SessionState,
    pub(crate) held: &'a mut HeldServer,
    pub(crate) input: &'a mut ClientInput,
}

impl Replication<'_> {
    fn reply(&mut self) -> Reply<'_> {
        Reply::new(self.client, self.core, self.state)
    }

    /// Handles COM_REGISTER_SLAVE, COM_BINLOG_DUMP and COM_BINLOG_DUMP_GTID. A reader passes its
    /// options in user variables, so these commands use its pinned connection if it has one.
    pub(crate) async fn serve(mut self, request: CommandPacket) -> Next {
        let sequence = request.sequence;
        if !self.state.affinity.pins.is_hard() {
            let cleanup = Cleanup {
                core: self.core,
                entry: &self.client.entry,
                state: self.state,
                held: self.held,
            };
            cleanup.give_back_held().await;
        }
        let hostgroup =
            (self.held.hostgroup()).unwrap_or_else(|| self.core.default_hostgroup.get());
        if let Some(refusal) =
            ending::refusal::<Mysql>(&self.core.ctx, &self.core.origin, hostgroup)
        {
            let host = self.client.link.peer_addr().host();
            let text = refusal.to_string();
            self.core.ctx.logins.refusals.log(&host, &text);
            return self.reply().error(sequence, error_of(&refusal));
        }
        let mut server = match self.held.take() {
            Some(held) => held,
            None => match self.open_for_replica(hostgroup, sequence).await {
                Ok(server) => server,
                Err(next) => return next,
            },
        };
        server.state.is_dedicated = true;
        if request.payload().first() == Some(&REGISTER_REPLICA) {
            self.register_replica(server, &request).await
        } else {
            self.dump(server, &request).await
        }
    }

    /// Opens a new connection with the session's settings. On failure, the client has been sent an
    /// error.
    async fn open_for_replica(
        &mut self,
        hostgroup: HostgroupId,
        sequence: u8,
    ) -> Result<PooledConnection<Mysql>, Next> {
        let config = self.core.ctx.config();
        let login = ServerLogin {
            born: DEDICATED,
            ..self.core.account.login.clone()
        };
        let opened = async {
            let request = ConnectionRequest {
                login: &login,
                ..self.core.account.any_in(&self.client.entry, hostgroup)
            };
            let open = pin!(async {
                let mut server = self.core.account.pool.acquire(&config, request).await?;
                let aligned = server.align(&self.state.settings, false).await;
                Ok::<_, AcquireError>(aligned.map(|()| server))
            });
            Ok(self
                .client
                .entry
                .watch(&mut self.client.link, open)
                .await??)
        };
        Err(match opened.await {
            Ok(Ok(server)) => return Ok(server),
            Ok(Err(AlignError::Refused(error))) => self.reply().payload(sequence, &error),
            Ok(Err(AlignError::Broken(_))) => {
                self.reply().error(sequence, NodeError::ConnectionLost)
            }
            Err(NoConnection::Unavailable(AcquireError::Refused(error))) => {
                self.reply().payload(sequence, &error.raw)
            }
            Err(NoConnection::Unavailable(error)) => {
                let text = format!("{error} ({})", error.cause());
                self.reply().error(sequence, error.node_error().with(text))
            }
            Err(NoConnection::Interrupted(_)) => Next::End,
        })
    }

    /// A replica sends further statements before its dump, so the session goes on.
    async fn register_replica(
        &mut self,
        mut server: PooledConnection<Mysql>,
        request: &CommandPacket,
    ) -> Next {
        let answer = {
            let call = pin!(server.call(ResponseKind::Simple, request.payload()));
            self.client.entry.watch(&mut self.client.link, call).await
        };
        let Ok(Ok(answer)) = answer else {
            let _told = self
                .reply()
                .error(request.sequence, NodeError::ConnectionLost);
            return Next::End;
        };
        self.state.affinity.note_hidden_state(Pin::Replica);
        self.held.put(server);
        match answer {
            Ok(_) => self.reply().ok(request.sequence, ""),
            Err(error) => self.reply().payload(request.sequence, &error),
        }
    }

    async fn dump(&mut self, mut server: PooledConnection<Mysql>, request: &CommandPacket) -> Next {
        self.core.parking.close_all();
        server.send(request.raw());
        server.cells().queries.add(1);
        self.core.stats().queries.add(1);
        self.input.return_to(&mut self.client.link);
        let dump = Dump::new(request.sequence);
        let stream = BinlogStream { dump };
        let client = Client {
            link: &mut self.client.link,
            entry: &self.client.entry,
            ctx: &self.core.ctx,
            origin: Arc::clone(&self.core.origin),
        };
        tunnel::run(client, server, stream).await;
        Next::End
    }
}

struct BinlogStream {
    dump: Dump,
}

impl Stream for BinlogStream {
    type Dialect = Mysql;

    fn command(&self) -> &'static str {
        "Binlog Dump"
    }

    fn server_id(server: &PooledConnection<Mysql>) -> Option<u32> {
        Some(server.state.thread_id)
    }

    fn activity(&self) -> Activity {
        Activity::Replicating
    }

    fn on_client(&mut self, bytes: &[u8], _: &PooledConnection<Mysql>) -> Passed {
        let mut count = 0;
        let ending = loop {
            let payload = bytes.get(count + HEADER_LEN..).unwrap_or_default();
            match self.dump.acknowledgement(&bytes[count..]) {
                Ok(Some(size)) => count += size,
                Ok(None) => break None,
                Err(_) if matches!(Command::decode(payload), Ok(Command::Quit)) => {
                    break Some(Ending::ClientGone);
                }
                Err(error) => break Some(Ending::Protocol(error.to_string())),
            }
        };
        Passed { count, ending }
    }

    /// A server that has refused the dump would wait for commands, which the tunnel does not pass.
    fn on_server(&mut self, bytes: &[u8], _: &PooledConnection<Mysql>) -> Passed {
        let count = self.dump.on_server(bytes);
        let ending = self.is_finished().then_some(Ending::Finished);
        Passed { count, ending }
    }

    fn is_within(&self) -> bool {
        self.dump.is_within()
    }

    fn finish_message(&mut self, bytes: &[u8]) -> usize {
        self.dump.finish_packet(bytes)
    }

    fn is_finished(&self) -> bool {
        self.dump.is_over() && !self.dump.is_within()
    }

    /// As on a server, KILL QUERY ends a dump.
    fn cancel(&mut self, _: &PooledConnection<Mysql>) -> Result<(), Ending> {
        Err(Ending::Killed)
    }

    fn farewell(&self, ending: &Ending) -> Vec<u8> {
        let error = ErrPacket::new(error_of(ending));
        let mut bytes = Vec::new();
        PacketWriter::new(&mut bytes, self.dump.next_sequence()).packet(|out| error.encode(out));
        bytes
    }
}
