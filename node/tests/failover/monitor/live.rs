//! The facts that the monitor reads from real servers.

use std::sync::Arc;

use quorumsql_config::{Protocol, RuntimeState, ServerAddress};
use quorumsql_dataplane::{DataPlane, DataPlaneOptions};
use quorumsql_harness::process::Signal;
use quorumsql_harness::servers::{MariaDb, Postgres};
use quorumsql_harness::wait::{PATIENCE, wait_for};
use quorumsql_monitor::Monitor;
use quorumsql_runtime::{MonitorSettings, RoleCheck, Target, Targets};
use quorumsql_topology::proof::Filter;
use quorumsql_topology::{CheckType, Observation, ServerFacts, Vote};
use tokio::sync::watch;

use super::targets;

const PAIR: RoleCheck = RoleCheck::ReadOnly(CheckType::ReadOnly);

struct Node {
    protocol: Protocol,
    monitor: Monitor,
    targets: watch::Sender<Arc<Targets>>,
}

impl Node {
    fn start(protocol: Protocol) -> Self {
        let plane = DataPlane::start(
            DataPlaneOptions::of_environment(1, 1),
            RuntimeState::default(),
        );
        let prober = plane
            .and_then(|plane| plane.start_prober())
            .expect("threads and descriptors");
        let targets = watch::Sender::default();
        Self {
            protocol,
            monitor: Monitor::start(targets.subscribe(), prober).0,
            targets,
        }
    }

    fn check(&self, ports: &[u16], role: RoleCheck, variables: &[(&str, &str)]) {
        let quick = [
            ("read_only_interval", "100"),
            ("galera_healthcheck_interval", "100"),
            ("ping_interval", "3600000"),
        ];
        let settings = Arc::new(MonitorSettings::with(&[&quick, variables].concat()));
        let target = |port: &u16| Target {
            role: Some(role),
            ..Target::new((self.protocol, address(*port)), Arc::clone(&settings))
        };
        self.targets.send_replace(targets(ports.iter().map(target)));
    }

    fn observed(&self, port: u16, what: &str, test: impl Fn(&Observation) -> bool) -> Observation {
        wait_for(what, PATIENCE, || {
            self.monitor
                .observation(&(self.protocol, address(port)))
                .filter(&test)
        })
    }

    fn facts(
        &self,
        port: u16,
        what: &str,
        test: impl Fn(&ServerFacts) -> bool,
    ) -> Arc<ServerFacts> {
        self.observed(port, what, |seen| seen.fresh_facts().is_some_and(&test))
            .facts
            .expect("they are fresh")
    }
}

fn address(port: u16) -> ServerAddress {
    ServerAddress {
        host: "127.0.0.1".into(),
        port,
    }
}

