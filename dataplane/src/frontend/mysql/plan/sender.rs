//! The facts about a MySQL session that the pipeline needs to route a statement.

use std::rc::Rc;
use std::sync::Arc;

use quorumsql_config::origin::Origin;
use quorumsql_config::rules::{Multiplex, RuleOutcome};
use quorumsql_config::workload::Class;
use quorumsql_config::{Protocol, ProtocolConfig, RuntimeConfig};
use quorumsql_observe::statement::KnownStatement;
use quorumsql_policy::pipeline::long::LongScan;
use quorumsql_policy::pipeline::masking::QuotingDoubt;
use quorumsql_policy::pipeline::reader::ReaderFacts;
use quorumsql_policy::pipeline::route::{Affinity, Destination, RouteInput};
use quorumsql_policy::pipeline::scan::scan;
use quorumsql_policy::pipeline::{self, Context as _, Plan, SessionFacts, Text, rules};
use quorumsql_servers::backend::mysql::Mysql;
use quorumsql_servers::pins::Pin;
use quorumsql_servers::pins::mysql::{SelectCount, StatementTraits};
use quorumsql_servers::pool::PooledConnection;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::sql::{
    ACCESS_MODE, Effects, Encoding, ISOLATION, MysqlCommand, MysqlSet, ScanOptions, SessionValue,
    StatementClass, StatementFacts, Transaction,
};

use super::Planner;
use crate::frontend::mysql::input::packet::CommandPacket;
use crate::frontend::mysql::request::ServerCommand;
use crate::frontend::mysql::state::SessionState;
use crate::frontend::mysql::tunnel::fast_forward::reason_to_end;
use crate::frontend::tunnel::ending::{self, Ending};
use crate::session::parts::{Activity, Held};
use crate::worker::Preview;

const START_READ_ONLY: &[u8] = b"START TRANSACTION READ ONLY";

/// The longest text that may begin with a KILL. The rest of the text is scanned again after each
/// KILL.
const MAX_KILL_TEXT: usize = 16 << 10;

/// An answer that the session gives from its own state.
pub(crate) enum LocalAnswer {
    /// The error for a transaction that was lost with its connection.
    TransactionLost,
    /// The statement's result, which `Planner::answer_here` builds.
    Result,
    /// The error with which a `fast_forward` session ends.
    Ended(Box<Ending>),
}

/// The pipeline's view of a session and of the command that carries the statement.
pub(crate) struct Sender<'a> {
    session: &'a Planner<'a>,
    command: &'a ServerCommand,
    packet: &'a CommandPacket,
    origin: &'a Arc<Origin>,
}

