//! EXPLAIN RULES: the way of a statement, told step by step.
//!
//! It observes `pipeline::plan` for a session that has just logged in. No hit is counted and no
//! server is touched.

use std::cell::{RefCell, RefMut};
use std::sync::Arc;

use quorumsql_wire::sql::{
    Effects, Encoding, MysqlCommand, MysqlSet, ScanOptions, StatementClass, StatementFacts,
};

use crate::config::{
    GuardMode, HostgroupId, Placement, Protocol, ProtocolConfig, RuleId, RuntimeConfig,
    RuntimeState, Server, ServerStatus, User,
};
use crate::origin::Origin;
use crate::pipeline::hints::HintResult;
use crate::pipeline::route::{Destination, Route, RouteError, RouteInput, route};
use crate::pipeline::scan::{KnownStatement, StatementCache};
use crate::pipeline::{self, Action, Context, Plan, SessionFacts, Text};
use crate::rules::{Multiplex, RuleInput, RuleOutcome, Tried};
use crate::session::mysql::affinity::is_vouched;
use crate::stats::PoolRow;

/// What is asked. The session that is imagined has just logged in: no transaction, no pin.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ExplainQuery {
    /// Which data plane.
    pub protocol: Protocol,
    /// The statement.
    pub sql: String,
    /// Its user; empty = nobody's.
    pub user: String,
    /// Its schema or database; `None` = the user's default.
    pub schema: Option<String>,
    /// Address of the client.
    pub client: String,
    /// Address and port of ours to which the client connected.
    pub proxy: (String, u16),
}

/// One step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ExplainStep {
    /// `parse`, `rule`, `fast_routing`, `hint`, `default`, `answer`, `guard`, `pin`, `server`.
    pub kind: &'static str,
    /// The rule, where it is one.
    pub rule_id: Option<RuleId>,
    /// `matched`, `not matched`, `skipped`, `applied`, `kept`, `redirected`, `refused`, `eligible`, `not eligible`.
    pub result: &'static str,
    /// Why.
    pub detail: String,
    /// What follows.
    pub effect: String,
}

impl ExplainStep {
    fn new(
        kind: &'static str,
        result: &'static str,
        detail: impl Into<String>,
        effect: impl Into<String>,
    ) -> Self {
        Self {
            kind,
            rule_id: None,
            result,
            detail: detail.into(),
            effect: effect.into(),
        }
    }
}

/// Tells what would become of the statement in this state; `pool` says how its servers are now.
pub(crate) fn explain(
    state: &RuntimeState,
    pool: &[PoolRow],
    question: &ExplainQuery,
) -> Vec<ExplainStep> {
    let session = NewSession::new(state.config.side(question.protocol), question);
    let recorder = Recorder {
        session: &session,
        statements: RefCell::new(StatementCache::new(question.protocol)),
        steps: RefCell::default(),
    };
    let text = Text {
        sql: question.sql.as_bytes(),
        scanned: None,
    };
    let Plan { facts, action } = pipeline::plan(&recorder, &state.config, &session, text);
    let mut steps = vec![parsed(&facts)];
    steps.append(&mut recorder.steps.borrow_mut());
    match action {
        Action::Local(step) => steps.push(step),
        Action::Answer(text) => {
            let effect = format!("OK: {text}");
            steps.push(ExplainStep::new(
                "answer",
                "applied",
                "OK_msg of a rule",
                effect,
            ));
        }
        Action::Refuse(refusal) => steps.push(refused(&refusal)),
        Action::Run(run) => {
            let hostgroup = run.destination.hostgroup;
            steps.extend(pins(&facts, run.multiplex));
            steps.extend(servers(
                &state.placement,
                pool,
                question.protocol,
                hostgroup,
            ));
        }
    }
    steps
}

/// The session that is imagined: it has just logged in.
struct NewSession<'a> {
    question: &'a ExplainQuery,
    user: Option<&'a Arc<User>>,
    origin: Arc<Origin>,
}

