//! The messages that a client sends to MySQL.

use std::collections::{HashMap, VecDeque};

use quorumsql_harness::wire::mysql::{self, MULTI, Packet, command, frame};
use quorumsql_wire::mysql::Capabilities;
use quorumsql_wire::mysql::client_auth::{ClientAuth, ClientStep};
use quorumsql_wire::mysql::command::byte;
use quorumsql_wire::mysql::handshake::Greeting;
use quorumsql_wire::mysql::writer::Put;

use super::answers::{Due, Kind};
use super::grammar::STATEMENTS;
use crate::checks::marker;
use crate::client::{Dialogue, Heard, Trouble};
use crate::ledger::Ledger;
use crate::statements::Said;

/// The state of one connection of a client.
pub(crate) struct MysqlDialogue {
    pub(super) me: String,
    pub(super) capabilities: Capabilities,
    login: Login,
    id: u32,
    pub(super) due: VecDeque<Due>,
    pub(super) prepared: HashMap<String, Prepared>,
    pub(super) troubles: Vec<Trouble>,
    pub(super) autocommit: bool,
    /// A BEGIN was sent, and the transaction has not ended.
    pub(super) has_begun: bool,
    pub(super) has_locked_tables: bool,
    pub(super) holds_lock: bool,
}

enum Login {
    Greeting,
    Auth(ClientAuth),
    Done,
}

/// A prepared statement that the script refers to by name.
#[derive(Default)]
pub(super) struct Prepared {
    /// 0 = unknown to the server.
    pub(super) id: u32,
    sql: String,
    long: HashMap<usize, String>,
}

impl Dialogue for MysqlDialogue {
    /// `login`, or `login new` for what newer clients can do.
    fn log_in(client: usize, words: &str, _: &mut Vec<u8>, _: &mut Ledger) -> Self {
        let newer = Capabilities::DEPRECATE_EOF | Capabilities::SESSION_TRACK;
        Self {
            me: marker(client),
            capabilities: if words == "new" { MULTI | newer } else { MULTI },
            login: Login::Greeting,
            id: 0,
            due: VecDeque::new(),
            prepared: HashMap::new(),
            troubles: Vec::new(),
            autocommit: true,
            has_begun: false,
            has_locked_tables: false,
            holds_lock: false,
        }
    }

    /// ```text
    /// query SQL | prepare NAME SQL | execute NAME VALUE|VALUE | cursor NAME VALUE|VALUE | fetch NAME ROWS
    /// long NAME PARAMETER TEXT | forget NAME | restart NAME | ping | reset | use | quit | raw HEX
    /// ```
    /// A value is a number, `'text'`, or `@`: what was sent as long data.
    fn say(&mut self, message: &str, out: &mut Vec<u8>, _: &mut Ledger) {
        let (verb, rest) = message.split_once(' ').unwrap_or((message, ""));
        let (name, more) = rest.split_once(' ').unwrap_or((rest, ""));
        let id = self
            .prepared
            .get(name)
            .map_or(0, |prepared| prepared.id)
            .to_le_bytes();
        match verb {
            "query" => {
                self.due.push_back(Due::new(
                    Kind::Results,
                    message,
                    rest.split("; ")
                        .map(|text| Said::find(STATEMENTS, text))
                        .collect(),
                ));
                if rest.contains("RELEASE_LOCK") {
                    self.holds_lock = false;
                }
                out.extend(command(byte::QUERY, rest.as_bytes()));
            }
            "prepare" => {
                self.prepared.insert(
                    name.into(),
                    Prepared {
                        sql: more.into(),
                        ..Prepared::default()
                    },
                );
                self.due.push_back(Due::new(
                    Kind::Prepare(name.into()),
                    message,
                    VecDeque::new(),
                ));
                out.extend(command(byte::STMT_PREPARE, more.as_bytes()));
            }
            "execute" | "cursor" => {
                let prepared = self.prepared.entry(name.into()).or_default();
                let (text, parameters) = prepared.bind(more);
                let is_known = prepared.id != 0;
                self.due.push_back(Due::new(
                    Kind::Results,
                    message,
                    is_known
                        .then(|| Said::find(STATEMENTS, &text))
                        .into_iter()
                        .collect(),
                ));
                let flags = u8::from(verb == "cursor");
                out.extend(command(
                    byte::STMT_EXECUTE,
                    &[&id[..], &[flags, 1, 0, 0, 0], &parameters].concat(),
                ));
            }
            "fetch" => {
                self.due
                    .push_back(Due::new(Kind::Fetch, message, VecDeque::new()));
                out.extend(command(
                    byte::STMT_FETCH,
                    &[id, more.parse::<u32>().unwrap().to_le_bytes()].concat(),
                ));
            }
            "long" => {
                let (parameter, text) = more.split_once(' ').unwrap();
                let parameter = parameter.parse::<u16>().unwrap();
                self.prepared
                    .entry(name.into())
                    .or_default()
                    .long
                    .entry(parameter.into())
                    .or_default()
                    .push_str(text);
                out.extend(command(
                    byte::STMT_SEND_LONG_DATA,
                    &[&id[..], &parameter.to_le_bytes(), text.as_bytes()].concat(),
                ));
            }
            "forget" => {
                self.prepared.remove(name);
                out.extend(command(byte::STMT_CLOSE, &id));
            }
            "restart" => {
                self.prepared.entry(name.into()).or_default().long.clear();
                self.plain(message, out, byte::STMT_RESET, &id);
            }
            "ping" => self.plain(message, out, byte::PING, b""),
            "use" => {
                let me = self.me.clone();
                self.plain(message, out, byte::INIT_DB, me.as_bytes());
            }
            "reset" => {
                self.due
                    .push_back(Due::new(Kind::Reset, message, VecDeque::new()));
                self.holds_lock = false;
                out.extend(command(byte::RESET_CONNECTION, b""));
            }
            "quit" => {
                self.excuse(Trouble::Leaving);
                self.holds_lock = false;
                out.extend(command(byte::QUIT, b""));
            }
            "raw" => {
                let bytes = data_encoding::HEXLOWER_PERMISSIVE
                    .decode(rest.as_bytes())
                    .unwrap();
                self.plain(message, out, bytes[0], &bytes[1..]);
            }
            _ => panic!("no message: {message}"),
        }
    }

