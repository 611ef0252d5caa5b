//! Where a statement goes: rules, what needs no server, held connection, routing guard (design.md section 12 "Data plane").

use std::rc::Rc;
use std::sync::Arc;

use quorumsql_io::ticker::micros;
use quorumsql_wire::mysql::error_code::{self, ErrorCode};
use quorumsql_wire::sql::{
    Effects, Encoding, MysqlCommand, MysqlSet, NAMES, StatementClass, StatementFacts, Transaction,
};

use super::MysqlSession;
use super::packet::Request;
use super::run::{PendingCommand, ServerCommand};
use crate::config::{HostgroupId, Protocol};
use crate::frontend::drive::Next;
use crate::pipeline::route::{
    Affinity, Destination, HeldConnection, Route, RouteError, RouteInput,
};
use crate::pipeline::scan::KnownStatement;
use crate::pool::snapshot::Snapshot;
use crate::rules::{RuleInput, RuleOutcome};
use crate::session::mysql::affinity::StatementTraits;
use crate::stats::digests::RowCounts;

impl MysqlSession {
    /// COM_QUERY.
    pub(super) fn query(&mut self, request: Request, config: Rc<Snapshot>) -> Next {
        let facts = self.facts(&config, &request.payload()[1..]);
        self.statement(request, ServerCommand::Query, facts, config)
    }

    /// What a statement's text says.
    pub(super) fn facts(&self, config: &Snapshot, sql: &[u8]) -> Rc<KnownStatement> {
        self.ctx.statements(Protocol::Mysql).scan(
            sql,
            &config.variables(Protocol::Mysql).digest_options,
            |options| {
                options.backslash_escapes = !self.state.no_backslash_escapes();
                options.ansi_quotes = self.state.settings.ansi_quotes();
                self.state.settings.encoding(sql)
            },
        )
    }

    /// Routes a statement, and answers it or runs it.
    pub(super) fn statement(
        &mut self,
        request: Request,
        command: ServerCommand,
        facts: Rc<KnownStatement>,
        config: Rc<Snapshot>,
    ) -> Next {
        let variables = config.variables(Protocol::Mysql);
        self.session
            .activity
            .replace((self.ctx.ticker().now(), Some(Rc::clone(&facts))));
        let started = (command.runs() && variables.query_digests).then(micros);
        let prepared = command
            .statement(&self.state)
            .map(|statement| Arc::clone(&statement.text));
        let sql = prepared
            .as_ref()
            .map_or_else(|| &request.payload()[1..], |text| &text.sql);
        let routed = self.route(sql, &facts, &command, request.sequence, &config);
        if command.runs() && (facts.command.is_some() || facts.class == StatementClass::LockingRead)
        {
            self.count_kind(&facts, routed.is_err());
        }
        match routed {
            Ok((
                traits,
                Destination {
                    hostgroup, on_held, ..
                },
                timeout,
            )) => self.run(PendingCommand {
                command,
                request,
                facts,
                traits,
                hostgroup,
                on_held,
                config,
                started,
                timeout,
                is_repeated: false,
                avoid: None,
            }),
            Err(next) => {
                if let Some(started) = started {
                    self.ctx.count(
                        Protocol::Mysql,
                        &self.state.origin,
                        None,
                        &facts,
                        started,
                        RowCounts::default(),
                    );
                }
                next
            }
        }
    }

    /// The statements that `stats_mysql_global` counts by their kind. `is_answered` = no server gets it.
    #[cold]
    fn count_kind(&self, facts: &StatementFacts, is_answered: bool) {
        let stats = self.ctx.stats(Protocol::Mysql);
        match (facts.class, facts.command.as_deref()) {
            (_, Some(MysqlCommand::Set(MysqlSet::Settings(changes)))) => {
                stats.autocommits.add(changes.autocommit.is_some().into());
                stats
                    .autocommits_answered
                    .add((changes.autocommit.is_some() && is_answered).into());
                stats.set_names.add(
                    changes
                        .variables
                        .iter()
                        .any(|(name, _)| *name == NAMES)
                        .into(),
                );
            }
            (_, Some(MysqlCommand::Set(MysqlSet::Untracked)))
                if !facts.effects.contains(Effects::TRANSACTION_SETTING) =>
            {
                stats.untracked_sets.add((!is_answered).into());
            }
            (StatementClass::Transaction(Transaction::Commit), _) => {
                stats.commits_answered.add(is_answered.into())
            }
            (StatementClass::Transaction(Transaction::Rollback), _) => {
                stats.rollbacks_answered.add(is_answered.into())
            }
            (StatementClass::LockingRead, _) if !self.state.settings.autocommit => {
                stats.locking_reads.add(1)
            }
            _ => {}
        }
    }