impl<'a> NewSession<'a> {
    fn new(side: &'a ProtocolConfig, question: &'a ExplainQuery) -> Self {
        let user = side.users.get(question.user.as_str());
        let schema = question
            .schema
            .as_deref()
            .or_else(|| user?.default_schema.as_deref());
        let schema = schema.unwrap_or(match question.protocol {
            Protocol::Mysql => &side.variables.default_schema,
            Protocol::Pgsql => &question.user,
        });
        let (proxy_addr, proxy_port) = &question.proxy;
        let origin = Arc::new(Origin {
            user: question.user.as_str().into(),
            schema: schema.into(),
            client_addr: question.client.as_str().into(),
            proxy_addr: proxy_addr.as_str().into(),
            proxy_port: *proxy_port,
        });
        Self {
            question,
            user,
            origin,
        }
    }
}

impl SessionFacts for NewSession<'_> {
    /// The last step.
    type Local = ExplainStep;

    fn protocol(&self) -> Protocol {
        self.question.protocol
    }

    fn text_mode(&self, _sql: &[u8], _options: &mut ScanOptions) -> Encoding {
        Encoding::Plain
    }

    fn origin(&self) -> &Arc<Origin> {
        &self.origin
    }

    fn answer_after_rules(
        &self,
        _sql: &[u8],
        facts: &KnownStatement,
        rules: &RuleOutcome,
    ) -> Option<ExplainStep> {
        let has_no_hostgroup = rules.destination.is_none() && self.user.is_none();
        answered(facts).or_else(|| has_no_hostgroup.then(|| default(None, self.question)))
    }

    fn route_input<'a>(
        &self,
        config: &'a RuntimeConfig,
        facts: &KnownStatement,
        rules: &'a RuleOutcome,
    ) -> RouteInput<'a> {
        let protocol = self.protocol();
        let default_hostgroup = self
            .user
            .map_or(HostgroupId(0), |user| user.default_hostgroup);
        // What a PostgreSQL session has learned of functions is its worker's.
        let is_vouched = protocol == Protocol::Mysql && is_vouched(rules.multiplex);
        RouteInput {
            set_is_tracked: protocol == Protocol::Pgsql
                && facts.class == StatementClass::Set
                && facts.effects == Effects::SESSION_SETTING,
            functions_may_write: facts.effects.contains(Effects::CALLS_UNKNOWN) && !is_vouched,
            ..RouteInput::new(config.side(protocol), facts, rules, default_hostgroup)
        }
    }
}

/// Writes down the steps that the pipeline takes.
struct Recorder<'a> {
    session: &'a NewSession<'a>,
    statements: RefCell<StatementCache>,
    steps: RefCell<Vec<ExplainStep>>,
}

impl Context for Recorder<'_> {
    fn statements(&self, _protocol: Protocol) -> RefMut<'_, StatementCache> {
        self.statements.borrow_mut()
    }

    fn evaluate(
        &self,
        _protocol: Protocol,
        side: &ProtocolConfig,
        input: &RuleInput<'_>,
        _facts: &KnownStatement,
    ) -> RuleOutcome {
        let (tried, outcome) = side.rules.explain(input);
        self.steps.borrow_mut().extend(tried.into_iter().map(rule));
        outcome
    }

    fn on_hints(&self, _side: &ProtocolConfig, _user: &str, result: &HintResult<'_>) {
        self.steps.borrow_mut().extend(result.hostgroup.map(hint));
    }

    fn on_route(
        &self,
        _protocol: Protocol,
        _side: &ProtocolConfig,
        input: &RouteInput<'_>,
        _facts: &KnownStatement,
        route: &Route,
    ) {
        let mut steps = self.steps.borrow_mut();
        if !input.rules.is_answer() && input.rules.destination.is_none() {
            steps.push(default(self.session.user, self.session.question));
        }
        if let Route::Server(destination) = route {
            steps.push(guard(input, *destination));
        }
    }
}

fn parsed(scan: &StatementFacts) -> ExplainStep {
    let text = String::from_utf8_lossy(&scan.digest_text);
    let effects = if scan.effects == Effects::NONE {
        String::new()
    } else {
        format!(", effects {:?}", scan.effects)
    };
    ExplainStep::new(
        "parse",
        "",
        format!("digest 0x{:016X}: {text}", scan.digest),
        format!("{}{effects}", scan.class.name()),
    )
}

fn rule(
    Tried {
        rule_id,
        result,
        detail,
        effect,
    }: Tried,
) -> ExplainStep {
    ExplainStep {
        rule_id,
        ..ExplainStep::new(
            if rule_id.is_some() {
                "rule"
            } else {
                "fast_routing"
            },
            result,
            detail,
            effect,
        )
    }
}

