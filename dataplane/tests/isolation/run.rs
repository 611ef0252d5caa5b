//! Eight clients take turns in front of one server, by dice or by a script, and everything is checked.

use std::time::{Duration, Instant};

use futures::future::select_all;
use quorumsql_basics::random::SeededRandom;
use quorumsql_config::rules::RuleRow;
use tokio::time::timeout;

use crate::checks::{self, CLIENTS, Found, Stored};
use crate::client::{Client, Dialogue, Trouble};
use crate::ledger::Written;
use crate::script::{Line, Step, dice};

/// A client that has no answer by then waits for another one, and the others go on.
const PAUSE: Duration = Duration::from_millis(10);
/// How often deadlines are looked at, if nobody hears anything.
const LONG: Duration = Duration::from_millis(500);

/// A kind of server with its clients. Everything but the clients is done on direct connections.
pub(crate) trait Database {
    type Dialogue: Dialogue;
    type Plane;
    const NAME: &'static str;

    /// Starts a data plane in front of the server with a pool of `connections`, and also returns
    /// the port.
    fn plane(&self, connections: u32) -> (Self::Plane, u16);
    /// The server's port, for direct connections.
    fn port(&self) -> u16;
    /// Empties all tables.
    async fn clear(&mut self);
    /// Ends all server connections of the proxy.
    async fn end_connections(&mut self);
    /// The rows of a client's schema.
    async fn rows(&mut self, client: usize) -> Vec<Found>;
    /// The form in which a client's schema stores a value.
    async fn store(&mut self, client: usize, written: &Written) -> Result<String, String>;
    /// Writes the random steps of a client from a login to the end of the connection.
    fn episode(client: usize, dice: &mut SeededRandom, rows: &mut u64) -> Vec<Step>;
}

/// Whether clients connect to the server itself: what is found then is wrong in this test.
fn is_direct() -> bool {
    std::env::var_os("QUORUMSQL_MARKER_DIRECT").is_some()
}

/// A run with a new data plane, eight new clients and empty tables.
pub(crate) struct Run<'d, D: Database> {
    database: &'d mut D,
    clients: Vec<Client<D::Dialogue>>,
    port: u16,
    _plane: D::Plane,
    /// Steps and what was heard, as a script.
    pub(crate) lines: Vec<String>,
}

impl<'d, D: Database> Run<'d, D> {
    pub(crate) async fn new(database: &'d mut D, connections: u32) -> Self {
        database.clear().await;
        let (plane, port) = database.plane(connections);
        let port = if is_direct() { database.port() } else { port };
        Self {
            database,
            clients: (0..CLIENTS).map(Client::new).collect(),
            port,
            _plane: plane,
            lines: Vec::new(),
        }
    }

    /// Lets the clients take random steps. The order of turns depends on which clients wait; each
    /// client's messages depend on the seed alone.
    pub(crate) async fn by_dice(&mut self, seed: u64, turns: usize) -> Result<(), String> {
        let mut turn = dice(seed);
        let mut authors: Vec<_> = (0..CLIENTS)
            .map(|client| (dice(seed * 100 + client as u64), Vec::new().into_iter(), 0))
            .collect();
        for _ in 0..turns {
            self.pump()?;
            let free: Vec<_> = (0..CLIENTS)
                .filter(|client| !self.clients[*client].is_waiting())
                .collect();
            if free.is_empty() {
                self.wait_for_any(LONG).await?;
                continue;
            }
            let client = turn.of(&free);
            let (dice, steps, rows) = &mut authors[client];
            let step = steps.next().unwrap_or_else(|| {
                *steps = D::episode(client, dice, rows).into_iter();
                steps.next().unwrap()
            });
            self.step(step).await?;
        }
        self.finish().await
    }

    /// Plays a script. As with dice, a client says nothing while an answer is due: what it cannot say in time is left out.
    pub(crate) async fn by_script(&mut self, lines: &[Line]) -> Result<(), String> {
        let mut heard = [0; CLIENTS];
        for line in lines {
            match line {
                Line::Heard(client) => {
                    heard[*client] += 1;
                    let limit = Instant::now() + 2 * PAUSE;
                    while self.clients[*client].heard < heard[*client] && Instant::now() < limit {
                        self.wait_for_any(PAUSE).await?;
                    }
                }
                Line::Step(step) => {
                    while self.clients[step.client]
                        .dialogue
                        .as_ref()
                        .is_some_and(|dialogue| !dialogue.is_logged_in())
                    {
                        self.wait_for_any(LONG).await?;
                    }
                    let limit = Instant::now() + 5 * PAUSE;
                    while self.clients[step.client].is_waiting() && Instant::now() < limit {
                        self.wait_for_any(PAUSE).await?;
                    }
                    if !self.clients[step.client].is_waiting() {
                        self.step(step.clone()).await?;
                    }
                }
            }
        }
        self.finish().await
    }

