//! Resolves MCP targets: reads their passwords, which only the data plane gets, and finds why a
//! target cannot be used.

use std::collections::{BTreeMap, HashMap};

use quorumsql_ai_sql::skip::SkipReason;
use quorumsql_config::{HostgroupId, Placement, Protocol, RuntimeConfig, TlsMode};
use quorumsql_dataplane::private::Target;
use quorumsql_host::secrets::SecretReader;
use quorumsql_proto::ai;
use quorumsql_runtime::mcp::McpTarget;
use quorumsql_stats::mcp::{LoginFault, TargetState};

use super::worker::child::socket_path;

/// The file name of a private listener.
pub(super) const fn socket_name(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Mysql => "mysql.sock",
        Protocol::Pgsql => "pgsql.sock",
    }
}

fn protocol(target: &ai::Target) -> Protocol {
    match target.protocol() {
        ai::Protocol::Mysql => Protocol::Mysql,
        ai::Protocol::Pgsql => Protocol::Pgsql,
    }
}

/// A target, resolved on this node.
pub(super) struct Resolved {
    /// The part that the worker gets.
    pub(super) public: ai::Target,
    /// The login for the data plane, or why the target cannot be used.
    pub(super) login: Result<Target, TargetState>,
}

/// Gives each target a version that changes whenever the worker must check the account again. A
/// hash would leak information about the password.
#[derive(Default)]
pub(super) struct Versions {
    known: HashMap<String, (u64, ai::Target, Option<Target>)>,
    last: u64,
}

impl Versions {
    /// Makes the worker check every account again.
    pub(super) fn renew(&mut self) {
        self.known.clear();
    }

    /// Resolves all targets. Blocks if passwords are in files.
    pub(super) fn resolve(
        &mut self,
        targets: &[McpTarget],
        config: &RuntimeConfig,
        placement: &Placement,
        secrets: &SecretReader,
    ) -> Vec<Resolved> {
        let mut before = std::mem::take(&mut self.known);
        let resolve = |target: &McpTarget| {
            let Resolved { mut public, login } = Resolved::new(target, config, placement, secrets);
            let usable = login.as_ref().ok().cloned();
            let same = before
                .remove(&public.id)
                .filter(|one| one.1 == public && one.2 == usable);
            self.last += u64::from(same.is_none());
            let version = same.map_or(self.last, |(version, ..)| version);
            self.known
                .insert(public.id.clone(), (version, public.clone(), usable));
            public.version = version;
            Resolved { public, login }
        };
        targets.iter().map(resolve).collect()
    }
}

impl Resolved {
    /// Resolves one target. Blocks if the password is in a file.
    pub(super) fn new(
        target: &McpTarget,
        config: &RuntimeConfig,
        placement: &Placement,
        secrets: &SecretReader,
    ) -> Self {
        let login = login(target, config, placement, secrets);
        let mut public = target.public.clone();
        public.socket = socket_path(socket_name(protocol(&target.public)));
        if let Err(state) = &login {
            public.skip_reason.clone_from(&state.skip_reason);
        }
        Self { public, login }
    }

    /// The state that `runtime_mcp_target_profiles` shows. `checks` holds the worker's results, if
    /// a worker runs.
    pub(super) fn state(&self, checks: Option<&HashMap<String, ai::TargetCheck>>) -> TargetState {
        let state = match (&self.login, checks.map(|all| all.get(&self.public.id))) {
            (Err(state), _) => state.clone(),
            (Ok(_), None) => TargetState::default(),
            (Ok(_), Some(Some(check))) if check.version == self.public.version => TargetState {
                fault: match check.login() {
                    ai::Login::Works => None,
                    ai::Login::Refused => Some(LoginFault::Refused),
                    ai::Login::Failed => Some(LoginFault::NoConnection),
                },
                ..skip(&check.skip_reason, check.detail.clone())
            },
            (Ok(_), Some(_)) => skip(SkipReason::NotChecked.as_str(), String::new()),
        };
        TargetState {
            // Without a worker, nobody logs in.
            fault: checks.and(state.fault),
            hostgroup: Some((protocol(&self.public), HostgroupId(self.public.hostgroup))),
            ..state
        }
    }
}

fn skip(reason: &str, detail: String) -> TargetState {
    TargetState {
        skip_reason: reason.into(),
        detail,
        ..TargetState::default()
    }
}

fn login(
    target: &McpTarget,
    config: &RuntimeConfig,
    placement: &Placement,
    secrets: &SecretReader,
) -> Result<Target, TargetState> {
    let public = &target.public;
    if !public.skip_reason.is_empty() {
        return Err(skip(&public.skip_reason, String::new()));
    }
    check_servers(target, config, placement)?;
    Ok(Target {
        id: public.id.clone(),
        protocol: protocol(&target.public),
        hostgroup: HostgroupId(public.hostgroup),
        username: public.db_username.clone(),
        password: secrets
            .read_if_reference(&target.password)
            .map_err(|why| TargetState {
                fault: Some(LoginFault::NoPassword),
                ..skip("password not readable", why.to_string())
            })?,
        default_schema: public.default_schema.clone(),
    })
}

fn check_servers(
    target: &McpTarget,
    config: &RuntimeConfig,
    placement: &Placement,
) -> Result<(), TargetState> {
    let protocol = protocol(&target.public);
    let hostgroup = HostgroupId(target.public.hostgroup);
    let all = placement.servers(protocol);
    let mut own = all
        .iter()
        .filter(|server| server.hostgroup == hostgroup)
        .peekable();
    if own.peek().is_none() {
        return Err(skip(
            SkipReason::NoServers.as_str(),
            format!("hostgroup {}", hostgroup.0),
        ));
    }
    let pairs = &config.side(protocol).pairs;
    let writers = all
        .iter()
        .filter(|one| pairs.iter().any(|pair| pair.writer == one.hostgroup));
    for server in own {
        let address = &server.address;
        if strength(server.tls.of_user(&target.public.db_username).mode()) < strength(target.tls) {
            let advice = format!("{address}: see its use_ssl and the variable ssl_p2s_mode");
            return Err(skip("server has weaker TLS than the auth profile", advice));
        }
        if target.avoids_writers && writers.clone().any(|writer| writer.address == *address) {
            return Err(skip(SkipReason::HasWriter.as_str(), address.to_string()));
        }
    }
    Ok(())
}

const fn strength(mode: TlsMode) -> u8 {
    match mode {
        TlsMode::Disable | TlsMode::Prefer => 0,
        TlsMode::Require => 1,
        TlsMode::VerifyCa => 2,
        TlsMode::VerifyFull => 3,
    }
}

/// The warning about a target for a LOAD.
pub(super) fn warning(
    target: &McpTarget,
    config: &RuntimeConfig,
    states: &BTreeMap<String, TargetState>,
) -> Option<String> {
    let id = &target.public.id;
    let hostgroup = target.public.hostgroup;
    let mut pairs = config.side(protocol(&target.public)).pairs.iter();
    let reason = states.get(id)?.skip_reason.as_str();
    let text = match (SkipReason::parse(reason), reason) {
        (Some(SkipReason::Inactive), _) => return None,
        (Some(SkipReason::NotChecked), _) | (_, "") => {
            let readers = pairs.find(|pair| pair.writer.0 == hostgroup)?.reader.0;
            format!("agents would read on the primary; its readers are hostgroup {readers}")
        }
        _ => format!("it cannot be used: {reason}"),
    };
    Some(format!("mcp_target_profiles ({id}): {text}"))
}
