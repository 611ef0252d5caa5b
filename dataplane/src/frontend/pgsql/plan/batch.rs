//! Plans a batch of the extended protocol: its messages are read ahead to the Sync, and routed
//! together.

use std::ops::ControlFlow::{self, Break, Continue};
use std::rc::Rc;

use quorumsql_config::Protocol;
use quorumsql_policy::pipeline::attempts::Failure;
use quorumsql_policy::pipeline::{Action, Plan};
use quorumsql_policy::workload::Ticket;
use quorumsql_servers::backend::pgsql::prepared::StatementText;
use quorumsql_wire::pgsql::backend;
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::frame::{HEADER_LENGTH, Header};
use quorumsql_wire::pgsql::frontend::{Bind, FrontendMessage, Target};
use quorumsql_wire::sql::{SessionChange, StatementClass};

use super::batch_route::opens_read_only;
use super::local::LocalBatch;
use super::names::LeadingNames;
use super::sender::{Planner, SentAs};
use super::{PlanStop, Planning, run_or_error};
use crate::frontend::pgsql::SMALL_MESSAGE;
use crate::frontend::pgsql::input::messages::{
    LONGEST, MessageStep, decode, drop_message, executions, or_refuse,
};
use crate::frontend::pgsql::request::{Binds, Opening, Request, Writes};
use crate::session::parts::{Admission, retry_after};

/// The facts about the input up to the end of the batch.
#[derive(Default)]
struct BatchFacts {
    request: Request,
    /// The batch's first statement. `others` has the rest, without duplicates, and is usually
    /// empty.
    first: Option<Rc<StatementText>>,
    others: Vec<Rc<StatementText>>,
    /// The batch names a statement that only the server knows, or continues beyond the input
    /// received so far.
    has_unknown: bool,
    has_execute: bool,
    /// The index, among the session's portals, of the last portal that the batch executes.
    portal: Option<usize>,
    leading: LeadingNames,
}