    fn hear(
        &mut self,
        bytes: &[u8],
        out: &mut Vec<u8>,
        ledger: &mut Ledger,
    ) -> Result<Option<Heard>, String> {
        let Some((packet, size)) = Packet::decode(bytes).map_err(|error| error.to_string())? else {
            return Ok(None);
        };
        let next = packet.sequence.wrapping_add(1);
        let note = match &mut self.login {
            Login::Done => self.on_packet(&packet.payload, packet.sequence, ledger)?,
            Login::Greeting => {
                self.greeted(&packet.payload, next, out);
                None
            }
            Login::Auth(auth) => match auth
                .on_packet(&packet.payload)
                .map_err(|error| format!("login: {error}"))?
            {
                ClientStep::Send(reply) => {
                    out.extend(frame(next, &reply));
                    None
                }
                ClientStep::Wait => None,
                ClientStep::Reveal { .. } => {
                    return Err("login: it asks for the password in clear".into());
                }
                ClientStep::Done => {
                    self.login = Login::Done;
                    Some("logged in".into())
                }
            },
        };
        Ok(Some(Heard { size, note }))
    }

    fn is_waiting(&self) -> bool {
        !self.is_logged_in() || !self.due.is_empty()
    }

    fn is_logged_in(&self) -> bool {
        matches!(self.login, Login::Done)
    }

    fn end(&mut self, ledger: &mut Ledger) {
        self.lose(ledger);
    }

    fn excuse(&mut self, trouble: Trouble) {
        if trouble == Trouble::Lost {
            self.holds_lock = false;
        }
        self.troubles.push(trouble);
    }

    fn is_excused(&self, trouble: Trouble) -> bool {
        self.troubles.contains(&trouble)
    }

    fn holds_lock(&self) -> bool {
        self.holds_lock
    }

    fn id(&self) -> u32 {
        self.id
    }

    fn cancel_request(&self) -> Vec<u8> {
        Vec::new()
    }
}

impl MysqlDialogue {
    fn greeted(&mut self, payload: &[u8], sequence: u8, out: &mut Vec<u8>) {
        let greeting = Greeting::decode(payload).unwrap();
        self.id = greeting.connection_id;
        let login = mysql::Login {
            schema: Some(&self.me),
            capabilities: self.capabilities,
            ..mysql::Login::DEMO
        };
        let (response, auth) = login.respond(&greeting).unwrap();
        out.extend(frame(sequence, &response));
        self.login = Login::Auth(auth);
    }

    /// A command that is answered by OK, EOF or an error.
    fn plain(&mut self, message: &str, out: &mut Vec<u8>, command_byte: u8, body: &[u8]) {
        self.due
            .push_back(Due::new(Kind::Plain, message, VecDeque::new()));
        out.extend(command(command_byte, body));
    }
}

impl Prepared {
    /// The statement with its values, as text, and what follows the fixed part of COM_STMT_EXECUTE.
    fn bind(&mut self, values: &str) -> (String, Vec<u8>) {
        const LONGLONG: u8 = 8;
        const VAR_STRING: u8 = 253;
        let mut text = self.sql.clone();
        let mut types = Vec::new();
        let mut data = Vec::new();
        let values: Vec<_> = values
            .split('|')
            .filter(|value| !value.is_empty())
            .collect();
        for (index, value) in values.iter().enumerate() {
            let quoted = value
                .strip_prefix('\'')
                .and_then(|value| value.strip_suffix('\''));
            let shown = if *value == "@" {
                format!("'{}'", self.long.remove(&index).unwrap_or_default())
            } else {
                (*value).to_owned()
            };
            text = text.replacen('?', &shown, 1);
            types.extend([
                if quoted.is_none() && *value != "@" {
                    LONGLONG
                } else {
                    VAR_STRING
                },
                0,
            ]);
            match quoted {
                Some(quoted) => data.lenenc_bytes(quoted.as_bytes()),
                None if *value == "@" => {}
                None => data.extend(value.parse::<u64>().unwrap().to_le_bytes()),
            }
        }
        let mut body = Vec::new();
        if !values.is_empty() {
            body.resize(values.len().div_ceil(8), 0);
            body.push(1);
            body.extend(types);
            body.extend(data);
        }
        (text, body)
    }
}
