//! Plans a batch of the extended protocol: its messages are read ahead to the Sync, and routed
//! together.

use std::ops::ControlFlow::{self, Break, Continue};
use std::rc::Rc;

use quorumsql_config::Protocol;
use quorumsql_errors::NodeError;
use quorumsql_policy::pipeline::attempts::Failure;
use quorumsql_policy::pipeline::{Action, rewrite};
use quorumsql_policy::workload::Ticket;
use quorumsql_servers::backend::pgsql::prepared::{PreparedStatement, StatementText, next_id};
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::backend;
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::frame::{HEADER_LENGTH, Header};
use quorumsql_wire::pgsql::frontend::{FrontendMessage, Target};
use quorumsql_wire::sql::{SessionChange, StatementClass};

use super::batch_route::opens_read_only;
use super::begin::tag_of;
use super::local::{LocalBatch, empty_tag};
use super::names::LeadingNames;
use super::quoting::escaped_quote;
use super::sharing::with_types;
use super::{Planner, SentAs, run_or_error};
use crate::frontend::pgsql::input::messages::{
    Handled, LONGEST, MessageStep, Passing, decode, drop_message,
};
use crate::frontend::pgsql::request::{Binds, Opening, Request, Writes};
use crate::frontend::pgsql::run::{Progress, Source};
use crate::frontend::pgsql::send::unnamed::executions;
use crate::frontend::pgsql::{PgsqlIdentity, PgsqlSession, Phase, SMALL_MESSAGE};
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

impl PgsqlIdentity {
    /// A new prepared statement with this text.
    pub(crate) fn new_statement(&self, text: Rc<StatementText>) -> PreparedStatement {
        if text.needs_no_description() {
            self.worker.registry.borrow_mut().plain(text)
        } else {
            PreparedStatement::new(text)
        }
    }
}

impl PgsqlSession {
    /// Handles Parse, Bind, Describe, Execute and Close.
    pub(crate) fn on_batch_message(
        &mut self,
        config: &Rc<Snapshot>,
        header: Header,
        input: &[u8],
    ) -> Handled {
        if !self.is_in_batch() {
            if self.phase.waiting().is_none() {
                self.state.flags.current = self.state.flags.next;
            }
            if self.server.is_none() && matches!(header.tag, b'C' | b'P') {
                self.answer_alone(config, header, input)?;
            }
            self.run(Progress::Request(config, header, Source::Batch(input)))?;
        } else if config.pgsql.workload.is_some() && header.tag == b'E' {
            self.admit_late_search(config, header, input)?;
        }
        self.send_message(config, header, input)
    }

    /// Answers a batch's first message without a server if it is a Close of a statement, or a Parse
    /// of BEGIN, COMMIT or the like. A client that prepares those one by one on many connections
    /// (pgbench) would otherwise wait for connections that its own transactions hold.
    fn answer_alone(
        &mut self,
        config: &Snapshot,
        header: Header,
        input: &[u8],
    ) -> ControlFlow<MessageStep> {
        match decode(header, input)? {
            FrontendMessage::Close(Target::Statement, name) => {
                return Break(self.answer_close(Target::Statement, name, header));
            }
            FrontendMessage::Parse(parse)
                if !parse.name.is_empty()
                    && self.input.scan.is_none()
                    && !self.state.statements.contains_key(parse.name) =>
            {
                let text = self.planner(config).text(parse.sql, parse.parameter_types);
                if !text.needs_no_description()
                    || !self.state.has_room_for(parse.name, &text, config)
                {
                    return Continue(());
                }
                self.state
                    .statements
                    .insert(parse.name.into(), self.identity.new_statement(text));
                self.encode_to_client(backend::parse_complete);
            }
            _ => return Continue(()),
        }
        Break(drop_message(header))
    }

