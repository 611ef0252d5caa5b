//! The messages that a client sends to PostgreSQL.

use std::collections::{HashMap, VecDeque};

use quorumsql_harness::wire::pgsql::{
    HEADER_SIZE, Login, Target, bind, cancel_request, close, copy_data, copy_done, copy_fail,
    describe, execute, first_message, flush, function_call, parse, query, startup, sync, terminate,
};

use super::answers::{Due, Kind};
use super::grammar::{COPY, STATEMENTS};
use crate::checks::marker;
use crate::client::{Dialogue, Heard, Trouble};
use crate::ledger::{Ledger, Settings, UNKNOWN};
use crate::statements::{Effect, Said};

/// The sentinel at the end of a write with illegal messages, whose number of answers is unknown.
pub(super) const END: &str = "the end";
/// Settings that decide what is stored of a date.
const SETTINGS: [&str; 2] = ["timezone", "datestyle"];

/// The state of one connection of a client.
pub(crate) struct PgsqlDialogue {
    pub(super) me: String,
    login: Login,
    /// Settings of the login, to which RESET goes back.
    pub(super) start: Settings,
    pub(super) due: VecDeque<Due>,
    /// The number of due messages that arrive without further input from the client.
    pub(super) awaited: usize,
    /// Texts of prepared statements.
    texts: HashMap<String, String>,
    /// For each portal, the statement's name and the text with the values filled in.
    portals: HashMap<String, (String, String)>,
    /// Settings when a statement was parsed, or a portal bound.
    pub(super) settings_of: HashMap<String, Settings>,
    pub(super) troubles: Vec<Trouble>,
    /// A BEGIN was sent, and the transaction has not ended.
    pub(super) in_block: bool,
    pub(super) has_failed: bool,
    /// A cancel request has hit a BEGIN since the last ReadyForQuery.
    pub(super) has_cancelled_begin: bool,
    /// The open transaction ends with the next ReadyForQuery.
    pub(super) is_implicit: bool,
    /// An error came: nothing is answered up to the next Sync.
    pub(super) skips: bool,
    /// Answers may be any, up to the end.
    pub(super) is_wild: bool,
    pub(super) sees_end: bool,
    /// The value of the sentinel row that comes last.
    pub(super) end: String,
    pub(super) holds_lock: bool,
    pub(super) is_lock_brief: bool,
}

impl Dialogue for PgsqlDialogue {
    /// `login NAME=VALUE;NAME=VALUE`, with further parameters.
    fn log_in(client: usize, words: &str, out: &mut Vec<u8>, ledger: &mut Ledger) -> Self {
        let me = marker(client);
        let path = format!("\"{me}\"");
        let parameters: Vec<_> = words
            .split(';')
            .filter_map(|word| word.split_once('='))
            .collect();
        let mut start = Settings::new();
        for name in ["timezone", "datestyle", "role"] {
            let value = parameters
                .iter()
                .find(|(known, _)| *known == name)
                .map_or("", |(_, value)| value);
            start.insert(name, value.into());
            ledger.set_for_good(name, value);
        }
        let fixed = [
            ("user", "demo"),
            ("database", "demo"),
            ("search_path", path.as_str()),
        ];
        out.extend(startup(&[&fixed[..], &parameters].concat()));
        Self {
            me,
            login: Login::new("demo", "demo"),
            start,
            due: VecDeque::new(),
            awaited: 0,
            texts: HashMap::new(),
            portals: HashMap::new(),
            settings_of: HashMap::new(),
            troubles: Vec::new(),
            in_block: false,
            has_failed: false,
            has_cancelled_begin: false,
            is_implicit: false,
            skips: false,
            is_wild: false,
            sees_end: false,
            end: END.into(),
            holds_lock: false,
            is_lock_brief: false,
        }
    }

