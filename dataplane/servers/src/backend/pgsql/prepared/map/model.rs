//! A model of a server's statements and portals (PostgreSQL manual, "Extended Query").
//!
//! A statement returns its own text, as its column's name and as its only row. An error's body is
//! its SQLSTATE. A plan's check returns the number of changes.

use std::collections::{HashMap, VecDeque};

use quorumsql_wire::pgsql::backend::tag;
use quorumsql_wire::pgsql::frame;
use quorumsql_wire::pgsql::frontend::{FrontendMessage, Target};

/// A text that fails when it is parsed.
pub(super) const MALFORMED: &[u8] = b"malformed";
/// A text that causes a notice when it is parsed.
pub(super) const NOISY: &[u8] = b"noisy";
/// A text that fails when it is executed.
pub(super) const FAILING: &[u8] = b"failing";

/// A server's message: its tag and body.
pub(super) type Answer = (u8, Vec<u8>);

#[derive(Default)]
pub(super) struct Server {
    pub(super) statements: HashMap<Vec<u8>, Vec<u8>>,
    portals: HashMap<Vec<u8>, Vec<u8>>,
    skips_to_sync: bool,
    /// The next Bind fails, as after a change of the statement's table.
    pub(super) has_stale_plan: bool,
    /// Counts the changes of the tables, each of which makes the server analyze its statements again.
    pub(super) changes: u8,
    /// The messages that nobody has read yet.
    pub(super) answers: VecDeque<Answer>,
}

impl Server {
    pub(super) fn receive(&mut self, mut bytes: &[u8]) {
        while let Some(frame) = frame::decode(bytes, usize::MAX).unwrap() {
            bytes = &bytes[frame.size()..];
            let message = FrontendMessage::decode(frame).unwrap();
            if self.skips_to_sync && message != FrontendMessage::Sync {
                continue;
            }
            if let Err(code) = self.run(message) {
                self.answer(tag::ERROR, code.as_bytes());
                self.skips_to_sync = true;
            }
            if let FrontendMessage::Sync | FrontendMessage::Query(_) = message {
                self.skips_to_sync = false;
                self.portals.clear();
                self.answer(tag::READY, b"I");
            }
        }
        assert!(bytes.is_empty());
    }

    fn run(&mut self, message: FrontendMessage<'_>) -> Result<(), &'static str> {
        match message {
            FrontendMessage::Query(sql) => {
                self.statements.remove(&b""[..]);
                self.analyze(sql)?;
                self.describe(sql);
                self.execute(sql)?;
            }
            FrontendMessage::Parse(parse) => {
                if parse.name.is_empty() {
                    self.statements.remove(parse.name);
                }
                self.analyze(parse.sql)?;
                if self.statements.contains_key(parse.name) {
                    return Err("42P05");
                }
                self.statements.insert(parse.name.into(), parse.sql.into());
                self.answer(tag::PARSE_COMPLETE, b"");
            }
            FrontendMessage::Bind(_) if std::mem::take(&mut self.has_stale_plan) => {
                return Err("0A000");
            }
            FrontendMessage::Bind(bind) => {
                let sql = self.statements.get(bind.statement).ok_or("26000")?.clone();
                self.portals.insert(bind.portal.into(), sql);
                self.answer(tag::BIND_COMPLETE, b"");
            }
            FrontendMessage::Describe(Target::Statement, name) => {
                let sql = self.statements.get(name).ok_or("26000")?.clone();
                self.answer(tag::PARAMETER_DESCRIPTION, b"\0\0");
                self.describe(&sql);
            }
            FrontendMessage::Describe(Target::Portal, name) => {
                let sql = self.portals.get(name).ok_or("34000")?.clone();
                self.describe(&sql);
            }
            FrontendMessage::Execute { portal, .. } => {
                let sql = self.portals.get(portal).ok_or("34000")?.clone();
                self.execute(&sql)?;
            }
            FrontendMessage::Close(Target::Statement, name) => {
                self.statements.remove(name);
                self.answer(tag::CLOSE_COMPLETE, b"");
            }
            FrontendMessage::Close(Target::Portal, name) => {
                self.portals.remove(name);
                self.answer(tag::CLOSE_COMPLETE, b"");
            }
            FrontendMessage::Sync | FrontendMessage::Flush => {}
            other => panic!("the model lacks {other:?}"),
        }
        Ok(())
    }

    fn analyze(&mut self, sql: &[u8]) -> Result<(), &'static str> {
        if sql == NOISY {
            self.answer(tag::NOTICE, sql);
        }
        if sql == MALFORMED {
            Err("42601")
        } else {
            Ok(())
        }
    }

    fn describe(&mut self, sql: &[u8]) {
        let body = [b"\0\x01", sql, &[0; 19]].concat();
        self.answer(tag::ROW_DESCRIPTION, &body);
    }

    fn execute(&mut self, sql: &[u8]) -> Result<(), &'static str> {
        if sql == FAILING {
            return Err("22012");
        }
        if sql.starts_with(b"SELECT 'now'") {
            self.answer(tag::DATA_ROW, &[0, 1, 0, 0, 0, 1, self.changes]);
        } else {
            self.answer(tag::DATA_ROW, sql);
        }
        self.answer(tag::COMMAND_COMPLETE, b"SELECT 1\0");
        Ok(())
    }

    fn answer(&mut self, tag: u8, body: &[u8]) {
        self.answers.push_back((tag, body.into()));
    }
}
