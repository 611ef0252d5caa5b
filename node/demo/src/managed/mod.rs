//! `--managed`: runs three real PostgreSQL servers for the cluster to promote. The embedded
//! database has no real replication, and so cannot show that no write is lost.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::Context as _;
use mysql_async::prelude::Queryable as _;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

use super::layout::{self, Layout};
use super::nodes::POLL;
use super::{STEP, load};

const SCRIPT: &str = include_str!("postgres.sh");
/// The first server starts as the primary.
const PORTS: [u16; 3] = [6141, 6142, 6143];

const HAND_OVER: [&str; 7] = [
    "SET pgsql-executor_username = 'executor'",
    "SET pgsql-executor_password = 'executor'",
    "LOAD PGSQL VARIABLES TO RUNTIME",
    "SAVE PGSQL VARIABLES TO DISK",
    "REPLACE INTO failover_domains (protocol, writer_hostgroup, executor) VALUES ('pgsql', 10, 'managed')",
    "LOAD FAILOVER TO RUNTIME",
    "SAVE FAILOVER TO DISK",
];

/// The running servers. The script stops the servers when its input closes, even if this process is
/// killed.
pub(super) struct Servers {
    script: Child,
    /// Outside `--data`, which the servers' system user may be unable to enter.
    directory: TempDir,
}

pub(super) fn addresses(layout: &Layout) -> Vec<(String, u16)> {
    PORTS.map(|port| (layout.host(1), port)).into()
}

impl Servers {
    /// Starts the script that creates the servers. `program` is the path of this executable.
    pub(super) fn launch(
        program: &Path,
        layout: &Layout,
        (user, password): &(String, String),
    ) -> anyhow::Result<Self> {
        let directory = TempDir::with_prefix("quorumsql-postgres-")?;
        let root = directory.path();
        let readable = Permissions::from_mode(0o755);
        let settings = format!(
            "quorumsql='{}' host={} ports=({})\n",
            program.display().to_string().replace('\'', r"'\''"),
            layout.host(1),
            PORTS.map(|port| port.to_string()).join(" ")
        );
        let file = root.join("postgres.sh");
        fs::write(root.join("settings"), settings)?;
        fs::write(&file, SCRIPT)?;
        fs::set_permissions(&file, readable.clone())?;
        fs::set_permissions(root, readable)?;
        let script = Command::new("bash")
            .arg(file)
            .arg("run")
            .envs([("DEMO_USER", user), ("DEMO_PASSWORD", password)])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            // A separate process group keeps the terminal's Ctrl-C from the script.
            .process_group(0)
            .spawn()
            .context("cannot start bash")?;
        Ok(Self { script, directory })
    }

    /// Waits until all servers run. The script prints its errors to the terminal.
    pub(super) async fn started(&mut self) -> anyhow::Result<()> {
        let output = self.script.stdout.take().context("no pipe")?;
        let line = timeout(STEP, BufReader::new(output).lines().next_line()).await;
        let line = line.context("the PostgreSQL servers take too long to start")??;
        anyhow::ensure!(line.is_some(), "the PostgreSQL servers have not started");
        Ok(())
    }

    /// The script that kills and rejoins servers.
    pub(super) fn script_file(&self) -> PathBuf {
        self.directory.path().join("postgres.sh")
    }

    /// Stops and removes the servers.
    pub(super) async fn stop(mut self) {
        // `wait` closes the script's input first.
        let _ = timeout(STEP, self.script.wait()).await;
    }
}

/// Makes the domain managed, and waits until both standbys acknowledge commits.
pub(super) async fn hand_over(layout: &Layout) -> anyhow::Result<()> {
    let mut admin = load::connect(layout.host(1), layout::ADMIN_MYSQL, ("admin", "admin")).await?;
    for statement in HAND_OVER {
        load::execute(&mut admin, statement)
            .await
            .context(statement)?;
    }
    let deadline = Instant::now() + STEP;
    loop {
        let status: Option<mysql_async::Row> =
            admin.query_first("SHOW FAILOVER STATUS PGSQL").await?;
        let column = |name: &str| {
            let value = status.as_ref().and_then(|row| row.get::<String, _>(name));
            value.unwrap_or_default()
        };
        if column("protected") == "1" && column("ackers").split(',').count() == PORTS.len() - 1 {
            return Ok(admin.disconnect().await?);
        }
        anyhow::ensure!(
            Instant::now() < deadline,
            "the domain is not protected: {}",
            column("alerts")
        );
        sleep(POLL * 4).await;
    }
}

/// Returns what the demo prints before `ready`. It fits a screen of 80 columns.
pub(super) fn first_steps(
    script: &Path,
    layout: &Layout,
    (user, password): &(String, String),
) -> String {
    let last = *layout.nodes().end();
    format!(
        "
The web console: http://{console}/#/failover (admin, admin)

In another terminal, write through node {last}. A lost row would repeat a number:
  while sleep 0.2; do
    PGPASSWORD={password} psql -h {host} -p {port} -U {user} -d demo -qAtc \"
      INSERT INTO ledger SELECT count(*) + 1 FROM ledger
      RETURNING n, 'on port ' || current_setting('port')\"
  done

Crash the primary, and the cluster promotes a standby:
  {script} kill

More to try, such as a switchover:
  cat {tour}

Ctrl-C stops everything, and removes the three PostgreSQL servers.
",
        console = layout.address(last, layout::WEB),
        host = layout.host(last),
        port = layout::PGSQL,
        script = script.display(),
        tour = layout.tour_file().display(),
    )
}

/// Returns the further commands, for [`Layout::tour_file`].
pub(super) fn tour(program: &Path, script: &Path, layout: &Layout) -> String {
    let failover = format!(
        "{} ctl --endpoint {} failover --protocol pgsql",
        program.display(),
        layout.address(*layout.nodes().end(), layout::GRPC)
    );
    let first = PORTS[0];
    let second = layout.address(1, PORTS[1]);
    format!(
        "the primary, and whether the domain is protected:
  {failover} status
a planned switchover to a standby, in which the client only waits:
  {failover} switchover {second}
after a crash or a switchover, the old primary becomes a standby:
  {} rejoin {first}
each step, from the Raft log:
  {failover} history
",
        script.display(),
    )
}