    /// Reads ahead through the batch and plans it.
    pub(crate) fn plan_batch(
        &mut self,
        config: &Snapshot,
        header: Header,
        input: &[u8],
    ) -> ControlFlow<MessageStep, Request> {
        let BatchFacts {
            mut request,
            first,
            others,
            has_unknown,
            has_execute,
            portal,
            mut leading,
        } = self.planner(config).look_ahead(input)?;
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
        if runs {
            self.state.flags.next = 0;
        }
        let action = self.plan_prepared(config, &first, sent_as, runs);
        if let (Action::Answer(text), true) = (&action, self.server.is_none() && others.is_empty())
        {
            let notice = Some(ErrorFields::notice(&**text));
            let tag = empty_tag(&first.scanned.verb());
            self.phase = Phase::Local(Box::new(LocalBatch {
                text: first,
                tag,
                notice,
                begin: None,
                has_changed_status: false,
            }));
            return Break(MessageStep::Pass(Passing::default()));
        }
        let mut run = self.or_refuse(run_or_error(action, &first.scanned), header)?;
        if self.planner(config).wants_deferred(request.class)
            && runs
            && let Some(begin) = self
                .planner(config)
                .defer_begin((&first.sql, &first.scanned), &mut run)
        {
            self.phase = Phase::Local(Box::new(LocalBatch {
                text: first,
                tag: tag_of(&begin).into(),
                notice: None,
                begin: Some(begin),
                has_changed_status: false,
            }));
            return Break(MessageStep::Pass(Passing::default()));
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
        if !runs && self.begin.is_none() {
            request.admission.exempt();
        }
        if others.is_empty() {
            if request.class == first.scanned.class {
                request.writes = Writes::planned(&first.scanned);
            }
            request.place_set(&self.core.ctx, &self.state, &self.identity, &first.scanned);
            if let Some(policy) = &run.cache {
                request.cache = self
                    .planner(config)
                    .cached_batch(**policy, &first, input)
                    .unwrap_or_default();
            }
        } else {
            if !is_read_only {
                self.planner(config)
                    .route_by_all(&mut request, &first, &others);
            }
            if runs {
                self.planner(config).delay_by_all(&mut request, &others);
                self.planner(config).admit_by_all(&mut request, &others);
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

    /// The statement that `name` will denote once all messages sent so far are answered.
    pub(crate) fn prepared_statement(&self, name: &[u8]) -> Option<&PreparedStatement> {
        match &self.server {
            Some(server) => server.conn.due.resolve(&self.state.statements, name),
            None => self.state.statements.get(name),
        }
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
        (self.request.class, self.has_unknown) = (StatementClass::Other, true);
        self.request.is_harmless = false;
        self.leading.add_unknown();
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

/// PostgreSQL's error for a statement that was not prepared.
pub(crate) fn unknown_statement(name: &[u8]) -> ErrorFields {
    let text = if name.is_empty() {
        "unnamed prepared statement does not exist".to_owned()
    } else {
        format!(
            "prepared statement \"{}\" does not exist",
            String::from_utf8_lossy(name)
        )
    };
    ErrorFields::error(NodeError::UnknownStatement.with(text))
}

impl Planner<'_> {
    /// Collects the batch's statements and their effects, without consuming the input.
    fn look_ahead(self, input: &[u8]) -> ControlFlow<MessageStep, BatchFacts> {
        let Self { session, .. } = self;
        let mut facts = BatchFacts::default();
        let mut parsed: Vec<(&[u8], Rc<StatementText>)> = Vec::new();
        let mut at = 0;
        let mut has_bound = false;
        while let Ok(header) = Header::decode(&input[at..], LONGEST) {
            let tag = header.map_or(0, |header| header.tag);
            let named = match header.map_or(Break(MessageStep::More(HEADER_LENGTH)), |header| {
                decode(header, &input[at..])
            }) {
                // The look-ahead restarts whenever more input arrives, so only a leading Parse may
                // be long.
                Break(MessageStep::More(needed))
                    if at == 0 && tag == b'P' || at + needed <= 2 * SMALL_MESSAGE =>
                {
                    return Break(MessageStep::More(at + needed));
                }
                Continue(FrontendMessage::Sync) => return Continue(facts.complete(has_bound)),
                // More statements may follow a Flush, unless the batch has only parsed so far.
                Continue(FrontendMessage::Flush) if !has_bound => {
                    return Continue(facts.complete(false));
                }
                Continue(FrontendMessage::Parse(parse)) => {
                    let text = self.text(parse.sql, parse.parameter_types);
                    facts.add(&text);
                    let start = at;
                    for execution in executions(&text, &input[start..]) {
                        at += execution.size;
                        (has_bound, facts.has_execute) = (true, true);
                        facts.leading.add(&text.scanned, None);
                    }
                    parsed.push((parse.name, text));
                    if at > start {
                        continue;
                    }
                    None
                }
                Continue(FrontendMessage::Bind(bind)) => {
                    has_bound = true;
                    Some((bind.statement, Some(bind)))
                }
                Continue(FrontendMessage::Describe(Target::Statement, name)) => Some((name, None)),
                Continue(FrontendMessage::Execute { portal, .. }) => {
                    facts.has_execute = true;
                    facts.portal =
                        (session.state.portals.iter()).position(|it| *it.name == *portal);
                    None
                }
                Continue(FrontendMessage::Describe(..) | FrontendMessage::Close(..)) => None,
                _ => break,
            };
            if let Some((name, bind)) = named {
                let in_batch = parsed
                    .iter()
                    .rfind(|(known, _)| *known == name)
                    .map(|(_, text)| text);
                // An unknown name is either a statement that only the server knows, which may do
                // anything, or an error.
                match in_batch.or_else(|| Some(&session.prepared_statement(name)?.text)) {
                    Some(text) => {
                        facts.add(text);
                        if let Some(bind) = &bind {
                            facts.leading.add(&text.scanned, Some(bind));
                        }
                    }
                    None => facts.add_unknown(),
                }
            }
            at += header.map_or(0, Header::size);
            if at > input.len() {
                break;
            }
        }
        facts.add_unknown();
        Continue(facts)
    }

    /// The text that a Parse of `sql` with these `types` prepares, after any rewrite by rules.
    #[inline]
    pub(crate) fn text(self, sql: &[u8], types: &[u8]) -> Rc<StatementText> {
        let Self { session, config } = self;
        let text = self.shared_text(sql, types, None);
        let start = (session.entry.id(), session.state.flags.current);
        if let Some(sql) =
            session
                .core
                .rewrite_prepared(&config.pgsql, start, &text.sql, &text.scanned)
        {
            return self.shared_text(&sql, &text.types, Some(&text));
        }
        text
    }

    /// The worker's shared copy of `sql` with these `types`, scanned only once. `written` is the
    /// client's text if rules have rewritten it to `sql`.
    fn shared_text(
        self,
        sql: &[u8],
        types: &[u8],
        written: Option<&StatementText>,
    ) -> Rc<StatementText> {
        let Self { session, .. } = self;
        let mode = session.mode_of(sql);
        let original = written.map(|text| &*text.sql);
        // The look-ahead has usually found the text already, and the registry keeps no long one.
        if let Some(server) = &session.server
            && let Some(last) = &server.request.evaluated
            && last.is((sql, mode), original, types)
        {
            return Rc::clone(last);
        }
        let describe = || StatementText {
            id: next_id(),
            sql: (session.input.scan.as_ref())
                .and_then(|scan| scan.take_copy(sql))
                .unwrap_or_else(|| sql.into()),
            types: types.into(),
            encoding: mode.encoding.map(Into::into),
            has_backslash_escapes: mode.has_backslash_escapes,
            has_escaped_quote: escaped_quote(sql).is_some(),
            scanned: match (with_types(self.scan(sql), types), written) {
                (sent, Some(text)) => rewrite::remember(&sent, &text.sql, Rc::clone(&text.scanned)),
                (sent, None) => sent.kept(),
            },
        };
        session
            .identity
            .worker
            .registry
            .borrow_mut()
            .text((sql, mode), original, types, describe)
    }
}
