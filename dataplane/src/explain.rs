//! EXPLAIN RULES: the way of a statement, told step by step.
//!
//! Lexer, rules and `route()` are the data plane's own functions. No hit is counted and no server is touched.

use std::sync::Arc;

use quorumsql_wire::sql::{
    Effects, MysqlCommand, MysqlSet, StatementClass, StatementFacts, scan_mysql, scan_pgsql,
};

use crate::config::{
    GuardMode, HostgroupId, Placement, Protocol, ProtocolConfig, RuleId, RuntimeState, Server,
    ServerStatus, User,
};
use crate::origin::Origin;
use crate::pipeline::hints;
use crate::pipeline::route::{Destination, Route, RouteError, RouteInput, route};
use crate::rules::{RuleInput, RuleOutcome, Tried};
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
    let side = state.config.side(question.protocol);
    let scan = scan(side, question);
    let mut steps = vec![parsed(&scan)];
    let user = side.users.get(question.user.as_str());
    let schema = question
        .schema
        .clone()
        .or_else(|| user?.default_schema.clone());
    let schema = schema.as_deref().unwrap_or(match question.protocol {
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
    let (tried, mut decision) = side.rules.explain(&RuleInput {
        origin: &origin,
        digest: scan.digest,
        digest_text: &scan.digest_text,
        sql: question.sql.as_bytes(),
    });
    steps.extend(tried.into_iter().map(rule));
    steps.extend(hint(&scan, side, &question.user, &mut decision));
    if !decision.is_answer() {
        if let Some(answer) = answered(&scan) {
            steps.push(answer);
            return steps;
        }
        if decision.destination.is_none() {
            steps.push(default(user, question));
            if user.is_none() {
                return steps;
            }
        }
    }
    // What a PostgreSQL session has learned of functions is its worker's.
    let is_vouched = question.protocol == Protocol::Mysql && is_vouched(decision.multiplex);
    let input = RouteInput {
        rules: &decision,
        default_hostgroup: user.map_or(HostgroupId(0), |user| user.default_hostgroup),
        held: None,
        class: scan.class,
        effects: scan.effects,
        writes: scan.writes,
        set_is_tracked: question.protocol == Protocol::Pgsql
            && scan.class == StatementClass::Set
            && scan.effects == Effects::SESSION_SETTING,
        read_opens_transaction: false,
        functions_may_write: scan.effects.contains(Effects::CALLS_UNKNOWN) && !is_vouched,
        pairs: &side.pairs,
        guard: side.variables.routing_guard,
    };
    match route(&input) {
        Route::Answer(text) => steps.push(ExplainStep::new(
            "answer",
            "applied",
            "OK_msg of a rule",
            format!("OK: {text}"),
        )),
        Route::Refuse(RouteError::Rule(text)) => steps.push(ExplainStep::new(
            "answer",
            "refused",
            "error_msg of a rule",
            format!("error: {text}"),
        )),
        Route::Refuse(refusal) => {
            let reason = if let RouteError::Guard { reason, .. } = refusal {
                reason
            } else {
                ""
            };
            steps.push(ExplainStep::new(
                "guard",
                "refused",
                reason,
                format!("error: {refusal}"),
            ));
        }
        Route::Server(destination) => {
            steps.push(guard(&input, destination));
            steps.extend(pins(&scan, &decision));
            steps.extend(servers(
                &state.placement,
                pool,
                question.protocol,
                destination.hostgroup,
            ));
        }
    }
    steps
}

fn scan(side: &ProtocolConfig, question: &ExplainQuery) -> StatementFacts {
    let mut scan = StatementFacts::new();
    let options = side.variables.digest_options;
    match question.protocol {
        Protocol::Mysql => scan_mysql(question.sql.as_bytes(), &options, &mut scan),
        Protocol::Pgsql => scan_pgsql(question.sql.as_bytes(), &options, &mut scan),
    }
    scan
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

fn hint(
    scan: &StatementFacts,
    side: &ProtocolConfig,
    user: &str,
    decision: &mut RuleOutcome,
) -> Option<ExplainStep> {
    let hostgroup = scan.hints.as_ref()?.hostgroup?;
    Some(match hints::apply(hostgroup, side, user, decision) {
        Ok(()) => ExplainStep::new(
            "hint",
            "applied",
            "the first comment names a hostgroup",
            format!("hostgroup {hostgroup}"),
        ),
        Err(reason) => ExplainStep::new("hint", "skipped", reason, ""),
    })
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

fn pins(scan: &StatementFacts, decision: &RuleOutcome) -> Option<ExplainStep> {
    if decision.multiplex == Some(2) {
        return Some(ExplainStep::new(
            "pin",
            "not matched",
            "multiplex=2 of a rule",
            "the connection is not kept",
        ));
    }
    if decision.multiplex == Some(0) {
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
