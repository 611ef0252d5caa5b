//! Clients that share connections through a [`StatementMap`] read what each would read from a
//! server of its own. Answers are taken at random moments, so the queue has any length.

use std::collections::HashSet;

use quorumsql_basics::random::SeededRandom;
use quorumsql_wire::pgsql::frame;
use quorumsql_wire::pgsql::frontend::FrontendMessage;

use super::model::{Answer, FAILING, MALFORMED, NOISY, Server};
use super::*;
use crate::backend::pgsql::pending::Audience;
use crate::backend::pgsql::prepared::{Registry, StatementText};
use crate::backend::pgsql::reuse::{
    AttemptOutcome, Availability, FrequentRead, Guard, Occasion, Proof, Replaced, SentRead,
    Template, TemplateId,
};

const NAMES: &[&[u8]] = &[b"", b"", b"a", b"a", b"b"];
const TEXTS: &[&[u8]] = &[b"one", b"one", b"two", b"two", b"three", MALFORMED, FAILING];
/// The rest of a Bind without values.
const NO_VALUES: &[u8] = &[0; 6];

#[derive(Default)]
struct Connection {
    server: Server,
    held: HeldStatements,
    due: PendingResponses,
}

#[derive(Default)]
struct Client {
    names: Names,
    /// The server that shows what the client must read.
    own_server: Server,
}

/// One request on its way through the map, with the steps that a session takes around the map.
struct Request<'a> {
    connection: &'a mut Connection,
    names: &'a mut Names,
    registry: &'a mut Registry,
    /// The SQLSTATE that the client gets for the error which the proxy has provoked.
    refusal: Option<&'static str>,
    has_failed: bool,
    read: Vec<Answer>,
}

impl Connection {
    fn map<T>(&mut self, map: impl FnOnce(StatementMap<'_>, &mut Vec<u8>) -> T) -> T {
        let mut out = Vec::new();
        let mapped = map(StatementMap::new(&mut self.held, &mut self.due), &mut out);
        self.server.receive(&out);
        mapped
    }
}

impl Request<'_> {
    /// Sends the message `bytes`, which the client follows with `next`.
    fn send(&mut self, bytes: &[u8], next: Option<FrontendMessage<'_>>) {
        let message = decode(bytes);
        if self.has_failed && message != FrontendMessage::Sync {
            return;
        }
        if self.map(message, next) == Some(Original::Forward) {
            self.connection.server.receive(bytes);
        }
    }

    /// `None` if the message is refused, or its batch has failed meanwhile.
    fn map(
        &mut self,
        message: FrontendMessage<'_>,
        next: Option<FrontendMessage<'_>>,
    ) -> Option<Original> {
        let expects = match message {
            FrontendMessage::Parse(parse) => return self.parse(parse.name, parse.sql, next),
            FrontendMessage::Describe(Target::Statement, name) => {
                let location = self.find(name)?;
                let connection = &mut self.connection;
                return Some(connection.map(|mut map, out| map.describe(out, name, location)));
            }
            FrontendMessage::Close(_, name) => {
                (self.connection).map(|mut map, out| map.close(out, self.names, name));
                return Some(Original::Drop);
            }
            FrontendMessage::Bind(bind) => {
                if let Location::Renamed(there) = self.find(bind.statement)? {
                    (self.connection).map(|_, out| frontend::bind(out, b"", &there, bind.rest));
                    (self.connection.due).push(PendingResponse::new(Expects::Bind));
                    return Some(Original::Drop);
                }
                Expects::Bind
            }
            FrontendMessage::Describe(..) => Expects::Describe,
            FrontendMessage::Execute { .. } => Expects::Execute,
            FrontendMessage::Query(_) => Expects::Query,
            _ => Expects::Sync,
        };
        self.connection.due.push(PendingResponse::new(expects));
        Some(Original::Forward)
    }

    fn parse(
        &mut self,
        name: &[u8],
        sql: &[u8],
        next: Option<FrontendMessage<'_>>,
    ) -> Option<Original> {
        if !name.is_empty() && self.connection.due.resolve(self.names, name).is_some() {
            (self.connection).map(|mut map, out| map.parse_own(out, 0, sql, b""));
            return self.refuse("42P05");
        }
        let text = StatementText {
            sql: sql.into(),
            ..StatementText::default()
        };
        let parse = ClientParse {
            name,
            statement: PreparedStatement::new(Rc::new(text)),
            replaced: None,
            is_described: match next {
                Some(FrontendMessage::Bind(_)) => name.is_empty(),
                next => next == Some(FrontendMessage::Describe(Target::Statement, name)),
            },
            is_logged: false,
        };
        Some(self.connection.map(|mut map, out| map.parse(out, parse)))
    }