    /// Messages by their letters; `-` = the unnamed statement or portal, values are divided by `|`.
    /// ```text
    /// Q SQL | P NAME SQL | B PORTAL NAME VALUE|VALUE | D S NAME | D P PORTAL | E PORTAL ROWS | C S NAME | C P PORTAL
    /// S | H | F | d LINE | c | f REASON | quit
    /// wild        the rest of this write may have any answers, until the row `the end`
    /// ```
    fn say(&mut self, message: &str, out: &mut Vec<u8>, ledger: &mut Ledger) {
        self.holds_lock &= !self.is_lock_brief;
        let (verb, rest) = message.split_once(' ').unwrap_or((message, ""));
        let (name, more) = rest.split_once(' ').unwrap_or((rest, ""));
        let unnamed = |name: &str| {
            if name == "-" {
                String::new()
            } else {
                name.to_owned()
            }
        };
        let target = || {
            if name == "S" {
                Target::Statement
            } else {
                Target::Portal
            }
        };
        match verb {
            "wild" => {
                ledger.end_somehow();
                (
                    self.is_wild,
                    self.in_block,
                    self.is_implicit,
                    self.has_failed,
                    self.skips,
                ) = (true, false, false, false, false);
                // The rest of a partly sent message may complete the pending messages.
                for due in std::mem::take(&mut self.due) {
                    self.expect(due.kind, due.said, ledger);
                }
                self.due = VecDeque::from([Due::new(Kind::Ready, None)]);
                self.awaited = 1;
                self.end = END.into();
                self.excuse(Trouble::Illegal);
            }
            "Q" => {
                for text in rest.split("; ") {
                    self.expect(
                        Kind::Statement(None),
                        Some(Said::find(STATEMENTS, text)),
                        ledger,
                    );
                }
                self.expect_ready(ledger);
                out.extend(query(rest));
            }
            "P" => {
                self.texts.insert(name.into(), more.into());
                self.expect(
                    Kind::Parse(name.into()),
                    Some(Said::find_prepared(STATEMENTS, more, |number| {
                        format!("${number}")
                    })),
                    ledger,
                );
                out.extend(parse(&unnamed(name), more));
            }
            "B" => {
                let (statement, values) = more.split_once(' ').unwrap_or((more, ""));
                let values: Vec<_> = values
                    .split('|')
                    .filter(|value| !value.is_empty())
                    .collect();
                let mut text = self.texts.get(statement).cloned().unwrap_or_default();
                for (index, value) in values.iter().enumerate() {
                    let is_number = value.bytes().all(|byte| byte.is_ascii_digit());
                    text = text.replace(
                        &format!("${}", index + 1),
                        &if is_number {
                            (*value).to_owned()
                        } else {
                            format!("'{value}'")
                        },
                    );
                }
                self.portals
                    .insert(name.into(), (statement.into(), text.clone()));
                self.expect(
                    Kind::Bind(name.into(), statement.into()),
                    Some(Said::find(STATEMENTS, &text)),
                    ledger,
                );
                out.extend(bind(&unnamed(name), &unnamed(statement), &values));
            }
            "D" => {
                // The Parse before it may be answered from memory: then this is where a BEGIN waits for a server.
                let begin = self
                    .texts
                    .get(more)
                    .filter(|_| name == "S")
                    .map(|text| Said::find(STATEMENTS, text))
                    .filter(Said::must_succeed);
                self.expect(Kind::Describe, begin, ledger);
                out.extend(describe(target(), &unnamed(more)));
            }
            "E" => {
                let (_, text) = self.portals.get(name).cloned().unwrap_or_default();
                self.expect(
                    Kind::Statement(Some(name.into())),
                    Some(Said::find(STATEMENTS, &text)),
                    ledger,
                );
                out.extend(execute(&unnamed(name), more.parse().unwrap()));
            }
            "C" => {
                self.expect(Kind::Close, None, ledger);
                out.extend(close(target(), &unnamed(more)));
            }
            "S" => {
                self.skips = false;
                self.expect_ready(ledger);
                out.extend(sync());
            }
            "H" => {
                self.awaited = self.due.len();
                out.extend(flush());
            }
            "F" => {
                // int4pl(1, 2).
                self.expect(Kind::Call, None, ledger);
                self.expect_ready(ledger);
                out.extend(function_call(177, &["1", "2"]));
            }
            "d" => {
                self.copy(rest, ledger);
                out.extend(copy_data(format!("{rest}\n")));
            }
            "c" => out.extend(copy_done()),
            "f" => out.extend(copy_fail(rest)),
            "quit" => {
                self.excuse(Trouble::Leaving);
                self.holds_lock = false;
                out.extend(terminate());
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
        let Some((tag, body)) = first_message(bytes).map_err(|error| error.to_string())? else {
            return Ok(None);
        };
        let size = HEADER_SIZE + body.len();
        let note = if !self.is_logged_in() {
            out.extend(
                self.login
                    .on_message(tag, body)
                    .map_err(|error| error.to_string())?,
            );
            self.is_logged_in().then(|| "logged in".into())
        } else if self.is_wild {
            self.on_wild(tag, body, out)
        } else {
            self.on_message(tag, body, ledger)?
        };
        Ok(Some(Heard { size, note }))
    }

    fn is_waiting(&self) -> bool {
        !self.is_logged_in() || self.awaited > 0
    }

    fn is_logged_in(&self) -> bool {
        self.login.is_complete
    }

    fn end(&mut self, ledger: &mut Ledger) {
        let due = std::mem::take(&mut self.due);
        self.lose(due, ledger);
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
        self.login.key.id
    }

    fn cancel_request(&self) -> Vec<u8> {
        cancel_request(&self.login.key)
    }
}

impl PgsqlDialogue {
    /// Notes that an answer is due; in a wild write, only what may come of it.
    fn expect(&mut self, kind: Kind, said: Option<Said>, ledger: &mut Ledger) {
        if !self.is_wild {
            if !self.skips {
                self.due.push_back(Due::new(kind, said));
            }
            return;
        }
        let Some((said, statement)) = said
            .as_ref()
            .and_then(|said| said.statement.map(|statement| (said, statement)))
        else {
            return;
        };
        for effect in statement.does {
            match effect {
                Effect::Set(name)
                | Effect::Mark(name)
                | Effect::Reset(name)
                | Effect::Make(name)
                | Effect::Drop(name) => ledger.set_for_good(name, UNKNOWN),
                Effect::NewId => ledger.set_for_good("id", UNKNOWN),
                Effect::Unlock => self.holds_lock = false,
                _ => drop(said.change_row(
                    *effect,
                    &[Settings::from([("timezone", UNKNOWN.into())])],
                    ledger,
                    false,
                )),
            }
        }
    }

    fn expect_ready(&mut self, ledger: &mut Ledger) {
        self.expect(Kind::Ready, None, ledger);
        self.awaited = self.due.len();
    }

    /// A line of COPY: number, marker, value.
    fn copy(&mut self, line: &str, ledger: &mut Ledger) {
        let fields: Vec<_> = line.split(',').collect();
        let [row, _, value] = fields[..] else { return };
        let Ok(row) = row.parse() else { return };
        let said = Said {
            row,
            value: value.into(),
            ..Said::find(STATEMENTS, COPY)
        };
        if self.is_wild {
            said.change_row(
                Effect::Insert,
                &[Settings::from([("timezone", UNKNOWN.into())])],
                ledger,
                false,
            );
        } else if let Some(due) = self
            .due
            .iter_mut()
            .rev()
            .find(|due| matches!(due.kind, Kind::Statement(_)))
        {
            due.copied.push(said);
        }
    }

    /// The settings in force that decide what is stored.
    pub(super) fn settings(&self, ledger: &Ledger) -> Settings {
        SETTINGS
            .iter()
            .map(|name| (*name, ledger.setting(name).to_owned()))
            .collect()
    }

    /// The settings under which a portal's values may have been read: parameters at Bind, and
    /// literals at Parse or when the server planned the statement anew.
    pub(super) fn settings_of_portal(&self, portal: &str, ledger: &Ledger) -> Vec<Settings> {
        let Some((statement, _)) = self.portals.get(portal) else {
            return vec![self.settings(ledger)];
        };
        let has_parameters = self
            .texts
            .get(statement)
            .is_some_and(|text| text.contains('$'));
        let bound = self.settings_of.get(&format!("portal {portal}"));
        let parsed = self.settings_of.get(statement).filter(|_| !has_parameters);
        bound.into_iter().chain(parsed).cloned().collect()
    }
}
