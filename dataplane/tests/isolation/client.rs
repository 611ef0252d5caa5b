//! A client without a driver, which sends any message and checks every answer.

use std::io::ErrorKind;
use std::time::{Duration, Instant};

use tokio::net::TcpStream;

use crate::checks::only_own;
use crate::ledger::Ledger;

/// Nothing takes longer, whoever is in the way.
const DEADLINE: Duration = Duration::from_secs(25);

/// The messages that a client of one protocol sends and receives on one connection.
pub(crate) trait Dialogue: Sized {
    /// Begins a login; `words` are the rest of the script's message.
    fn log_in(client: usize, words: &str, out: &mut Vec<u8>, ledger: &mut Ledger) -> Self;
    /// Appends a message to `out`, and records which answer is due.
    fn say(&mut self, message: &str, out: &mut Vec<u8>, ledger: &mut Ledger);
    /// Reads the first message of `bytes`, if it is whole. An error is what the test is there to find.
    fn hear(
        &mut self,
        bytes: &[u8],
        out: &mut Vec<u8>,
        ledger: &mut Ledger,
    ) -> Result<Option<Heard>, String>;
    /// An answer is due that comes without more from the client.
    fn is_waiting(&self) -> bool;
    fn is_logged_in(&self) -> bool;
    /// The connection has ended: what was on its way may have happened, as far as the ledger goes.
    fn end(&mut self, ledger: &mut Ledger);
    /// From here on an answer may tell of this.
    fn excuse(&mut self, trouble: Trouble);
    fn is_excused(&self, trouble: Trouble) -> bool;
    /// Whether the client holds the lock that all clients compete for.
    fn holds_lock(&self) -> bool;
    /// The session's id, for a KILL by another client.
    fn id(&self) -> u32;
    /// The bytes that cancel the running statement from a separate connection; empty if the
    /// protocol has no such request.
    fn cancel_request(&self) -> Vec<u8>;
}

/// A disturbance that excuses certain errors of a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Trouble {
    /// Somebody has asked to end the client's statement.
    Killed,
    /// Server connections were ended.
    Lost,
    /// The client has sent an illegal message, for which the connection may be closed.
    Illegal,
    /// The client's BEGIN, SET or USE was interrupted, which ends a session that has no server yet.
    NotBegun,
    /// The client has announced the end of the session.
    Leaving,
}

/// A message from the proxy.
pub(crate) struct Heard {
    pub(crate) size: usize,
    /// For the script's reader.
    pub(crate) note: Option<String>,
}

/// A client, across reconnects.
pub(crate) struct Client<D> {
    pub(crate) number: usize,
    pub(crate) ledger: Ledger,
    pub(crate) dialogue: Option<D>,
    pub(crate) socket: Option<TcpStream>,
    outbox: Vec<u8>,
    inbox: Vec<u8>,
    /// The rest of a message of which only a part was sent.
    rest: Vec<u8>,
    waits_since: Instant,
    /// The number of received messages that got a line in the script.
    pub(crate) heard: usize,
}

impl<D: Dialogue> Client<D> {
    pub(crate) fn new(number: usize) -> Self {
        Self {
            number,
            ledger: Ledger::default(),
            dialogue: None,
            socket: None,
            outbox: Vec::new(),
            inbox: Vec::new(),
            rest: Vec::new(),
            waits_since: Instant::now(),
            heard: 0,
        }
    }

    pub(crate) async fn log_in(&mut self, port: u16, words: &str) {
        self.disconnect();
        self.ledger.new_session();
        self.socket = Some(TcpStream::connect(("127.0.0.1", port)).await.unwrap());
        self.dialogue = Some(D::log_in(
            self.number,
            words,
            &mut self.outbox,
            &mut self.ledger,
        ));
        self.waits_since = Instant::now();
    }

    /// Closes the socket without a word.
    pub(crate) fn disconnect(&mut self) {
        if let Some(mut dialogue) = self.dialogue.take() {
            dialogue.end(&mut self.ledger);
        }
        self.socket = None;
        (self.outbox, self.inbox, self.rest) = Default::default();
    }

    /// Sends a message; `half N MESSAGE` keeps all but its first N bytes until the client goes on.
    pub(crate) fn say(&mut self, message: &str) {
        let Some(dialogue) = &mut self.dialogue else {
            return;
        };
        if !dialogue.is_waiting() {
            self.waits_since = Instant::now();
        }
        self.outbox.append(&mut self.rest);
        let half = message
            .strip_prefix("half ")
            .and_then(|rest| rest.split_once(' '));
        let Some((count, message)) = half else {
            return dialogue.say(message, &mut self.outbox, &mut self.ledger);
        };
        let mut bytes = Vec::new();
        dialogue.say(message, &mut bytes, &mut self.ledger);
        let count = count.parse::<usize>().unwrap().min(bytes.len());
        self.rest = bytes.split_off(count);
        self.outbox.append(&mut bytes);
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.rest.is_empty() && self.dialogue.as_ref().is_some_and(D::is_waiting)
    }

    /// Sends and reads what can be sent and read now.
    pub(crate) fn pump(&mut self, notes: &mut Vec<String>) -> Result<(), String> {
        let Some(socket) = &self.socket else {
            return Ok(());
        };
        let mut is_open = true;
        while !self.outbox.is_empty() && is_open {
            match socket.try_write(&self.outbox) {
                Ok(count) => drop(self.outbox.drain(..count)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(_) => self.outbox.clear(),
            }
        }
        while is_open {
            match socket.try_read_buf(&mut self.inbox) {
                Ok(count) => is_open = count > 0,
                Err(error) => {
                    is_open = error.kind() == ErrorKind::WouldBlock;
                    break;
                }
            }
        }
        self.hear(notes)?;
        if !is_open {
            self.heard += 1;
            notes.push(format!("# {}: closed", self.number));
            let is_right = self.dialogue.as_ref().is_some_and(|dialogue| {
                [
                    Trouble::Leaving,
                    Trouble::Illegal,
                    Trouble::Lost,
                    Trouble::NotBegun,
                ]
                .iter()
                .any(|t| dialogue.is_excused(*t))
            });
            self.disconnect();
            if !is_right {
                return Err(format!("client {} is closed without a reason", self.number));
            }
        }
        if self.is_waiting() && self.waits_since.elapsed() > DEADLINE {
            return Err(format!(
                "client {} waits for an answer that does not come",
                self.number
            ));
        }
        Ok(())
    }

    fn hear(&mut self, notes: &mut Vec<String>) -> Result<(), String> {
        let Some(dialogue) = &mut self.dialogue else {
            return Ok(());
        };
        let mut at = 0;
        let outcome = loop {
            let bytes = &self.inbox[at..];
            let is_logged_in = dialogue.is_logged_in();
            match dialogue.hear(bytes, &mut self.outbox, &mut self.ledger) {
                Ok(None) => break Ok(()),
                Ok(Some(heard)) => {
                    self.heard += usize::from(heard.note.is_some());
                    notes.extend(heard.note.map(|note| format!("# {}: {note}", self.number)));
                    if is_logged_in && let Err(error) = only_own(self.number, &bytes[..heard.size])
                    {
                        break Err(error);
                    }
                    at += heard.size;
                    self.waits_since = Instant::now();
                }
                Err(error) => {
                    break only_own(self.number, bytes)
                        .and(Err(format!("client {}: {error}", self.number)));
                }
            }
        };
        self.inbox.drain(..at);
        outcome
    }
}