fn has_error(seen: &Observation, text: &str) -> bool {
    seen.error
        .as_ref()
        .is_some_and(|error| error.contains(text))
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn mariadb_replicates_hangs_dies_and_returns() {
    let [mut writer, replica] = MariaDb::replicated();
    let node = Node::start(Protocol::Mysql);
    node.check(&[writer.port], PAIR, &[("password", "wrong")]);
    let denied = node.observed(writer.port, "a denial", |seen| seen.vote == Vote::UpUnknown);
    assert!(
        has_error(&denied, "1045") && denied.local.unreachable.is_none(),
        "{denied:?}"
    );

    node.check(&[writer.port, replica.port], PAIR, &[]);
    let _created = writer.root("CREATE TABLE demo.t (id INT)");
    let written = node.facts(writer.port, "a position", |facts| {
        facts.position().is_some() && facts.sources() == Some(&[])
    });
    let follows =
        |facts: &ServerFacts| facts.replicates_from(&address(writer.port), &written) == Some(true);
    let applied = node.facts(replica.port, "a replica", |facts| {
        follows(facts) && facts.position() == written.position()
    });
    assert_eq!(
        (written.read_only(), applied.read_only()),
        (Some(false), Some(true))
    );

    let _set = replica.root("STOP SLAVE; SET GLOBAL replicate_ignore_db = 'logs'; START SLAVE");
    let filter = Filter::Set("replicate_ignore_db".into());
    node.facts(
        replica.port,
        "the filter",
        |facts| matches!(facts, ServerFacts::Mysql(facts) if facts.filter == filter),
    );

    writer.process.signal(Signal::STOP);
    node.observed(writer.port, "silence, long before a ping", |seen| {
        seen.vote == Vote::DownSilent && seen.local.unreachable.is_some()
    });
    writer.process.kill();
    assert_eq!(
        node.observed(writer.port, "refusals", |seen| seen.vote
            == Vote::DownRefused)
            .facts,
        Some(written)
    );
    // The server claims to be MySQL after this restart, and must still be read as MariaDB.
    writer.restart_with(&["--version=8.0.30"]);
    let returned = node.observed(writer.port, "its return", |seen| {
        seen.vote == Vote::Up && seen.local.unreachable.is_none()
    });
    let facts = returned.fresh_facts().expect("it is up");
    assert!(
        facts.position() == applied.position() && facts.sources() == Some(&[]),
        "{returned:?}"
    );
    assert_eq!((returned.error, returned.machine.is_some()), (None, true));

    node.check(
        &[writer.port],
        RoleCheck::ReadOnly(CheckType::SuperReadOnly),
        &[],
    );
    node.observed(writer.port, "an unknown variable", |seen| {
        seen.vote == Vote::UpUnknown && has_error(seen, "super_read_only")
    });
    assert_eq!(
        node.monitor
            .observation(&(Protocol::Mysql, address(replica.port))),
        None
    );
    node.check(&[writer.port], RoleCheck::Galera, &[]);
    node.facts(
        writer.port,
        "no Galera node",
        |facts| matches!(facts, ServerFacts::Galera(facts) if !facts.primary),
    );

    let _set = writer.root("SET GLOBAL init_connect = 'CALL gone()'");
    node.observed(writer.port, "a refusal after the login", |seen| {
        seen.vote == Vote::UpUnknown && has_error(seen, "1184") && seen.local.unreachable.is_none()
    });
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_streams_until_it_is_promoted_to_a_new_timeline() {
    let primary = Postgres::start(&[]);
    // A careful operator's setting, which must not make the primary look read-only.
    let _set = primary.root(
        "postgres",
        "ALTER ROLE monitor SET default_transaction_read_only = on",
    );
    let standby = primary.standby();
    let node = Node::start(Protocol::Pgsql);
    node.check(&[primary.port, standby.port], PAIR, &[]);
    let writes_on = |timeline| {
        move |facts: &ServerFacts| {
            facts.read_only() == Some(false)
                && matches!(facts, ServerFacts::Pgsql(facts) if facts.timeline == Some(timeline))
        }
    };
    let written = node.facts(primary.port, "timeline 1", writes_on(1));
    let streamed = node.facts(standby.port, "streaming", |facts| {
        facts.replicates_from(&address(primary.port), &written) == Some(true)
    });
    assert!(
        streamed.read_only() == Some(true) && streamed.position().is_some(),
        "{streamed:?}"
    );
    assert!(
        written.cluster_identity().is_some()
            && written.cluster_identity() == streamed.cluster_identity()
    );

    let _promoted = standby.root("postgres", "SELECT pg_promote(true)");
    node.facts(standby.port, "timeline 2", writes_on(2));

    let _revoked = primary.root(
        "postgres",
        "REVOKE EXECUTE ON FUNCTION pg_control_system FROM PUBLIC",
    );
    let limited = node.observed(primary.port, "a refusal", |seen| {
        has_error(seen, "pg_control_system")
    });
    let facts = limited.fresh_facts().expect("the other parts are read");
    assert!(
        writes_on(1)(facts) && facts.position().is_some() && facts.cluster_identity().is_none(),
        "{facts:?}"
    );
    assert!(limited.machine.is_some() && !limited.shut_down);
}