    /// Where the rules send a change to `schema`: as if it were the session's already, for only its own servers may have it.
    #[cold]
    fn destination_in(
        &self,
        schema: &str,
        facts: &StatementFacts,
        sql: &[u8],
        config: &Snapshot,
    ) -> Option<HostgroupId> {
        let origin = &self.ctx.origin_in(&self.state.origin, schema);
        config.mysql.rules.destination(&RuleInput {
            origin,
            digest: facts.digest,
            digest_text: &facts.digest_text,
            sql,
        })
    }

    /// What is no statement goes to the held connection, or to the user's default hostgroup; a change of schema to that schema's.
    #[cold]
    pub(super) fn run_without_rules(
        &mut self,
        request: Request,
        command: ServerCommand,
        facts: StatementFacts,
    ) -> Next {
        let (config, facts) = (self.ctx.config(), KnownStatement::new(facts));
        let held = self.held.as_ref().map(|held| held.hostgroup());
        let hostgroup = match facts.command.as_deref() {
            Some(MysqlCommand::Use(schema)) if !self.state.affinity.hard() => {
                self.destination_in(schema, &facts, b"", &config)
            }
            _ => held,
        };
        let hostgroup = hostgroup.unwrap_or_else(|| self.default_hostgroup(&config));
        let (traits, on_held) = (StatementTraits::new(&facts, None), held == Some(hostgroup));
        self.run(PendingCommand {
            command,
            request,
            facts,
            traits,
            hostgroup,
            on_held,
            config,
            started: None,
            timeout: None,
            is_repeated: false,
            avoid: None,
        })
    }

    /// COM_INIT_DB: only a server knows whether the schema exists and may be used. Its answer has the number of warnings that are there, and
    /// they stay.
    pub(super) fn init_db(&mut self, request: Request, schema: String) -> Next {
        self.ctx.stats(Protocol::Mysql).init_dbs.add(1);
        // A server's answer would say that no transaction is open, and MariaDB's drivers would leave out their COMMIT.
        if let Some(text) = self.state.transaction_lost.take() {
            let _told = self.send_error(request.sequence, error_code::DEADLOCK, String::from(text));
            return Next::End;
        }
        let command = Some(Box::new(MysqlCommand::Use(schema)));
        let facts = StatementFacts {
            class: StatementClass::Use,
            effects: Effects::SHOW_WARNINGS,
            begins_or_sets: true,
            command,
            ..StatementFacts::new()
        };
        self.run_without_rules(request, ServerCommand::Query, facts)
    }

    /// Decides where a statement goes, and its rules' `timeout`; an error = it has its answer, or will have it.
    fn route(
        &mut self,
        sql: &[u8],
        facts: &KnownStatement,
        command: &ServerCommand,
        sequence: u8,
        config: &Snapshot,
    ) -> Result<(StatementTraits, Destination, Option<u32>), Next> {
        self.ctx.stats(Protocol::Mysql).queries.add(1);
        // A ROLLBACK has what it wants. A prepare is not told: Connector/J would swallow the error, and commit the other half.
        if let Some(text) = self.state.transaction_lost.take_if(|_| command.runs())
            && facts.class != StatementClass::Transaction(Transaction::Rollback)
        {
            let next = self.send_error(sequence, error_code::DEADLOCK, String::from(text));
            // What is sent behind a BEGIN or USE must not run without it.
            return Err(if facts.sets_context() {
                Next::End
            } else {
                next
            });
        }
        // A prepared statement means the tables of the schema in which it was prepared, so it belongs to that schema's servers.
        let schema = command
            .statement(&self.state)
            .map(|statement| &*statement.text.schema);
        let former = schema
            .filter(|schema| *schema != self.state.settings.schema)
            .map(|schema| self.ctx.origin_in(&self.state.origin, schema));
        let origin = former.as_ref().unwrap_or(&self.state.origin);
        let input = RuleInput {
            origin,
            digest: facts.digest,
            digest_text: &facts.digest_text,
            sql,
        };
        let mut rules = self.ctx.evaluate(config, Protocol::Mysql, &input, facts);
        if let Some(own) = facts.command.as_deref().filter(|_| !rules.is_answer()) {
            if let (MysqlCommand::Use(schema), None) = (own, &facts.hints) {
                rules.destination = self.destination_in(schema, facts, sql, config);
            } else if self.state.settings.encoding(sql) == Encoding::Plain
                && let Some(next) = self.answer_here(own, command, sql, sequence)
            {
                return Err(next);
            }
        }
        let traits = StatementTraits::new(facts, rules.multiplex);
        let (code, text) = match self.find_route(facts, traits, &rules, config) {
            Route::Answer(text) => return Err(self.send_ok(sequence, &text)),
            Route::Server(_) if facts.effects.contains(Effects::READS_CLIENT) => (
                error_code::UNSUPPORTED_LOCAL_INFILE,
                "Unsupported 'LOAD DATA LOCAL INFILE' command".into(),
            ),
            // The ids of connections are ours.
            Route::Server(_) if facts.effects.contains(Effects::KILLS) => (
                error_code::NOT_SUPPORTED,
                "KILL needs a plain number, must be first in its text, and cannot be prepared"
                    .into(),
            ),
            Route::Server(destination) => return Ok((traits, destination, rules.timeout)),
            Route::Refuse(refusal) => (error_of(&refusal), refusal.to_string()),
        };
        Err(self.send_error(sequence, code, text))
    }

