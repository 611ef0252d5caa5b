//! Runs `quorumsql rebuild-step`, and keeps in touch with the cluster meanwhile.

use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use quorumsql_topology::promotion::rebuild::Stage;
use quorumsql_topology::rejoin::Standing;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::time::timeout;

use super::Journal;
use crate::rebuild::places::{Place, Plan};
use crate::rebuild::{Answer, CloneAccount, Engine, Job, Output, Step};
use crate::service::Service;
use crate::service::cluster::Urgency;
use crate::service::config::{Config, MysqlSettings, Product, read_password};
use crate::service::host::Host;

/// The time between two measurements of a copy.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(3);

impl Service<'_> {
    /// Runs a step that has no findings.
    pub(super) async fn work(
        &mut self,
        host: &Host<'_>,
        step: Step,
        journal: &Journal,
    ) -> anyhow::Result<()> {
        self.run_step(host, step, journal).await.map(drop)
    }

    /// Checks the source, and finds the server's files.
    pub(super) async fn survey(
        &mut self,
        host: &Host<'_>,
        journal: &Journal,
    ) -> anyhow::Result<Plan> {
        let mut plan = self.run_step(host, Step::Survey, journal).await?.plan;
        // A former MySQL or MariaDB primary that has nothing of its own soon becomes a replica. A
        // downtime hides the standing, so the earlier survey counts too.
        if !self.is_postgres() {
            plan.may_have_writes =
                journal.plan.may_have_writes || self.cluster.standing() == Some(Standing::Replaced);
        }
        // Root creates these directories, on the word of another user's process.
        for place in plan.places.iter().filter(|place| !place.keeps_within()) {
            let owner = place.path.metadata().map(|metadata| metadata.uid());
            ensure!(
                owner.ok() == Some(host.user)
                    && place.aside == Place::beside(&place.path, journal.id),
                "{} is no directory of the server's owner",
                place.path.display()
            );
        }
        Ok(plan)
    }

    /// Runs one step as the server's owner.
    pub(super) async fn run_step(
        &mut self,
        host: &Host<'_>,
        step: Step,
        journal: &Journal,
    ) -> anyhow::Result<Output> {
        let job = Job {
            step,
            id: journal.id,
            plan: journal.plan.clone(),
            server: self.config.server.to_string(),
            source: journal.source.clone(),
            data_dir: self.config.data_dir.clone(),
            work: self.state.owners_directory("work", host)?,
            engine: engine(self.config)?,
            command: self.config.rebuild.command.clone(),
        };
        let mut command = host.as_owner("/proc/self/exe");
        command
            .arg0("quorumsql")
            .arg("rebuild-step")
            .process_group(0);
        if let Product::Postgres(settings) = &self.config.product
            && let Some(file) = &settings.password_file
        {
            command.env("PGPASSWORD", read_password(file)?);
        }
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let group = Pid::from_child(&child);
        // Dropping the input ends the step.
        let mut input = child.stdin.take().context("the step has no input")?;
        let mut ending = quorumsql_tasks::spawn_blocking(move || child.wait_with_output());
        writeln!(input, "{}", serde_json::to_string(&job)?)?;
        let output = loop {
            match timeout(PROGRESS_INTERVAL, &mut ending).await {
                Ok(output) => break output??,
                Err(_) if step == Step::Copy => self.watch_copy(journal).await?,
                Err(_) => {}
            }
        };
        let Ok(answer) = serde_json::from_slice::<Answer>(&output.stdout) else {
            // The step was killed alone. AppArmor takes the step's lock from a confined `mysqld`, so
            // the next step would not find that program.
            let _has_no_programs = kill_process_group(group, Signal::KILL);
            bail!("a step has ended with {}", output.status);
        };
        answer.map_err(anyhow::Error::msg)
    }

    /// Reports the progress, and fails if the copy is no longer wanted. Without a quorum it goes on.
    async fn watch_copy(&mut self, journal: &Journal) -> anyhow::Result<()> {
        ensure!(
            !self.is_terminated_within(Duration::ZERO).await,
            "the agent is stopping"
        );
        if self.cluster.is_outdated(Urgency::Routine) {
            self.cluster.ask().await;
        }
        if self.cluster.standing().is_some() {
            let order = self.cluster.order().unwrap_or_default();
            ensure!(
                order.id == journal.id && order.stage == Stage::Copy.as_str(),
                "the order is withdrawn"
            );
            ensure!(
                order.source.is_empty() || order.source == journal.source,
                "{} is no longer the primary",
                journal.source
            );
        }
        let mib =
            |bytes: fn(&Place) -> u64| journal.plan.places.iter().map(bytes).sum::<u64>() >> 20;
        let copied = mib(Place::bytes);
        let needed = mib(|it| it.needed);
        let total = if needed > copied {
            format!(" of about {needed}")
        } else {
            String::new()
        };
        self.tell(
            format!("copying from {}: {copied}{total} MiB", journal.source),
            false,
        )
        .await;
        Ok(())
    }
}

fn engine(config: &Config) -> anyhow::Result<Engine> {
    let rebuild = &config.rebuild;
    let of_family = |settings: &MysqlSettings, program: &[String], account| Engine::Mysql {
        program: program.into(),
        binlog_index: settings.binlog_index.clone(),
        account,
    };
    Ok(match (&config.product, &rebuild.command) {
        (Product::Postgres(settings), _) => Engine::Postgres {
            bindir: settings.bindir.clone(),
            user: settings.user.clone(),
            options: settings.replication_options.clone(),
        },
        (Product::MariaDb(settings), Some(_)) => of_family(settings, &settings.mariadbd, None),
        (Product::MariaDb(_), None) => bail!(
            "MariaDB needs a `command` in the section [rebuild] of the agent's file, such as the example rebuild-mariadb"
        ),
        (Product::Mysql(settings), Some(_)) => of_family(settings, &settings.mysqld, None),
        (Product::Mysql(settings), None) => {
            let (user, file) = rebuild.user.clone().zip(rebuild.password_file.as_ref()).context("a clone needs `user` and `password_file` in the section [rebuild] of the agent's file")?;
            of_family(
                settings,
                &settings.mysqld,
                Some(CloneAccount {
                    user,
                    password: read_password(file)?,
                    ca: rebuild.ca.clone(),
                }),
            )
        }
    })
}