fn hint(result: Result<u32, &'static str>) -> ExplainStep {
    match result {
        Ok(hostgroup) => ExplainStep::new(
            "hint",
            "applied",
            "the first comment names a hostgroup",
            format!("hostgroup {hostgroup}"),
        ),
        Err(reason) => ExplainStep::new("hint", "skipped", reason, ""),
    }
}

fn refused(refusal: &RouteError) -> ExplainStep {
    let (kind, detail) = match refusal {
        RouteError::Rule(_) => ("answer", "error_msg of a rule"),
        RouteError::Guard { reason, .. } => ("guard", *reason),
        RouteError::ReadOnlyTransaction | RouteError::Locked { .. } => ("guard", ""),
    };
    ExplainStep::new(kind, "refused", detail, format!("error: {refusal}"))
}

/// What the session answers without a server.
fn answered(scan: &StatementFacts) -> Option<ExplainStep> {
    let (detail, effect) = match &**scan.command.as_ref()? {
        MysqlCommand::Set(MysqlSet::Settings(changes)) if !changes.asks => (
            "a SET that is tracked",
            "remembered by the session, sent before its next statement",
        ),
        MysqlCommand::Use(_) | MysqlCommand::Set(_) | MysqlCommand::Kill { .. } => return None,
        MysqlCommand::EndTransaction => ("no transaction is open", "OK"),
        MysqlCommand::Select(..) | MysqlCommand::TlsStatus(_) | MysqlCommand::InternalSession => {
            ("known to the session", "one row")
        }
        MysqlCommand::ProcessList { .. } => ("known to the node", "the sessions of the user"),
    };
    Some(ExplainStep::new("answer", "applied", detail, effect))
}

/// The user's own hostgroup, for want of one of the rules.
fn default(user: Option<&Arc<User>>, question: &ExplainQuery) -> ExplainStep {
    let no_rule = "no rule names a hostgroup";
    if let Some(user) = user {
        let detail = format!("{no_rule}: default_hostgroup of '{}'", user.name);
        return ExplainStep::new(
            "default",
            "applied",
            detail,
            format!("hostgroup {}", user.default_hostgroup.0),
        );
    }
    let who = if question.user.is_empty() {
        "say USER '…'".to_owned()
    } else {
        format!("there is no active user '{}'", question.user)
    };
    ExplainStep::new(
        "default",
        "not matched",
        format!("{no_rule}, and the default hostgroup is the user's: {who}"),
        "no hostgroup",
    )
}

/// What the guard has to say of a statement that runs.
fn guard(input: &RouteInput<'_>, destination: Destination) -> ExplainStep {
    let to = destination.hostgroup;
    // If it is off, what it would say.
    let reason = match route(&RouteInput {
        guard: GuardMode::Redirect,
        ..*input
    }) {
        Route::Server(Destination { guarded, .. }) => guarded,
        _ => None,
    };
    let detail = match (
        reason,
        input
            .pairs
            .iter()
            .find(|pair| pair.reader == to && pair.writer != to),
    ) {
        (Some(reason), _) => reason.to_owned(),
        (None, Some(pair)) => format!(
            "may run on reader hostgroup {} of writer {}",
            to.0, pair.writer.0
        ),
        (None, None) => format!("hostgroup {} is no reader of a pair", to.0),
    };
    let off = if input.guard == GuardMode::Off {
        " (routing_guard is off)"
    } else {
        ""
    };
    let result = if destination.guarded.is_some() {
        "redirected"
    } else {
        "kept"
    };
    ExplainStep::new("guard", result, detail + off, format!("hostgroup {}", to.0))
}

fn pins(scan: &StatementFacts, multiplex: Option<Multiplex>) -> Option<ExplainStep> {
    if multiplex == Some(Multiplex::AssumeStateless) {
        return Some(ExplainStep::new(
            "pin",
            "not matched",
            "multiplex=2 of a rule",
            "the connection is not kept",
        ));
    }
    if multiplex == Some(Multiplex::Pin) {
        return Some(ExplainStep::new(
            "pin",
            "applied",
            "multiplex=0 of a rule",
            "the session keeps its connection",
        ));
    }
    let keeps = scan.effects.intersects(Effects::PINS);
    keeps.then(|| {
        ExplainStep::new(
            "pin",
            "applied",
            format!("{:?}", scan.effects),
            "the session keeps its connection afterwards",
        )
    })
}