    async fn step(&mut self, step: Step) -> Result<(), String> {
        self.lines.push(step.to_string());
        for message in &step.messages {
            match message.split_once(' ').unwrap_or((message, "")) {
                ("login", words) => self.clients[step.client].log_in(self.port, words).await,
                ("drop", _) => self.clients[step.client].disconnect(),
                ("lose", _) => {
                    self.excuse(None, Trouble::Lost);
                    self.database.end_connections().await;
                }
                ("cancel", whom) => self.cancel(whom.parse().unwrap()).await,
                _ => {
                    let message = self.with_ids(message);
                    self.clients[step.client].say(&message);
                }
            }
        }
        if step.is_hasty {
            self.pump()
        } else {
            self.settle(step.client).await
        }
    }

    /// `{N}` in a message is the number by which others kill what client N runs.
    fn with_ids(&mut self, message: &str) -> String {
        let Some((before, rest)) = message.split_once('{') else {
            return message.into();
        };
        let (client, after) = rest.split_once('}').unwrap();
        let client = client.parse::<usize>().unwrap();
        self.excuse(Some(client), Trouble::Killed);
        format!(
            "{before}{}{after}",
            self.clients[client]
                .dialogue
                .as_ref()
                .map_or(0, D::Dialogue::id)
        )
    }

    async fn cancel(&mut self, client: usize) {
        self.excuse(Some(client), Trouble::Killed);
        let request = self.clients[client]
            .dialogue
            .as_ref()
            .map(D::Dialogue::cancel_request)
            .unwrap_or_default();
        let socket = tokio::net::TcpStream::connect(("127.0.0.1", self.port))
            .await
            .unwrap();
        socket.writable().await.unwrap();
        assert_eq!(socket.try_write(&request).unwrap(), request.len());
    }

    fn excuse(&mut self, client: Option<usize>, trouble: Trouble) {
        let whom = self
            .clients
            .iter_mut()
            .filter(|other| client.is_none_or(|client| other.number == client));
        whom.filter_map(|client| client.dialogue.as_mut())
            .for_each(|dialogue| dialogue.excuse(trouble));
    }

    fn pump(&mut self) -> Result<(), String> {
        for client in &mut self.clients {
            client.pump(&mut self.lines)?;
        }
        let holders: Vec<_> = self
            .clients
            .iter()
            .filter(|client| {
                client
                    .dialogue
                    .as_ref()
                    .is_some_and(D::Dialogue::holds_lock)
            })
            .map(|client| client.number)
            .collect();
        if holders.len() > 1 {
            Err(format!("clients {holders:?} hold the same lock"))
        } else {
            Ok(())
        }
    }

    /// Waits for a client's answer, unless the answer depends on other clients going on.
    async fn settle(&mut self, client: usize) -> Result<(), String> {
        loop {
            self.pump()?;
            let (true, Some(socket)) = (
                self.clients[client].is_waiting(),
                &self.clients[client].socket,
            ) else {
                return Ok(());
            };
            if timeout(PAUSE, socket.readable()).await.is_err() {
                return Ok(());
            }
        }
    }

    async fn wait_for_any(&mut self, limit: Duration) -> Result<(), String> {
        self.pump()?;
        {
            let sockets = self
                .clients
                .iter()
                .filter_map(|client| client.socket.as_ref());
            let sockets: Vec<_> = sockets.map(|socket| Box::pin(socket.readable())).collect();
            if !sockets.is_empty() {
                let _ = timeout(limit, select_all(sockets)).await;
            }
        }
        self.pump()
    }

    /// Everybody leaves as soon as nothing is due any more, and the tables are read.
    async fn finish(&mut self) -> Result<(), String> {
        self.lines.push("# the end".into());
        while self.clients.iter().any(|client| client.socket.is_some()) {
            for client in &mut self.clients {
                if !client.is_waiting()
                    && client
                        .dialogue
                        .as_ref()
                        .is_some_and(|dialogue| !dialogue.is_excused(Trouble::Leaving))
                {
                    client.say("quit");
                }
            }
            self.wait_for_any(LONG).await?;
        }
        for client in 0..CLIENTS {
            let mut stored = Stored::new();
            for written in self.clients[client]
                .ledger
                .committed()
                .values()
                .flatten()
                .flatten()
            {
                if !stored.contains_key(written) {
                    let value = self.database.store(client, written).await;
                    stored.insert(written.clone(), value);
                }
            }
            let found = self.database.rows(client).await;
            checks::rows(client, &self.clients[client].ledger, &found, &stored)?;
        }
        Ok(())
    }
}

/// Runs with two connections have the query cache on. So a script's header tells that, too.
pub(crate) fn cache_rule(connections: u32) -> Option<RuleRow> {
    (connections == 2).then(crate::twins::cache::rule)
}