impl Planning<'_> {
    /// Answers a batch's first message without a server if it is a Close of a statement, or a Parse
    /// of BEGIN, COMMIT or the like. A client that prepares those one by one on many connections
    /// (pgbench) would otherwise wait for connections that its own transactions hold.
    pub(crate) fn answer_alone(
        &mut self,
        header: Header,
        input: &[u8],
    ) -> ControlFlow<MessageStep> {
        match decode(header, input)? {
            FrontendMessage::Close(Target::Statement, name) => {
                return Break(self.answer_close(Target::Statement, name, header));
            }
            FrontendMessage::Parse(parse)
                if !parse.name.is_empty()
                    && self.client.input.scan().is_none()
                    && !self.state.statements.contains_key(parse.name) =>
            {
                let text = self.planner().text(parse.sql, parse.parameter_types);
                if !text.needs_no_description()
                    || !self.state.has_room_for(parse.name, &text, self.config)
                {
                    return Continue(());
                }
                self.state
                    .statements
                    .insert(parse.name.into(), self.identity.new_statement(text));
                self.client.encode(&self.core.ctx, backend::parse_complete);
            }
            _ => return Continue(()),
        }
        Break(drop_message(header))
    }

    /// Reads ahead through the batch and plans it.
    pub(super) fn plan_batch(&mut self, input: &[u8]) -> ControlFlow<PlanStop, Request> {
        let config = self.config;
        let BatchFacts {
            mut request,
            first,
            others,
            has_unknown,
            has_execute,
            portal,
            mut leading,
        } = self.planner().look_ahead(input).map_break(PlanStop::Over)?;
        // The batch names only portals or unknown statements. The server reports any error itself.
        let Some(first) = first else {
            let mut request = Request {
                effects: request.effects,
                ..self.core.unknown_request(config)
            };
            if let Some((at, rows)) = portal.zip(config.pgsql.workload.as_ref()) {
                let portal = &self.state.portals[at];
                let ticket = Ticket::new(rows, portal.workload, &portal.text.scanned);
                request.admission = Admission::with_ticket(ticket);
            }
            return Continue(request);
        };
        let is_read_only = !has_unknown && opens_read_only(&first, &others);
        let sent_as = if is_read_only {
            request.class = StatementClass::Read;
            SentAs::Batch(first.scanned.class, first.scanned.effects)
        } else {
            SentAs::Batch(request.class, request.effects)
        };
        let runs = !request.only_prepares();
        let Plan {
            action, next_flag, ..
        } = self.planner().plan_prepared(&first, sent_as);
        if runs {
            self.state.flags.set_next(next_flag);
        }
        if let Action::Answer(text) = &action
            && self.server.is_none()
            && others.is_empty()
        {
            let notice = ErrorFields::notice(&**text);
            return Break(PlanStop::Local(LocalBatch::of_rule(first, notice)));
        }
        let mut run = or_refuse(run_or_error(action, &first.scanned)).map_break(PlanStop::Over)?;
        if self.planner().wants_deferred(request.class)
            && runs
            && let Some(begin) = self
                .planner()
                .defer_begin((&first.sql, &first.scanned), &mut run)
        {
            return Break(PlanStop::Local(LocalBatch::of_begin(first, begin)));
        }
        request.follow(&mut run, &first.scanned, &config.pgsql.variables);
        if !runs {
            // The driver executes the statement next, and in a transaction on this connection.
            leading.add(&first.scanned, None);
        }
        if !leading.names.is_empty() && self.server.is_none() {
            self.core.account.login.upcoming = leading.names;
        }
        if first.scanned.begins() {
            request.opening = Opening::Begin;
        }
        request.sets_context = [&first]
            .into_iter()
            .chain(&others)
            .any(|text| text.scanned.sets_context() && (has_unknown || !sets_locally(text)));
        request.evaluated = Some(Rc::clone(&first));
        if !runs && !self.transaction.is_deferred() {
            request.admission.exempt();
        }
        if others.is_empty() {
            if request.class == first.scanned.class {
                request.writes = Writes::planned(&first.scanned);
            }
            request.place_set(&self.core.ctx, self.state, self.identity, &first.scanned);
            if let Some(policy) = &run.cache {
                request.cache = self
                    .planner()
                    .cached_batch(**policy, &first, input)
                    .unwrap_or_default();
            }
        } else {
            if !is_read_only {
                self.planner().route_by_all(&mut request, &first, &others);
            }
            if runs {
                self.planner().delay_by_all(&mut request, &others);
                self.planner().admit_by_all(&mut request, &others);
            }
        }
        if !has_execute && !has_unknown {
            request.admission.keep_for_execution();
        }
        for text in [&first].into_iter().chain(&others) {
            request.note_text(&text.scanned);
        }
        Continue(request)
    }
}

/// Whether all of a text's settings end with its transaction, so that no later batch depends on
/// them.
fn sets_locally(text: &StatementText) -> bool {
    let changes = &text.scanned.changes;
    !changes.is_empty() && (changes.iter()).all(|change| matches!(change, SessionChange::Local(_)))
}

impl BatchFacts {
    /// Finishes the facts of a batch whose end has been seen. A batch without a Bind only prepares,
    /// so it changes no data and can always be repeated.
    fn complete(mut self, has_bound: bool) -> Self {
        self.request.binds = if has_bound {
            Binds::Unsent
        } else {
            Binds::Absent
        };
        if self.others.is_empty() {
            self.request.retry_after = if has_bound {
                retry_after(Protocol::Pgsql, self.request.class, self.request.effects)
            } else {
                Some(Failure::Lost)
            };
        }
        self
    }

    fn add_unknown(&mut self) {
        self.request.class = StatementClass::Other;
        self.has_unknown = true;
        self.request.is_harmless = false;
        self.leading.add_unknown();
    }

    /// Adds the statement of the Parse that begins `input`, with the plain [`executions`] that begin
    /// there. Returns the size of those in bytes, or 0 if there are none.
    #[inline]
    fn add_parse(&mut self, text: &Rc<StatementText>, input: &[u8]) -> usize {
        self.add(text);
        let mut size = 0;
        for execution in executions(text, input) {
            size += execution.size;
            self.has_execute = true;
            self.leading.add(&text.scanned, None);
        }
        size
    }

