//! Follows one source's stream of events from the node, and decides when to return keys or to
//! request a scan.

use std::time::Duration;

use quorumsql_proto::binlog::{DumpRequest, Events, Server};
use tokio::time::{Instant, sleep, timeout_at};
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

use super::decoder::{Decoder, Urgency};
use super::gtids::Gtids;
use super::layout::Layout;
use super::{BinlogError, Item, PassReason, Position, Table, client, locate, wait_for};
use crate::machine::Reader;

/// How long a server may take to reach the stored position. After that, the transactions that the
/// server lacks count as lost.
const CATCH_UP_TIME: Duration = Duration::from_secs(5);
const CATCH_UP_PAUSE: Duration = Duration::from_millis(250);
/// The longest time between two items.
const TICK: Duration = Duration::from_secs(1);
/// How long changed keys are held back to collect further events.
const LINGER: Duration = Duration::from_millis(20);
/// No further events are read once this many keys are waiting.
const ENOUGH_KEYS: usize = 5000;
/// How long a scan is deferred that will probably find no change.
const LATE: Duration = Duration::from_secs(300);

/// Follows the changes of one table. After an error or an [`Item::Pass`], a new follower is needed.
pub(crate) struct Follower(Result<Box<Stream>, PassReason>);

struct Stream {
    events: Streaming<Events>,
    decoder: Decoder,
    server_id: u32,
    /// Before this moment, only an urgent scan may begin.
    rested_at: Instant,
    /// When a scan was first deferred.
    deferred_at: Option<Instant>,
}

impl Follower {
    /// Begins to follow after the position `from`. A scan that is not urgent is not requested until
    /// `rest` has passed, so that a table is not read over and over; keys keep coming meanwhile.
    ///
    /// # Errors
    /// If the servers, the account or the table do not support this mode, or no server answers.
    pub(crate) async fn open(
        channel: &Channel,
        reader: &Reader,
        table: &Table,
        from: Position,
        rest: Duration,
    ) -> Result<Self, BinlogError> {
        let patience = Instant::now() + CATCH_UP_TIME;
        loop {
            match gap(&locate(channel, reader).await?, &from) {
                None => break,
                Some(gap) if Instant::now() >= patience => return Ok(Self(Err(gap))),
                Some(_) => sleep(CATCH_UP_PAUSE).await,
            }
        }
        let layout = describe(reader, table, &from).await?;
        let target = reader.target();
        let request = DumpRequest {
            target_id: target.id.clone(),
            schema: layout.name.schema.clone(),
            mariadb_gtids: from.gtids.for_mariadb(),
            mysql_gtids: from.gtids.for_mysql(),
            preferred_server_id: reader.server_id(),
        };
        let mut events = client(channel, target)?.dump(request).await?.into_inner();
        let first = match events.message().await {
            Ok(first) => first.ok_or_else(ended)?,
            Err(status) => return Ok(Self(Err(gap_in(status)?))),
        };
        let server = first.server.ok_or_else(ended)?;
        if let Some(gap) = gap(&server, &from) {
            return Ok(Self(Err(gap)));
        }
        let address = &server.address;
        let table = &table.name;
        tracing::info!(address, table, position = %from, "follows the binary log");
        let mut decoder = Decoder::new(layout, from.gtids);
        if from.is_pass_due {
            decoder.request_pass(Urgency::Soon, PassReason::Deferred);
        } else if server.server_id != from.server_id {
            decoder.request_pass(Urgency::Late, PassReason::OtherServer);
        }
        first.events.iter().for_each(|event| decoder.push(event));
        Ok(Self(Ok(Box::new(Stream {
            events,
            decoder,
            server_id: server.server_id,
            rested_at: Instant::now() + rest,
            deferred_at: None,
        }))))
    }

    /// The changes since the last call. Returns within about a second. Cancel-safe.
    ///
    /// # Errors
    /// The server is gone, has left the hostgroup, or refuses the account.
    pub(crate) async fn next(&mut self) -> Result<Item, BinlogError> {
        let stream = match &mut self.0 {
            Ok(stream) => stream,
            Err(reason) => return Ok(Item::Pass(reason.clone())),
        };
        match stream.gather().await {
            Ok(()) => Ok(stream.item()),
            Err(status) => gap_in(status).map(Item::Pass),
        }
    }
}

impl Stream {
    async fn gather(&mut self) -> Result<(), Status> {
        let tick = Instant::now() + TICK;
        while self.decoder.keys.len() < ENOUGH_KEYS
            && self.due_pass().is_none()
            && Instant::now() < tick
        {
            let until = if self.decoder.keys.is_empty() {
                tick
            } else {
                Instant::now() + LINGER
            };
            let Ok(message) = timeout_at(until, self.events.message()).await else {
                break;
            };
            for event in message?.ok_or_else(ended)?.events {
                self.decoder.push(&event);
            }
        }
        Ok(())
    }

    fn item(&mut self) -> Item {
        if let Some(reason) = self.due_pass() {
            return Item::Pass(reason);
        }
        Item::Keys {
            keys: std::mem::take(&mut self.decoder.keys).into_iter().collect(),
            position: Position {
                gtids: self.decoder.gtids.clone(),
                server_id: self.server_id,
                is_pass_due: self.decoder.pass.is_some(),
            },
        }
    }

    fn due_pass(&mut self) -> Option<PassReason> {
        let (urgency, reason) = self.decoder.pass.as_ref()?;
        let now = Instant::now();
        let since = *self.deferred_at.get_or_insert(now);
        let due = match urgency {
            Urgency::Now => now,
            Urgency::Soon => self.rested_at,
            Urgency::Late => self.rested_at.max(since + LATE),
        };
        (now >= due).then(|| reason.clone())
    }
}

/// Describes the table as it is at `from` or later. If later, the log still has the DDL, which
/// causes a scan.
async fn describe(reader: &Reader, table: &Table, from: &Position) -> Result<Layout, BinlogError> {
    let mut connection = reader.open().await?;
    wait_for(&mut connection, from).await?;
    Layout::read(&mut connection, table).await
}

/// Checks that `server` has all transactions of `from`. MySQL would silently continue if it lacked
/// transactions of another server.
fn gap(server: &Server, from: &Position) -> Option<PassReason> {
    let gtids = Gtids::parse(&format!("{},{}", server.gtids, server.replicated_gtids));
    let has_all = gtids.is_some_and(|gtids| gtids.contains(&from.gtids));
    let address = &server.address;
    (!has_all).then(|| PassReason::Gap(format!("{address} lacks transactions that were indexed")))
}

/// The server's refusal of a position is a gap. Any other end of the stream is an error.
fn gap_in(status: Status) -> Result<PassReason, BinlogError> {
    match status.code() {
        Code::OutOfRange => Ok(PassReason::Gap(status.message().into())),
        _ => Err(status.into()),
    }
}

fn ended() -> Status {
    Status::unavailable("the node has ended the stream")
}