impl Sender<'_> {
    /// Asks the pipeline for the plan of a statement.
    #[inline]
    pub(crate) fn plan(
        session: &Planner<'_>,
        config: &Snapshot,
        packet: &CommandPacket,
        command: &ServerCommand,
        scanned: Option<Rc<KnownStatement>>,
    ) -> Plan<LocalAnswer> {
        let prepared = command
            .statement(&session.state.statements)
            .map(|bound| &*bound.text);
        let sql = prepared.map_or_else(|| &packet.payload()[1..], |text| &text.sql);
        // A prepared statement refers to the tables of the schema in which it was prepared, so it
        // is routed by that schema.
        let former = prepared
            .filter(|text| *text.schema != session.state.settings.schema)
            .map(|text| session.core.origin_in(&text.schema));
        let sender = Sender {
            session,
            command,
            packet,
            origin: former.as_ref().unwrap_or(&session.core.origin),
        };
        pipeline::plan(&*session.core.ctx, config, &sender, Text { sql, scanned })
    }

    /// Whether the session can answer a statement without a server.
    #[cold]
    fn can_answer(&self, command: &MysqlCommand, sql: &[u8]) -> bool {
        let has_format = match self.command {
            ServerCommand::Query => true,
            ServerCommand::Execute { .. } => matches!(
                command,
                MysqlCommand::TlsStatus(_)
                    | MysqlCommand::Select(..)
                    | MysqlCommand::Kill { rest: None, .. }
            ),
            _ => false,
        };
        if !has_format || self.session.state.settings.encoding(sql) != Encoding::Plain {
            return false;
        }
        match command {
            MysqlCommand::Set(MysqlSet::Settings(changes)) => {
                // Stored code may have written the variable on a connection that is set aside.
                let core = &self.session.core;
                let is_aside = || core.hold.is_active() || core.parking.is_used();
                !changes.asks
                    && self.session.held.is_empty()
                    && !self.session.state.transaction.is_deferred()
                    && (changes.user_variables.is_empty() || !is_aside())
                    && self.session.state.settings.can_follow(changes, sql, 1)
            }
            MysqlCommand::Use(schema) => self
                .session
                .identity
                .is_locked_out(&self.session.core.origin, schema),
            MysqlCommand::Set(_) => false,
            MysqlCommand::Version(_) => self
                .session
                .core
                .local_version(self.session.worker, &self.session.client.link)
                .is_some(),
            MysqlCommand::EndTransaction => !self.session.state.affinity.pins.is_hard(),
            // The held connection answers, unless its last command was not the client's.
            MysqlCommand::Select(SessionValue::RowCount, _) => {
                let of_server = self.session.held.get().map(|held| held.state.row_count);
                of_server != Some(self.session.state.counts.row_count())
                    || self.session.state.transaction.is_deferred()
            }
            // A transaction that has no connection yet takes one, so that its id stays the same.
            MysqlCommand::Select(SessionValue::ConnectionId, _) => {
                !self.session.state.transaction.is_deferred()
            }
            MysqlCommand::Select(SessionValue::FoundRows, _) => {
                let server_knows = !self.session.held.is_empty()
                    && self.session.state.affinity.count != SelectCount::Foreign;
                !server_knows && self.session.state.counts.found_rows().is_some()
            }
            MysqlCommand::Kill { rest: Some(_), .. } => {
                self.session.state.settings.multi_statements && sql.len() <= MAX_KILL_TEXT
            }
            MysqlCommand::Select(..)
            | MysqlCommand::InternalSession
            | MysqlCommand::TlsStatus(_)
            | MysqlCommand::ProcessList { .. }
            | MysqlCommand::Kill { .. } => true,
        }
    }

    /// Routes the read that opens a transaction of a read-only session as
    /// `START TRANSACTION READ ONLY`. Connector/J begins its read-only transactions this way.
    #[inline(never)]
    fn route_as_read_only(&self, side: &ProtocolConfig, input: &mut RouteInput<'_>) {
        let mode = self.session.state.settings.variables.get(ACCESS_MODE);
        if input.class != StatementClass::Read
            || input
                .held
                .is_some_and(|held| held.affinity != Affinity::None)
            || mode.is_none_or(|mode| mode != "READ ONLY")
            || self.session.core.default_hostgroup.is_fixed()
        {
            return;
        }
        input.class = StatementClass::Transaction(Transaction::Begin { read_only: true });
        let context = Preview(&self.session.core.ctx);
        let facts = scan(
            &context,
            Protocol::Mysql,
            side,
            START_READ_ONLY,
            |options| self.session.state.texts().mode(START_READ_ONLY, options),
        );
        let start = rules::input(&self.session.core.origin, START_READ_ONLY, &facts);
        let rule = context.evaluate(Protocol::Mysql, side, &start, &facts);
        // The destination of such a rule acts as the default hostgroup for the transaction.
        if rule.multiplex == Some(Multiplex::AssumeStateless)
            && input.rules.multiplex != Some(Multiplex::Pin)
        {
            input.default_hostgroup = rule.destination.unwrap_or(input.default_hostgroup);
        }
    }

    /// The destination of a `fast_forward` session's next statement, or the reason to end the
    /// session.
    fn fast_forward_destination(&self) -> Result<Destination, Ending> {
        let held = self.session.held.hostgroup();
        let hostgroup = held.unwrap_or_else(|| self.session.core.default_hostgroup.get());
        let ending = match held {
            Some(_) => reason_to_end(
                self.session.core,
                &self.session.client.entry,
                self.session.held,
                self.session.state.affinity.pins,
            ),
            None => ending::refusal::<Mysql>(
                &self.session.core.ctx,
                &self.session.core.origin,
                hostgroup,
            ),
        };
        let destination = Destination {
            hostgroup,
            on_held: held.is_some(),
            guarded: None,
        };
        ending.map_or(Ok(destination), Err)
    }
}

