//! Follows the state of a tunnelled session by the tags of its messages.

use quorumsql_wire::pgsql::WireError;
use quorumsql_wire::pgsql::backend::{TransactionStatus, tag};
use quorumsql_wire::pgsql::frame::{HEADER_LENGTH, Header};
use quorumsql_wire::pgsql::scanner::{MessagePart, Scanner};

use crate::frontend::tunnel::Passed;
use crate::frontend::tunnel::ending::{Activity, Ending};

/// No server takes a longer message.
const MAX_MESSAGE: usize = 1 << 30;

/// A message of the client.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sent<'a> {
    pub(super) tag: u8,
    /// The body; `None` if it is too long to be inspected.
    pub(super) body: Option<&'a [u8]>,
    /// The number of Syncs before this message that get no answer.
    pub(super) ignored_syncs: u32,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Dialogue {
    /// Bytes of the client's message that have not come yet.
    client_rest: usize,
    pub(super) server: Scanner,
    /// ReadyForQuery messages that the server owes.
    due: u32,
    /// Syncs since the last Execute. The server ignores them if that turns out to be a COPY FROM.
    syncs: Option<u32>,
    /// A batch has begun, and has no Sync yet.
    is_batch_open: bool,
    pub(super) in_transaction: bool,
    pub(super) has_said_goodbye: bool,
    /// The server's last message is an error.
    pub(super) has_failed: bool,
}

impl Dialogue {
    pub(super) fn activity(&self) -> Activity {
        let is_within = self.client_rest > 0 || self.server.pending() > 0;
        if self.due > 0 || self.is_batch_open || is_within {
            Activity::Running
        } else if self.in_transaction {
            Activity::InTransaction
        } else {
            Activity::Idle
        }
    }

    /// Follows the client's bytes. A message with a body of up to `whole` bytes passes only when it
    /// is complete.
    pub(super) fn on_client(
        &mut self,
        bytes: &[u8],
        whole: usize,
        mut look: impl FnMut(Sent<'_>),
    ) -> Passed {
        let mut count = 0;
        loop {
            let step = self.client_rest.min(bytes.len() - count);
            (count, self.client_rest) = (count + step, self.client_rest - step);
            let header = match Header::decode(&bytes[count..], MAX_MESSAGE) {
                Ok(Some(header)) if !self.has_said_goodbye => header,
                other => return passed(count, other.err()),
            };
            let body = bytes.get(count + HEADER_LENGTH..count + header.size());
            if body.is_none() && header.body <= whole {
                return passed(count, None);
            }
            look(Sent {
                tag: header.tag,
                body: body.filter(|body| body.len() <= whole),
                ignored_syncs: self.note_sent(header.tag),
            });
            self.client_rest = header.size();
        }
    }

    /// Returns how many Syncs the server has ignored.
    fn note_sent(&mut self, tag: u8) -> u32 {
        match tag {
            b'Q' | b'F' | b'S' => {
                self.due = self.due.saturating_add(1);
                self.is_batch_open = false;
                self.syncs = self.syncs.filter(|_| tag == b'S').map(|syncs| syncs + 1);
            }
            b'E' => (self.syncs, self.is_batch_open) = (Some(0), true),
            b'P' | b'B' | b'D' | b'C' => self.is_batch_open = true,
            b'c' | b'f' => {
                let ignored = self.syncs.take().unwrap_or(0);
                self.due = self.due.saturating_sub(ignored);
                self.is_batch_open |= ignored > 0;
                return ignored;
            }
            b'X' => self.has_said_goodbye = true,
            _ => {}
        }
        0
    }

    /// Follows the server's bytes, up to a message that `look` refuses. `look` sees only the start
    /// of a long message.
    pub(super) fn on_server(
        &mut self,
        bytes: &[u8],
        mut look: impl FnMut(u8, &[u8]) -> Result<(), Ending>,
    ) -> Passed {
        let mut count = 0;
        loop {
            let mut scanner = self.server;
            count += match scanner.next(&bytes[count..]) {
                Ok(MessagePart::Need) => return passed(count, None),
                Err(error) => return passed(count, Some(error)),
                Ok(MessagePart::Rest { size }) => size,
                Ok(
                    MessagePart::Whole { tag, body, size } | MessagePart::Start { tag, body, size },
                ) => {
                    if let Err(ending) = look(tag, body) {
                        let ending = Some(ending);
                        return Passed { count, ending };
                    }
                    self.note_received(tag, body);
                    size
                }
            };
            self.server = scanner;
        }
    }

    fn note_received(&mut self, message: u8, body: &[u8]) {
        self.has_failed = message == tag::ERROR;
        if message == tag::READY {
            self.due = self.due.saturating_sub(1);
            self.syncs = self.syncs.map(|syncs| syncs.min(self.due));
            self.in_transaction = body != [TransactionStatus::Idle.as_byte()];
        }
    }

    /// How many bytes belong to the server's message that has begun.
    pub(super) fn finish_message(&mut self, bytes: &[u8]) -> usize {
        let rest = &bytes[..self.server.pending().min(bytes.len())];
        self.on_server(rest, |_, _| Ok(())).count
    }
}

fn passed(count: usize, error: Option<WireError>) -> Passed {
    let ending = error.map(|error| Ending::Protocol(error.to_string()));
    Passed { count, ending }
}

#[cfg(test)]
mod tests {
    use quorumsql_wire::pgsql::frame::encode;