    fn find(&mut self, name: &[u8]) -> Option<Location> {
        let Some(statement) = self.connection.due.resolve(self.names, name).cloned() else {
            if may_be_of_sql(name) {
                return Some(Location::SameName);
            }
            return self.refuse("26000");
        };
        let key = statement.key();
        if let Some(location) = (self.connection).map(|map, _| map.locate(name, &statement, key)) {
            return Some(location);
        }
        let parsed = statement.parsed.expect("the statement was described");
        self.connection.map(|mut map, out| {
            let there = map.parse_own(out, key, &parsed.text.sql, &parsed.types);
            map.compare(out, &there, key, parsed.rows);
        });
        self.take_answers(usize::MAX);
        if self.has_failed {
            return None;
        }
        self.find(name)
    }

    /// Has the server fail at the place of the client's message.
    fn refuse<T>(&mut self, code: &'static str) -> Option<T> {
        let fail = |out: &mut Vec<u8>| frontend::describe(out, Target::Statement, ServerName::NONE);
        self.connection.map(|_, out| fail(out));
        // The first refusal of a batch hides the others.
        self.refusal.get_or_insert(code);
        (self.connection.due).push(PendingResponse::own(Expects::Close, OnSuccess::Nothing));
        None
    }

    /// Sends a whole read as a named statement or asks for its proof, if the connection has a plan or
    /// room for one.
    fn attempt(
        &mut self,
        sql: &[u8],
        messages: &[Vec<u8>],
        now: u64,
        dice: &mut SeededRandom,
    ) -> bool {
        let proof = Proof::with_memory(0);
        let read = FrequentRead {
            id: TemplateId {
                // Some texts share a hash.
                hash: sql.len() as u64,
                ..TemplateId::default()
            },
            template: &Template::identical(SentRead::query(sql)),
            proof: (!dice.once_in(8)).then_some(&proof),
            settings: &Default::default(),
            version: Default::default(),
        };
        let on = Occasion {
            seed: 0,
            threshold: 1,
            now,
        };
        let replaced = Replaced {
            messages: messages.concat(),
            guard: Guard::Sync,
        };
        let connection = &mut *self.connection;
        match (
            connection.map(|mut map, _| map.find_plan(&read, on)),
            read.proof,
        ) {
            (Availability::None, _) => return false,
            (Availability::Planned(numbers), _) => {
                connection.server.has_stale_plan = dice.once_in(8);
                connection.map(|mut map, out| map.reuse_plan(out, &read, numbers, replaced));
            }
            (_, Some(proof)) => {
                connection.map(|mut map, out| map.make_plan(out, (&read, proof), now, replaced));
            }
            (_, None) => connection.map(|mut map, out| map.prove(out, &read, replaced)),
        }
        for (at, message) in messages.iter().enumerate() {
            match decode(message) {
                FrontendMessage::Describe(..) => {
                    (self.connection).map(|mut map, _| map.expect_rows_of_unnamed(b""));
                }
                message => {
                    let original = self.map(message, messages.get(at + 1).map(|next| decode(next)));
                    assert_eq!(original, Some(Original::Forward));
                }
            }
        }
        true
    }

    fn on_attempt_answer(&mut self, message: u8, body: &[u8]) {
        if message == tag::ERROR {
            self.connection.map(|mut map, out| {
                map.on_attempt_error("", "");
                map.fall_back(out);
            });
            return;
        }
        let whole = encode(|out| frame::encode(out, message, |out| out.extend(body)));
        let connection = &mut *self.connection;
        let mut answer = match connection
            .map(|mut map, out| map.on_attempt_message(out, message, Some(&whole)))
        {
            None => return,
            Some(AttemptOutcome::Judged(..)) => {
                return connection.map(|mut map, out| map.fall_back(out));
            }
            Some(AttemptOutcome::Bound { notices, .. }) => notices,
            Some(AttemptOutcome::Verified(_)) => unreachable!("the model has no writes"),
        };
        let mut map = StatementMap::new(&mut connection.held, &mut connection.due);
        while let Some(done) = map.answer_skipped(&mut answer) {
            map.on_success(self.names, done.expects, done.on_success);
        }
        let mut rest = &answer[..];
        while let Some(frame) = frame::decode(rest, usize::MAX).unwrap() {
            self.read.push((frame.tag, frame.body.into()));
            rest = &rest[frame.size()..];
        }
    }

    fn take_answers(&mut self, count: usize) {
        for _ in 0..count {
            let Some((message, body)) = self.connection.server.answers.pop_front() else {
                return;
            };
            self.on_answer(message, body);
        }
    }

    fn on_answer(&mut self, message: u8, mut body: Vec<u8>) {
        if self.connection.due.is_attempt_next() {
            return self.on_attempt_answer(message, &body);
        }
        if message == tag::NOTICE {
            let is_own = self.connection.due.is_own_next();
            return self.read.extend((!is_own).then_some((message, body)));
        }
        let Connection { held, due, .. } = &mut *self.connection;
        if message == tag::ERROR {
            let failed = due.fail().expect("a response is due");
            if (failed.expects, &failed.audience) == (Expects::Close, &Audience::Proxy) {
                body = self.refusal.expect("only a refusal fails here").into();
            }
            StatementMap::new(held, due).on_error(self.names, &failed.on_success);
            self.has_failed = true;
            return self.read.push((message, body));
        }
        if let tag::PARAMETER_DESCRIPTION | tag::ROW_DESCRIPTION = message {
            let share = |statement: &PreparedStatement, types, rows| {
                self.registry.settle(ParsedStatement {
                    id: statement.id(),
                    text: Rc::clone(&statement.text),
                    types,
                    rows,
                    ..ParsedStatement::default()
                })
            };
            let mut map = StatementMap::new(held, due);
            map.on_description(self.names, message, &body, share)
                .unwrap();
        }
        let is_hidden = due.is_own_next();
        if let Some(done) = due.take(message).unwrap() {
            StatementMap::new(held, due).on_success(self.names, done.expects, done.on_success);
        }
        if !is_hidden {
            self.read.push((message, body));
        }
    }
}

