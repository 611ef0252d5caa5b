//! Serves a session whose transaction is lost. `LocalTransaction::answer_lost` decides.

use std::ops::ControlFlow::{self, Break, Continue};
use std::rc::Rc;

use quorumsql_servers::backend::pgsql::prepared::StatementText;
use quorumsql_wire::pgsql::backend;
use quorumsql_wire::pgsql::frame::Header;
use quorumsql_wire::pgsql::frontend::FrontendMessage;

use crate::frontend::pgsql::input::messages::{MessageStep, decode, drop_message, refuse};
use crate::frontend::pgsql::plan::Planning;
use crate::frontend::pgsql::transaction::LostAnswer;

/// How a message goes on that a lost transaction does not answer at once.
pub(crate) enum AfterLoss {
    /// The transaction is no longer lost, and the message is handled from its start.
    Message,
    /// The transaction is over, and the message runs as a Query.
    Query,
    /// The message is part of a ROLLBACK that the proxy answers, with this text if it is known.
    Rollback(Option<Rc<StatementText>>),
}

impl Planning<'_> {
    /// Handles a message of a session whose transaction is lost.
    #[cold]
    pub(crate) fn on_lost_message(
        &mut self,
        header: Header,
        input: &[u8],
    ) -> ControlFlow<MessageStep, AfterLoss> {
        let message = decode(header, input)?;
        let text = match message {
            FrontendMessage::Parse(parse) => {
                Some(self.planner().text(parse.sql, parse.parameter_types))
            }
            FrontendMessage::Bind(bind) => self
                .state
                .statement(self.server, bind.statement)
                .map(|statement| statement.text.clone()),
            FrontendMessage::Close(target, name) => {
                return Break(self.answer_close(target, name, header));
            }
            _ => None,
        };
        let facts = match message {
            FrontendMessage::Query(sql) => Some(self.planner().scan(sql)),
            _ => text.as_ref().map(|text| text.scanned.clone()),
        };
        let is_query = header.tag == b'Q';
        let facts = facts.as_deref().map(|facts| &**facts);
        match self.transaction.answer_lost(facts, is_query) {
            LostAnswer::AskServer => Continue(AfterLoss::Message),
            LostAnswer::RunQuery => Continue(AfterLoss::Query),
            LostAnswer::RollBack if is_query => {
                self.answer_rollback();
                Break(drop_message(header))
            }
            LostAnswer::RollBack => Continue(AfterLoss::Rollback(text)),
            LostAnswer::Refuse(fields) => Break(refuse(fields)),
        }
    }

    /// Answers the ROLLBACK of a transaction that is already lost.
    pub(crate) fn answer_rollback(&mut self) {
        self.transaction.end_lost();
        self.client.encode(&self.core.ctx, |out| {
            backend::command_complete(out, "ROLLBACK")
        });
        self.client
            .write_ready(&self.core.ctx, self.transaction.status(self.server));
    }
}
