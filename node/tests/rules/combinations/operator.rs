//! Switches a round's features on and off while the clients run, and detects stalls.

use std::sync::atomic::Ordering::SeqCst;

use anyhow::{Result, anyhow, ensure};
use quorumsql_basics::random::SeededRandom;
use quorumsql_harness::client::Protocol;
use quorumsql_harness::depth;
use quorumsql_harness::wait::try_eventually;
use tokio::time::sleep;

use super::features::{self, FEATURES, Feature};
use super::lab::{Lab, NODES, POLL, POLLING};
use super::round::{OPERATOR, Round};
use super::servers::{DATABASES, ROLES, Role};

/// The clients' steps between two of the operator's.
const STEPS_BETWEEN: usize = 40;
/// A stall is counted in probes, not in seconds: a busy machine slows probes as it slows clients.
const STALL_PROBES: usize = 40;

pub(super) struct Operator<'a> {
    lab: &'a mut Lab,
    round: &'a Round,
    random: SeededRandom,
    is_lagging: bool,
}

impl<'a> Operator<'a> {
    /// Puts the round's features in force, and no others.
    pub(super) async fn prepare(lab: &'a mut Lab, round: &'a Round) -> Result<Self> {
        let mut random = round.random(OPERATOR);
        let mut changes = lab.outer_hostgroups();
        let rows = FEATURES.iter().filter_map(|feature| feature.rows());
        changes.extend(rows.map(|(_, rows)| format!("DELETE FROM {rows}")));
        for feature in &round.features {
            changes.extend(feature.configure(&mut random));
        }
        let has_firewall = round.has(Feature::Firewall).to_string();
        changes.extend([
            features::pool_size(&mut random),
            features::variables(&mut random),
            features::set(&[("firewall_whitelist_enabled", &has_firewall)]),
        ]);
        let mut operator = Self {
            lab,
            round,
            random,
            is_lagging: false,
        };
        operator.load("ALL", &changes).await?;
        if round.has(Feature::Lag) {
            operator.toggle_lag();
        }
        Ok(operator)
    }

    /// Changes each feature in a random order. A round has at most one switchover.
    pub(super) async fn run(&mut self) -> Result<()> {
        let mut turns = self.round.features.clone();
        turns.retain(|&feature| feature != Feature::Switchover);
        turns = turns.repeat(depth(1, 3));
        turns.extend(
            self.round
                .has(Feature::Switchover)
                .then_some(Feature::Switchover),
        );
        self.random.shuffle(&mut turns);
        self.await_steps(5 * STEPS_BETWEEN).await?;
        for feature in turns {
            match feature {
                Feature::Firewall => self.load("{p} FIREWALL", &[]).await?,
                Feature::Timeouts => self.load("{p} QUERY RULES", &[]).await?,
                Feature::Pauses => self.pause().await?,
                Feature::Loads => self.load_any().await?,
                Feature::Lag => self.toggle_lag(),
                Feature::Switchover => self.switch_over().await?,
                _ => self.reconfigure(feature).await?,
            }
            self.await_steps(STEPS_BETWEEN).await?;
        }
        Ok(())
    }

    fn log(&self, line: &str) {
        self.round.log(OPERATOR, line.into());
    }

    async fn load(&self, module: &str, changes: &[String]) -> Result<()> {
        changes.iter().for_each(|sql| self.log(sql));
        self.lab.load(module, changes).await?;
        self.log(&format!("loaded {module}"));
        Ok(())
    }

    async fn reconfigure(&mut self, feature: Feature) -> Result<()> {
        let (module, rows) = feature.rows().unwrap();
        let mut changes = vec![format!("DELETE FROM {rows}")];
        if !self.random.once_in(4) {
            changes.extend(feature.configure(&mut self.random));
        }
        self.load(module, &changes).await
    }

    async fn load_any(&mut self) -> Result<()> {
        let random = &mut self.random;
        let (module, change) = match random.below(4) {
            0 => ("{p} SERVERS", features::pool_size(random)),
            1 => ("{p} VARIABLES", features::variables(random)),
            2 => (
                "{p} USERS",
                format!(
                    "UPDATE {{p}}_users SET max_connections = {}",
                    1000 + random.below(1000)
                ),
            ),
            _ => {
                let flush = random.of(&["PROXYSQL FLUSH POOL", "PROXYSQL FLUSH QUERY CACHE"]);
                self.log(flush);
                self.lab.try_admin(1, flush).await?;
                return Ok(());
            }
        };
        self.load(module, &[change]).await
    }

    fn toggle_lag(&mut self) {
        self.is_lagging = !self.is_lagging;
        if self.is_lagging {
            self.log("the replica stops");
            self.lab.servers.stop_replay();
        } else {
            self.log("the replica goes on");
            self.lab.servers.resume_replay();
        }
    }