    use super::*;

    fn message(tag: u8, body: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        encode(&mut out, tag, |out| out.extend_from_slice(body));
        out
    }

    /// Letters are the client's messages; `0` and `1` a ReadyForQuery without and with a
    /// transaction.
    fn after(script: &str) -> Activity {
        let mut dialogue = Dialogue::default();
        for step in script.bytes() {
            let ready = |status| message(tag::READY, status);
            match step {
                b'0' => dialogue.on_server(&ready(b"I"), |_, _| Ok(())),
                b'1' => dialogue.on_server(&ready(b"T"), |_, _| Ok(())),
                tag => dialogue.on_client(&message(tag, b""), 0, |_| {}),
            };
        }
        dialogue.activity()
    }

    #[test]
    fn a_session_is_idle_when_all_is_answered() {
        for idle in ["", "Q0", "QQ00", "PBES0", "Qddc0", "BESddcS0", "BES0fS0"] {
            assert_eq!(after(idle), Activity::Idle, "{idle}");
        }
        for running in ["Q", "QQ0", "PBEH", "Qddc", "BESddc", "BES0Qdc", "BESBES0"] {
            assert_eq!(after(running), Activity::Running, "{running}");
        }
        assert_eq!(after("Q1"), Activity::InTransaction);
    }

    #[test]
    fn a_refused_message_does_not_pass() {
        let bytes = [message(b'D', b"row"), message(b'C', b"COMMIT\0")].concat();
        let mut dialogue = Dialogue::default();
        let refuse = |tag, _: &[u8]| (tag != b'C').then_some(()).ok_or(Ending::Killed);
        let passed = dialogue.on_server(&bytes, refuse);
        assert_eq!((passed.count, passed.ending), (8, Some(Ending::Killed)));
        assert_eq!(dialogue.finish_message(&bytes[8..]), 0);
    }

    #[test]
    fn it_does_not_matter_how_bytes_arrive() {
        type Case = (Vec<(u8, Vec<u8>)>, Vec<u8>, u8, bool);
        bolero::check!()
            .with_type::<Case>()
            .for_each(|(messages, junk, piece, is_client)| {
                let messages = messages.iter().flat_map(|(tag, body)| message(*tag, body));
                let bytes: Vec<u8> = messages.chain(junk.iter().copied()).collect();
                let follow = |piece: usize| {
                    let mut dialogue = Dialogue::default();
                    let mut at = 0;
                    let mut tags = Vec::new();
                    for end in (piece..bytes.len()).step_by(piece).chain([bytes.len()]) {
                        let passed = if *is_client {
                            dialogue.on_client(&bytes[at..end], 16, |sent| tags.push(sent.tag))
                        } else {
                            dialogue.on_server(&bytes[at..end], |tag, _| {
                                tags.push(tag);
                                Ok(())
                            })
                        };
                        at += passed.count;
                    }
                    (dialogue, at, tags)
                };
                assert_eq!(follow(usize::from(*piece) + 1), follow(usize::MAX));
            });
    }
}