/// Candidates, and why the others are none.
fn servers(
    placement: &Placement,
    pool: &[PoolRow],
    protocol: Protocol,
    hostgroup: HostgroupId,
) -> Vec<ExplainStep> {
    let servers = placement
        .servers(protocol)
        .iter()
        .filter(|server| server.hostgroup == hostgroup);
    if servers.clone().next().is_none() {
        return vec![ExplainStep::new(
            "server",
            "not eligible",
            format!("hostgroup {} has no servers", hostgroup.0),
            "the statement waits, then 9001",
        )];
    }
    let row_of = |server: &Server| {
        pool.iter().find(|row| {
            row.protocol == protocol && row.hostgroup == hostgroup && row.address == server.address
        })
    };
    servers
        .map(|server| {
            let row = row_of(server);
            let status = row.map_or(server.status, |row| row.status);
            let connections = row.map_or(0, |row| row.used + row.free);
            let detail = format!(
                "{} {} weight {}, connections {connections} of {}, latency {} us",
                server.address,
                status.as_str(),
                server.weight,
                server.max_connections,
                server.latency_us
            );
            let (result, effect) = eligible(server, status, row.map_or(0, |row| row.used));
            ExplainStep::new("server", result, detail, effect)
        })
        .collect()
}

fn eligible(server: &Server, status: ServerStatus, used: u64) -> (&'static str, &'static str) {
    match status {
        ServerStatus::Online if server.weight == 0 => ("not eligible", "weight 0: never chosen"),
        ServerStatus::Online if used >= u64::from(server.max_connections) => (
            "eligible",
            "all connections are in use: the statement waits",
        ),
        ServerStatus::Online => ("eligible", "chosen by weight"),
        ServerStatus::Lagging => ("not eligible", "replication lag"),
        ServerStatus::Shunned | ServerStatus::Unreachable => ("not eligible", "shunned"),
        ServerStatus::OfflineSoft | ServerStatus::OfflineHard => {
            ("not eligible", "taken out of service")
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;
    use std::sync::Arc;

    use super::*;
    use crate::config::{ReplicationPair, RuntimeConfig, ServerAddress, Variables};
    use crate::rules::{CompileOptions, RuleRow, RuleSet};

    fn server(hostgroup: HostgroupId, host: &str, weight: u32, status: ServerStatus) -> Server {
        let address = ServerAddress {
            host: host.into(),
            port: 3306,
        };
        Server {
            status,
            weight,
            ..Server::new(hostgroup, address, 10)
        }
    }

    fn state(mode: GuardMode) -> RuntimeState {
        let (writer, reader) = (HostgroupId(10), HostgroupId(20));
        let to = |rule_id, pattern: &str, hostgroup| RuleRow {
            rule_id,
            match_digest: Some(pattern.into()),
            destination_hostgroup: Some(hostgroup),
            apply: true,
            ..RuleRow::default()
        };
        let other = RuleRow {
            username: Some("root".into()),
            ..to(1, "^SELECT", writer)
        };
        let later = RuleRow {
            flag_in: 7,
            ..to(2, "^SELECT", writer)
        };
        let no = RuleRow {
            rule_id: 3,
            match_pattern: Some("forbidden".into()),
            error_msg: Some("no".into()),
            apply: true,
            ..RuleRow::default()
        };
        let rules = vec![other, later, no, to(4, "^SELECT", reader)];
        let user = User {
            name: "app".into(),
            password: String::new(),
            additional_password: None,
            require_tls: false,
            default_hostgroup: writer,
            default_schema: None,
            transaction_persistent: true,
            hints: true,
            max_connections: 1,
        };
        let side = ProtocolConfig {
            users: HashMap::from([("app".to_owned(), Arc::new(user))]),
            rules: Arc::new(
                RuleSet::compile(rules, CompileOptions::default())
                    .unwrap()
                    .0,
            ),
            pairs: vec![ReplicationPair { writer, reader }],
            variables: Arc::new(Variables {
                routing_guard: mode,
                ..Variables::default()
            }),
            ..ProtocolConfig::default()
        };
        let servers = vec![
            server(writer, "w", 1, ServerStatus::Online),
            server(reader, "a", 0, ServerStatus::Online),
            server(reader, "b", 5, ServerStatus::Shunned),
        ];
        let config = RuntimeConfig {
            index: 1,
            revision: 1,
            mysql: Arc::new(side),
            ..RuntimeConfig::default()
        };
        RuntimeState {
            config: Arc::new(config),
            placement: Arc::new(Placement::new(servers, Vec::new())),
        }
    }

    fn told(mode: GuardMode, sql: &str, user: &str) -> Vec<String> {
        let proxy = ("127.0.0.1".to_owned(), 6033);
        let question = ExplainQuery {
            protocol: Protocol::Mysql,
            sql: sql.into(),
            user: user.into(),
            schema: None,
            client: "127.0.0.1".into(),
            proxy,
        };
        let steps = explain(&state(mode), &[], &question);
        let line = |step: ExplainStep| {
            let rule = step
                .rule_id
                .map_or(String::new(), |rule| format!(" {}", rule.0));
            format!(
                "{}{rule} | {} | {} | {}",
                step.kind, step.result, step.detail, step.effect
            )
        };
        steps.into_iter().skip(1).map(line).collect()
    }

    const NOT_ROOT: &str = "rule 1 | not matched | username: 'app' is not 'root' | ";
    const LATER: &str = "rule 2 | skipped | flagIN 7, current 0 | ";
    const ALLOWED: &str = "rule 3 | not matched | match_pattern: no match | ";
    const TO_READER: &str = "rule 4 | applied | apply=1: the last rule | destination_hostgroup=20";

    #[test]
    fn a_read_is_followed_to_its_candidates() {
        let want = [
            NOT_ROOT,
            LATER,
            ALLOWED,
            TO_READER,
            "guard | kept | may run on reader hostgroup 20 of writer 10 | hostgroup 20",
            "server | not eligible | a:3306 ONLINE weight 0, connections 0 of 10, latency 0 us | weight 0: never chosen",
            "server | not eligible | b:3306 SHUNNED weight 5, connections 0 of 10, latency 0 us | shunned",
        ];
        assert_eq!(told(GuardMode::Redirect, "SELECT 1", "app"), want);
    }

    #[test]
    fn the_guard_says_its_part() {
        let sql = "SELECT 1 FROM t FOR UPDATE";
        let redirected = "guard | redirected | a locking read | hostgroup 10";
        let writer = "server | eligible | w:3306 ONLINE weight 1, connections 0 of 10, latency 0 us | chosen by weight";
        assert_eq!(
            told(GuardMode::Redirect, sql, "app"),
            [NOT_ROOT, LATER, ALLOWED, TO_READER, redirected, writer]
        );
        let refused = told(GuardMode::Reject, sql, "app");
        assert!(
            refused[4].starts_with("guard | refused | a locking read | error: routing guard"),
            "{refused:?}"
        );
        assert_eq!(refused.len(), 5);
        let off = told(GuardMode::Off, sql, "app");
        assert_eq!(
            off[4],
            "guard | kept | a locking read (routing_guard is off) | hostgroup 20"
        );
    }

    #[test]
    fn answers_defaults_pins_and_strangers() {
        let last = |sql, user| told(GuardMode::Redirect, sql, user).pop().unwrap();
        assert_eq!(
            last("UPDATE forbidden SET a = 1", "app"),
            "answer | refused | error_msg of a rule | error: no"
        );
        assert_eq!(
            last("COMMIT", "app"),
            "answer | applied | no transaction is open | OK"
        );
        let default = told(GuardMode::Redirect, "UPDATE t SET a = @x", "app");
        assert_eq!(
            default[4],
            "default | applied | no rule names a hostgroup: default_hostgroup of 'app' | hostgroup 10"
        );
        assert_eq!(
            default[5],
            "guard | kept | hostgroup 10 is no reader of a pair | hostgroup 10"
        );
        assert!(
            default[6].starts_with("pin | applied | ") && default[6].contains("USER_VARIABLE"),
            "{default:?}"
        );
        assert!(
            last("UPDATE t SET a = 1", "").contains("say USER"),
            "{}",
            last("UPDATE t SET a = 1", "")
        );
        assert!(last("UPDATE t SET a = 1", "bob").contains("no active user 'bob'"));
    }
}