impl SessionFacts for Sender<'_> {
    type Local = LocalAnswer;

    fn protocol(&self) -> Protocol {
        Protocol::Mysql
    }

    fn text_mode(&self, sql: &[u8], options: &mut ScanOptions) -> Encoding {
        self.session.state.texts().mode(sql, options)
    }

    fn quoting_doubt(&self, sql: &[u8]) -> Option<QuotingDoubt> {
        let state = &self.session.state;
        let expects_names = state.quoting.expects_ansi() && state.settings.ansi_quotes().is_none();
        (expects_names && sql.contains(&b'"')).then_some(QuotingDoubt::DoubleQuotes)
    }

    #[inline]
    fn long_scan(&self) -> Option<&LongScan> {
        self.packet.scan.as_deref()
    }

    fn origin(&self) -> &Arc<Origin> {
        self.origin
    }

    fn flag(&self) -> u32 {
        self.session.state.flag
    }

    #[inline]
    fn is_private(&self) -> bool {
        self.session.core.default_hostgroup.is_fixed()
    }

    fn fast_forward(&self) -> Option<Result<Destination, LocalAnswer>> {
        let destination = (self.session.client.entry.is_fast_forward())
            .then(|| self.fast_forward_destination())?;
        Some(destination.map_err(|ending| LocalAnswer::Ended(ending.into())))
    }

    #[inline]
    fn workload_class(&self) -> Option<Class> {
        self.session.core.default_hostgroup.workload_class()
    }

    #[inline]
    fn next_origin(&self, facts: &KnownStatement) -> Option<Arc<Origin>> {
        match facts.command.as_deref()? {
            MysqlCommand::Use(schema) => Some(self.session.core.ctx.origin_in(self.origin, schema)),
            _ => None,
        }
    }

    #[inline]
    fn answer_before_rules(&self, facts: &KnownStatement) -> Option<LocalAnswer> {
        // A prepare does not get the error, because Connector/J would swallow it.
        let must_tell = self.session.state.transaction.refuses(facts) && self.command.runs();
        must_tell.then_some(LocalAnswer::TransactionLost)
    }

    #[inline]
    fn answer_after_rules(
        &self,
        sql: &[u8],
        facts: &KnownStatement,
        _rules: &RuleOutcome,
    ) -> Option<LocalAnswer> {
        let own = facts.command.as_deref()?;
        self.can_answer(own, sql).then_some(LocalAnswer::Result)
    }

    #[inline]
    fn reader_facts(&self) -> ReaderFacts {
        let session = self.session;
        let isolation = session.state.settings.variables.get(ISOLATION);
        let is_serializable = isolation.is_some_and(|level| level == "SERIALIZABLE");
        let keeps_connection = self.command.asks_for_cursor(self.packet);
        session.core.reader_facts(is_serializable, keeps_connection)
    }

    #[inline]
    fn route_input<'a>(
        &self,
        config: &'a RuntimeConfig,
        facts: &KnownStatement,
        rules: &'a RuleOutcome,
    ) -> RouteInput<'a> {
        let session = self.session;
        let side = config.side(Protocol::Mysql);
        let traits = StatementTraits::new(facts, rules.multiplex);
        let can_follow = |changes| {
            let sql = self.command.text(&session.state.statements, self.packet);
            (session.state.settings).can_follow(changes, sql, facts.statements)
        };
        let set = match facts.command.as_deref() {
            Some(MysqlCommand::Set(MysqlSet::Settings(changes))) if !can_follow(changes) => {
                &MysqlSet::Untracked
            }
            Some(MysqlCommand::Set(MysqlSet::UserVariables)) => &MysqlSet::Untracked,
            Some(MysqlCommand::Set(set)) if !traits.effects.contains(Effects::HIDDEN) => set,
            _ => &MysqlSet::Untracked,
        };
        let affinity = &session.state.affinity;
        let wanted = || {
            rules
                .destination
                .unwrap_or_else(|| session.core.default_hostgroup.get())
        };
        let asks = || {
            affinity.concerns(&traits)
                && only_asks(facts, traits, affinity.pins.has(Pin::RoutineCounts))
        };
        // A connection whose server takes no new work, or that is retired or has an outdated
        // `init_connect`, serves only the statements that cannot run elsewhere.
        let must_stay = || {
            affinity.pins.is_hard()
                || traits
                    .effects
                    .intersects(Effects::SHOW_WARNINGS | Effects::FOUND_ROWS)
        };
        let is_up_to_date = |held: &PooledConnection<Mysql>| {
            held.may_be_kept() && held.state.setup == side.hostgroups.of(held.hostgroup()).setup
        };
        let held = session
            .held
            .get()
            .filter(|held| is_up_to_date(held) || must_stay());
        let held = held.map(|connection| {
            let held = Held {
                protocol: Protocol::Mysql,
                hostgroup: connection.hostgroup(),
                pins: affinity.pins,
                activity: if affinity.pins.in_transaction() {
                    Activity::InTransaction
                } else {
                    Activity::Idle
                },
            };
            held.for_routing(
                || held.may_park(side, facts.class, wanted()) && !asks(),
                || matches!(set, MysqlSet::Settings(_)) || asks(),
            )
        });

        let mut input = RouteInput {
            held: session.state.transaction.assumed_connection().or(held),
            writes: facts.writes || *set == MysqlSet::Global,
            set_is_tracked: *set != MysqlSet::Untracked,
            read_opens_transaction: !session.state.settings.autocommit,
            functions_may_write: traits.is_opaque() && !facts.calls_only_vectors,
            ..RouteInput::new(side, facts, rules, session.core.default_hostgroup.get())
        };
        if may_begin_implicitly(session.state, facts) {
            input.class = StatementClass::Transaction(Transaction::Begin { read_only: false });
        } else if input.read_opens_transaction {
            self.route_as_read_only(side, &mut input);
        }
        input
    }
}

