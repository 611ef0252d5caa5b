//! The old process's side of a restart.

use std::env;
use std::ffi::OsStr;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use anyhow::Context as _;
use quorumsql_failover::operator::Operator;
use quorumsql_host::systemd::Notice;
use tokio::process::{Child, Command};

use super::channel::{Channel, SILENCE};
use super::{Hello, InForce, Inheritance, Sockets, Update};

/// The time that the new process has to open the data directory and start serving.
const START_LIMIT: Duration = Duration::from_secs(60);

/// The new process, which replaces this process.
pub(crate) struct Successor {
    channel: Channel,
    child: Child,
}

impl Successor {
    /// Starts the binary at the path by which this process was started. An error changes nothing.
    pub(crate) async fn start(node: &Operator) -> anyhow::Result<Self> {
        anyhow::ensure!(
            !node.runtime.has_predecessor(),
            "the old process of the last restart still drains; try again when it has ended"
        );
        let pid = std::process::id();
        anyhow::ensure!(
            pid != 1,
            "this is the first process of a container, which would end with it; restart the container"
        );
        let is_service = env::var("SYSTEMD_EXEC_PID").is_ok_and(|main| main == pid.to_string());
        anyhow::ensure!(
            !is_service || env::var_os("NOTIFY_SOCKET").is_some(),
            "systemd would stop the service: it needs NotifyAccess=main"
        );
        let program = env::args_os().next().unwrap_or_default();
        Self::start_program(&program, node).await.with_context(|| {
            format!(
                "{} does not start (see its standard error)",
                program.display()
            )
        })
    }

    async fn start_program(program: &OsStr, node: &Operator) -> anyhow::Result<Self> {
        let (channel, stdin) = Channel::pair()?;
        let for_one_start = ["--take-over", "--stop-with-parent", "--reset-interfaces"];
        let mut arguments =
            env::args_os().filter(|argument| for_one_start.iter().all(|flag| argument != flag));
        let child = Command::new(program)
            .arg0(arguments.next().unwrap_or_default())
            .args(arguments)
            .arg("--take-over")
            .stdin(stdin)
            .spawn()?;
        // After an error here, the new process finds the channel closed and ends.
        let (Hello { build, level }, _) = channel.receive(SILENCE).await?;
        let needed = node.consensus.watch().borrow().feature_level;
        anyhow::ensure!(
            level >= needed,
            "build {build} knows feature level {level}, and the cluster has {needed}"
        );
        tracing::info!(build, pid = child.id(), "restart: a new process takes over");
        Ok(Self { channel, child })
    }

    /// Hands the data directory and the sockets to the new process, and returns the process that
    /// serves. If the new process fails, the present build is started in its place.
    pub(crate) async fn install(
        mut self,
        node: &Operator,
        sockets: &mut Sockets,
    ) -> anyhow::Result<Self> {
        node.consensus.release().await;
        for lent in &sockets.lent {
            sockets.kept.append(&mut lent.lock());
        }
        let traffic = node.dataplane.listeners()?;
        let listeners: Vec<_> = traffic.iter().chain(&sockets.kept).collect();
        if let Err(error) = self.pass_on(node, &listeners).await {
            tracing::error!(
                "restart: the new process failed ({error:#}); the present build is started in its place"
            );
            self = Self::start_program("/proc/self/exe".as_ref(), node).await?;
            self.pass_on(node, &listeners).await?;
        }
        sockets.kept.clear();
        if let Some(pid) = self.child.id() {
            Notice::MainProcess(pid).send();
        }
        Ok(self)
    }

    async fn pass_on(
        &mut self,
        node: &Operator,
        listeners: &[&(String, OwnedFd)],
    ) -> anyhow::Result<()> {
        let (addresses, descriptors): (_, Vec<_>) = listeners
            .iter()
            .map(|(address, socket)| (address.clone(), socket.as_fd()))
            .unzip();
        let serves = async {
            self.channel
                .send(&Inheritance { addresses }, &descriptors)?;
            while !self.follow_once(node, START_LIMIT).await? {}
            Ok(())
        };
        let outcome = tokio::time::timeout(START_LIMIT, serves)
            .await
            .context("it does not serve after a minute")
            .flatten();
        if outcome.is_err() {
            // Give a process that is already ending the time to log its reason.
            let _running =
                tokio::time::timeout(Duration::from_millis(500), self.child.wait()).await;
            let _gone = self.child.kill().await;
        }
        outcome
    }

    /// Keeps this process on the cluster's configuration and writers. Returns the reason when that
    /// becomes impossible.
    pub(crate) async fn follow(&self, node: &Operator) -> String {
        loop {
            if let Err(error) = self.follow_once(node, SILENCE).await {
                return format!("the new process: {error:#}");
            }
            if let Some(trouble) = node.runtime.standstill() {
                return trouble;
            }
        }
    }

    /// Applies one update. Returns whether the new process serves.
    async fn follow_once(&self, node: &Operator, limit: Duration) -> anyhow::Result<bool> {
        let (update, _) = self.channel.receive::<Update>(limit).await?;
        node.consensus
            .applied_elsewhere(update.runtime_index, update.failover_index);
        node.runtime.overrides.adopt(update.overrides);
        let effective = node.runtime.effective();
        node.dataplane.set_fences(quorumsql_failover::fences(
            &effective,
            update.renewal.or_else(|| node.failover.renewal()),
        ));
        self.channel.send(&InForce(effective.obeyed_index()), &[])?;
        Ok(update.serving)
    }
}
