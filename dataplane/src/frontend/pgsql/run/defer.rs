//! Answers the commands that are [deferred](crate::frontend::pgsql::deferred).

use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::backend;
use quorumsql_wire::pgsql::frame::Header;

use crate::frontend::pgsql::attached::required;
use crate::frontend::pgsql::deferred::command::{Command, Deferrable};
use crate::frontend::pgsql::input::Passing;
use crate::frontend::pgsql::input::messages::MessageStep;
use crate::frontend::pgsql::request::Request;
use crate::frontend::pgsql::session::PgsqlSession;

impl PgsqlSession {
    /// Answers the request in flight, of which the server has got nothing. `header` is that of its
    /// first message.
    #[inline(never)]
    pub(super) fn defer(
        &mut self,
        config: &Snapshot,
        request: Deferrable,
        header: Header,
    ) -> MessageStep {
        let Deferrable {
            command,
            facts,
            batch,
        } = request;
        let mut answer = Vec::with_capacity(32);
        let size = batch.as_ref().map_or(header.size(), |batch| batch.size);
        match batch {
            None => drop(self.state.statements.remove(&b""[..])),
            Some(batch) => {
                if let Some(text) = batch.parses {
                    let statement = self.identity.new_statement(text);
                    self.state.statements.insert(Box::default(), statement);
                    backend::parse_complete(&mut answer);
                }
                backend::bind_complete(&mut answer);
                if batch.describes {
                    backend::no_data(&mut answer);
                }
            }
        }
        backend::command_complete(&mut answer, command.tag());
        self.state.portals.close(b"");
        self.planning(config).count_answered(&facts);
        self.answering().on_deferred(command);
        required(self.server.as_deref_mut()).release_config();
        backend::ready_for_query(&mut answer, self.status());
        self.client.write(&self.core.ctx, &answer);
        MessageStep::Pass(Passing::new(size, 0))
    }

    /// Moves a BEGIN that has waited without a connection to the connection of the transaction's
    /// `first` request.
    #[inline(never)]
    pub(super) fn attach_begin(&mut self, config: &Snapshot, first: &Request) {
        self.sending().prepare_begin(config, first);
        let begin = self.transaction.take_begin().expect("a BEGIN is deferred");
        self.answering().on_deferred(Command::Begin(begin));
    }
}