fn decode(message: &[u8]) -> FrontendMessage<'_> {
    FrontendMessage::decode(frame::decode(message, usize::MAX).unwrap().unwrap()).unwrap()
}

fn encode(message: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = Vec::new();
    message(&mut out);
    out
}

/// A Query, or a batch that does the same.
fn read_of(sql: &[u8], is_query: bool) -> Vec<Vec<u8>> {
    if is_query {
        return vec![encode(|out| frontend::query(out, sql))];
    }
    vec![
        encode(|out| frontend::parse(out, b"", sql, b"")),
        encode(|out| frontend::bind(out, b"", b"", NO_VALUES)),
        encode(|out| frontend::describe(out, Target::Portal, b"")),
        encode(|out| frontend::execute(out, b"", 0)),
        encode(frontend::sync),
    ]
}

fn random_batch(dice: &mut SeededRandom) -> Vec<Vec<u8>> {
    let mut messages = Vec::new();
    let mut name = dice.of(NAMES);
    for _ in 0..=dice.below(6) {
        if dice.once_in(2) {
            name = dice.of(NAMES);
        }
        let kind = dice.below(10);
        messages.push(encode(|out| match kind {
            0..3 => frontend::parse(out, name, dice.of(TEXTS), b""),
            3..7 => frontend::bind(out, b"", name, NO_VALUES),
            7 => frontend::describe(out, Target::Statement, name),
            8 => frontend::describe(out, Target::Portal, b""),
            _ => frontend::close(out, Target::Statement, name),
        }));
        if (3..6).contains(&kind) {
            messages.push(encode(|out| frontend::execute(out, b"", 0)));
        }
    }
    messages.push(encode(frontend::sync));
    messages
}

/// Plays random requests of three clients on two connections.
fn play(seed: u64) {
    let dice = &mut SeededRandom(seed);
    let mut clients: [Client; 3] = Default::default();
    let mut connections: [Connection; 2] = Default::default();
    let mut registry = Registry::default();
    for step in 0..300 {
        let client = &mut clients[dice.below(3)];
        // An unnamed statement that was bound at once does not follow its client elsewhere.
        let unnamed = client.names.get(&b""[..]);
        let is_query = unnamed.is_some_and(|it| it.parsed.is_none()) || dice.once_in(6);
        let sql = if dice.once_in(10) {
            NOISY
        } else {
            dice.of(TEXTS)
        };
        let is_read = is_query || dice.once_in(5);
        let messages = if is_read {
            read_of(sql, is_query)
        } else {
            random_batch(dice)
        };
        let connection = &mut connections[dice.below(2)];
        connection.server.changes += u8::from(dice.once_in(10));
        let old = connection.held.take_old();
        if !old.is_empty() {
            connection.map(|mut map, out| map.close_own(out, &old));
        }
        let mut request = Request {
            connection,
            names: &mut client.names,
            registry: &mut registry,
            refusal: None,
            has_failed: false,
            read: Vec::new(),
        };
        // A plan lasts for 50 steps.
        let now = step * 100_000;
        let is_attempt = is_read && dice.percent(80) && request.attempt(sql, &messages, now, dice);
        for (at, message) in messages.iter().enumerate().filter(|_| !is_attempt) {
            request.send(message, messages.get(at + 1).map(|next| decode(next)));
            request.take_answers(dice.of(&[0, 0, 0, 1, 2, usize::MAX]));
        }
        request.take_answers(usize::MAX);
        client.own_server.receive(&messages.concat());
        let expected: Vec<_> = client.own_server.answers.drain(..).collect();
        let sent: Vec<_> = messages.iter().map(|message| decode(message)).collect();
        assert_eq!(request.read, expected, "seed {seed}, step {step}: {sent:?}");
        assert!(request.connection.due.is_idle(), "seed {seed}, step {step}");
    }
    for connection in &mut connections {
        let all = connection.held.take_others(&HashSet::new());
        connection.map(|mut map, out| map.close_own(out, &all));
        let mut left = connection.server.statements.keys();
        assert!(left.all(Vec::is_empty), "seed {seed}: a statement is lost");
    }
}

#[test]
fn a_client_reads_what_a_server_of_its_own_would_answer() {
    let chosen = std::env::var("QUORUMSQL_SEED").ok();
    match chosen.and_then(|seed| seed.parse().ok()) {
        Some(seed) => play(seed),
        None => (0..100).for_each(play),
    }
}