    /// The hostgroup for statements to which no rule gives one.
    pub(super) fn default_hostgroup(&self, config: &Snapshot) -> HostgroupId {
        self.default_hostgroup
            .under(config, Protocol::Mysql, &self.identity.user.name)
    }

    fn find_route(
        &self,
        facts: &KnownStatement,
        traits: StatementTraits,
        rules: &RuleOutcome,
        config: &Snapshot,
    ) -> Route {
        let side = config.side(Protocol::Mysql);
        let set = match facts.command.as_deref() {
            Some(MysqlCommand::Set(set)) if !traits.effects.contains(Effects::HIDDEN) => set,
            _ => &MysqlSet::Untracked,
        };
        let ties = &self.state.affinity;
        let affinity = if ties.beyond_transaction() && !ties.transaction {
            Affinity::SessionState
        } else if ties.hard()
            || matches!(set, MysqlSet::Settings(_))
            || ties.concerns(&traits) && only_asks(facts, traits, ties.routine)
        {
            Affinity::Transaction
        } else {
            Affinity::None
        };
        // A server that takes no new work, or a connection with an older `init_connect`, keeps only what cannot run elsewhere.
        let must_stay = || {
            ties.hard()
                || traits
                    .effects
                    .intersects(Effects::SHOW_WARNINGS | Effects::FOUND_ROWS)
        };
        let held = self.held.as_ref().filter(|held| {
            held.is_current() && held.state.setup == side.hostgroups.of(held.hostgroup()).setup
                || must_stay()
        });
        let input = RouteInput {
            rules,
            default_hostgroup: self.default_hostgroup(config),
            held: held.map(|held| HeldConnection {
                hostgroup: held.hostgroup(),
                affinity,
            }),
            class: facts.class,
            effects: facts.effects,
            writes: facts.writes || *set == MysqlSet::Global,
            set_is_tracked: *set != MysqlSet::Untracked,
            read_opens_transaction: !self.state.settings.autocommit,
            functions_may_write: traits.is_opaque(),
            pairs: &side.pairs,
            guard: side.variables.routing_guard,
        };
        self.ctx.route(config, Protocol::Mysql, &input, facts)
    }
}

/// Whether a statement needs nothing of a server but what the statement before it has left. Whatever needs data goes where the rules say,
/// which may be another shard; the guard brings it to the writer's connection if that is the one in hand.
#[cold]
fn only_asks(facts: &StatementFacts, traits: StatementTraits, is_behind_routine: bool) -> bool {
    const COUNTS: Effects = Effects::SHOW_WARNINGS.with(Effects::FOUND_ROWS);
    const ASKS: Effects = COUNTS
        .with(Effects::LAST_INSERT_ID)
        .with(Effects::USER_VARIABLE);
    // Behind anything but a routine the connection may be a reader's. The id of an insert can be had elsewhere, counts cannot.
    let takes_variable =
        facts.effects.contains(Effects::USER_VARIABLE) && !facts.effects.intersects(COUNTS);
    let pins = !is_behind_routine
        && (takes_variable || facts.effects.without(ASKS).intersects(Effects::PINS));
    let needs_data = facts.writes || facts.names_table || facts.class == StatementClass::Ddl;
    let may_do_more = pins
        || !traits.only_reads()
            && facts
                .effects
                .intersects(Effects::CALLS_UNKNOWN | Effects::MULTI);
    facts.effects.intersects(ASKS) && !needs_data && !may_do_more
        || matches!(facts.command.as_deref(), Some(MysqlCommand::Select(..)))
}

fn error_of(refusal: &RouteError) -> ErrorCode {
    match refusal {
        RouteError::Rule(_) | RouteError::Guard { .. } => error_code::NOT_ALLOWED,
        RouteError::ReadOnlyTransaction => error_code::READ_ONLY_TRANSACTION,
        RouteError::Locked { .. } => error_code::LOCKED,
    }
}