    async fn switch_over(&mut self) -> Result<()> {
        self.log("the switchover begins");
        self.round.switchover_edges.fetch_add(1, SeqCst);
        self.lab.servers.switch_over();
        self.is_lagging = false;
        self.lab.await_roles().await?;
        self.round.switchover_edges.fetch_add(1, SeqCst);
        self.log("the switchover is done");
        Ok(())
    }

    /// Only PostgreSQL has pauses of databases.
    async fn pause(&mut self) -> Result<()> {
        if self.round.protocol == Protocol::Pgsql {
            let paused = self.random.of(&[DATABASES[0], DATABASES[1], ""]);
            return self.pause_database(paused).await;
        }
        let _closed = self.watch(self.round.ports.write()).await?;
        for command in ["PROXYSQL PAUSE", "PROXYSQL RESUME"] {
            self.log(command);
            self.lab.try_admin(1, command).await?;
        }
        Ok(())
    }

    /// Pauses a database, or all for an empty name. The other database goes on meanwhile.
    async fn pause_database(&self, name: &str) -> Result<()> {
        let lab = &*self.lab;
        let pause = format!("PAUSE {name}");
        self.log(&pause);
        let paused = try_eventually(&pause, POLLING, async || lab.console(&pause).await);
        self.watch(paused).await??;
        let database = if name.is_empty() { DATABASES[0] } else { name };
        let connections = format!(
            "SELECT usename, state, query FROM pg_stat_activity WHERE datname = '{database}' AND usename <> 'demo'"
        );
        let is_empty = async || {
            for role in ROLES {
                let left = lab.servers.query(role, "demo", &connections).await?;
                ensure!(left.is_empty(), "after {pause}, {role:?} has {left:?}");
            }
            Ok(())
        };
        // A server's process outlives the socket for a moment.
        try_eventually("closed connections", POLLING, is_empty).await?;
        if !name.is_empty() {
            let written = async || {
                lab.servers
                    .query(Role::Primary, name, "SELECT count(*) FROM entries")
                    .await
            };
            let before = written().await?;
            self.await_steps(2 * STEPS_BETWEEN).await?;
            ensure!(written().await? == before, "a write has run after {pause}");
        }
        self.log("RESUME");
        let resume = format!("RESUME {name}");
        try_eventually(&resume, POLLING, async || lab.console(&resume).await).await
    }

    async fn await_steps(&self, steps: usize) -> Result<()> {
        let goal = self.round.steps() + steps;
        self.watch(async {
            while self.round.steps() < goal {
                sleep(POLL).await;
            }
        })
        .await
    }

    /// Waits for `work`, unless the clients stall.
    pub(super) async fn watch<T>(&self, work: impl Future<Output = T>) -> Result<T> {
        tokio::select! {
            outcome = work => Ok(outcome),
            stall = self.await_stall() => Err(anyhow!("no client gets an answer{}", stall?)),
        }
    }

    /// Returns what servers and nodes are doing, when all of them answer probes but no client gets on.
    async fn await_stall(&self) -> Result<String> {
        let mut probes = 0;
        let mut state = String::new();
        while probes < STALL_PROBES {
            let before = self.round.steps();
            sleep(10 * POLL).await;
            if self.round.steps() == before {
                state = self.probe().await?;
            }
            probes = if self.round.steps() == before {
                probes + 1
            } else {
                0
            };
        }
        Ok(state)
    }

    async fn probe(&self) -> Result<String> {
        let running = self.round.protocol.pick(
            "SELECT db, state, info FROM information_schema.processlist WHERE user IN ('ann', 'bob') AND command <> 'Sleep'",
            "SELECT datname, wait_event, query FROM pg_stat_activity WHERE usename IN ('ann', 'bob') AND state = 'active'",
        );
        let mut state = String::new();
        for role in ROLES {
            let rows = self.lab.servers.query(role, "demo", running).await?;
            state += &format!("\n{role:?} runs {rows:?}");
        }
        let places = "SELECT printf('%s on %d: %d run, %d wait', class, hostgroup, running, queued) \
            FROM stats_workload_classes WHERE running + queued \
            UNION ALL SELECT printf('pool %d: %s, %d used, %d free', hostgroup, status, ConnUsed, ConnFree) \
            FROM stats_{p}_connection_pool";
        for node in NODES {
            state += &format!(
                "\nnode {node}: {:?}",
                self.lab.try_admin(node, places).await?.concat()
            );
        }
        let holders =
            "SELECT node, user, hostgroup, reason, info FROM stats_{p}_connection_holders";
        Ok(format!(
            "{state}\nholders: {:?}",
            self.lab.try_admin(1, holders).await?
        ))
    }
}