/// Whether a statement only reads what the previous statement left on the connection. A statement
/// that needs table data follows the rules, which may choose another shard; the routing guard still
/// sends it to the held connection if that is the writer's.
#[cold]
fn only_asks(facts: &StatementFacts, traits: StatementTraits, is_behind_routine: bool) -> bool {
    const COUNTS: Effects = Effects::SHOW_WARNINGS.with(Effects::FOUND_ROWS);
    const READS_PREVIOUS_RESULT: Effects = COUNTS
        .with(Effects::LAST_INSERT_ID)
        .with(Effects::USER_VARIABLE)
        .with(Effects::NAMES_USER_VARIABLE);
    // Unless the previous statement called a routine, the connection may be a reader's, to which a
    // user variable must not pin the session. Counts are the exception: unlike an insert id, they
    // cannot be restored on another connection.
    let takes_variable =
        facts.effects.contains(Effects::NAMES_USER_VARIABLE) && !facts.effects.intersects(COUNTS);
    let pins = !is_behind_routine
        && (takes_variable
            || facts
                .effects
                .without(READS_PREVIOUS_RESULT)
                .intersects(Effects::PINS));
    let needs_data = facts.writes || facts.names_table || facts.class == StatementClass::Ddl;
    let may_do_more = pins
        || !traits.only_reads()
            && facts
                .effects
                .intersects(Effects::CALLS_UNKNOWN | Effects::MULTI);
    facts.effects.intersects(READS_PREVIOUS_RESULT) && !needs_data && !may_do_more
        || matches!(facts.command.as_deref(), Some(MysqlCommand::Select(..)))
}

/// Whether a statement that is meant for an open transaction would begin one:
/// `COMMIT AND CHAIN`, or a savepoint with autocommit off. Writes may follow, so the statement
/// is routed as a BEGIN.
#[inline]
fn may_begin_implicitly(state: &SessionState, facts: &KnownStatement) -> bool {
    let may_begin = match facts.class {
        StatementClass::Transaction(Transaction::Savepoint) => !state.settings.autocommit,
        StatementClass::Transaction(Transaction::Commit | Transaction::Rollback) => {
            facts.command.as_deref() != Some(&MysqlCommand::EndTransaction)
        }
        _ => false,
    };
    may_begin && !state.is_in_transaction()
}