    fn add(&mut self, text: &Rc<StatementText>) {
        // A statement that is parsed and bound in one batch counts once.
        if self
            .first
            .iter()
            .chain(&self.others)
            .any(|known| known.id == text.id)
        {
            return;
        }
        self.request.join(&text.scanned);
        match &self.first {
            None => self.first = Some(Rc::clone(text)),
            Some(_) => self.others.push(Rc::clone(text)),
        }
    }
}

impl Planner<'_> {
    /// Collects the batch's statements and their effects, without consuming the input.
    fn look_ahead(&self, input: &[u8]) -> ControlFlow<MessageStep, BatchFacts> {
        let mut facts = BatchFacts::default();
        let mut parsed: Vec<(&[u8], Rc<StatementText>)> = Vec::new();
        let mut at = 0;
        let mut has_bound = false;
        while let Ok(header) = Header::decode(&input[at..], LONGEST) {
            let tag = header.map_or(0, |header| header.tag);
            let message = match header {
                Some(header) => decode(header, &input[at..]),
                None => Break(MessageStep::More(HEADER_LENGTH)),
            };
            match message {
                Break(MessageStep::More(needed)) if may_wait_for(tag, at, needed) => {
                    return Break(MessageStep::More(at + needed));
                }
                Continue(FrontendMessage::Sync) => return Continue(facts.complete(has_bound)),
                // More statements may follow a Flush, unless the batch has only parsed so far.
                Continue(FrontendMessage::Flush) if !has_bound => {
                    return Continue(facts.complete(false));
                }
                Continue(FrontendMessage::Parse(parse)) => {
                    let text = self.text(parse.sql, parse.parameter_types);
                    let executed = facts.add_parse(&text, &input[at..]);
                    parsed.push((parse.name, text));
                    if executed > 0 {
                        has_bound = true;
                        at += executed;
                        continue;
                    }
                }
                Continue(FrontendMessage::Bind(bind)) => {
                    has_bound = true;
                    self.add_named(&mut facts, &parsed, bind.statement, Some(&bind));
                }
                Continue(FrontendMessage::Describe(Target::Statement, name)) => {
                    self.add_named(&mut facts, &parsed, name, None);
                }
                Continue(FrontendMessage::Execute { portal, .. }) => {
                    facts.has_execute = true;
                    facts.portal =
                        (self.state.portals.iter()).position(|known| *known.name == *portal);
                }
                Continue(FrontendMessage::Describe(..) | FrontendMessage::Close(..)) => {}
                _ => break,
            }
            at += header.map_or(0, Header::size);
            if at > input.len() {
                break;
            }
        }
        facts.add_unknown();
        Continue(facts)
    }

    /// Adds the statement that a Bind or Describe names. `parsed` has the batch's own statements so
    /// far, which hide the session's.
    #[inline]
    fn add_named(
        &self,
        facts: &mut BatchFacts,
        parsed: &[(&[u8], Rc<StatementText>)],
        name: &[u8],
        bind: Option<&Bind<'_>>,
    ) {
        let in_batch = parsed
            .iter()
            .rfind(|(known, _)| *known == name)
            .map(|(_, text)| text);
        // An unknown name is either a statement that only the server knows, which may do anything,
        // or an error.
        match in_batch.or_else(|| Some(&self.state.statement(self.server, name)?.text)) {
            Some(text) => {
                facts.add(text);
                if bind.is_some() {
                    facts.leading.add(&text.scanned, bind);
                }
            }
            None => facts.add_unknown(),
        }
    }
}

/// Whether the look-ahead waits until the message at offset `at` has `needed` bytes. The look-ahead
/// restarts whenever more input arrives, so only a leading Parse may be long.
#[inline]
fn may_wait_for(tag: u8, at: usize, needed: usize) -> bool {
    let is_leading_parse = at == 0 && tag == b'P';
    is_leading_parse || at + needed <= 2 * SMALL_MESSAGE
}
