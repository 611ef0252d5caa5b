//! Reads the passwords that the configuration refers to, whenever the data plane says that a
//! password is due.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorumsql_dataplane::DataPlane;
use quorumsql_host::config::NodeConfig;
use quorumsql_host::programs::Programs;
use quorumsql_host::secrets::{self, SecretReader};
use quorumsql_servers::passwords::{POLL_INTERVAL, PasswordKey, Secret, ServerUser};
use quorumsql_tasks::{keep_running, spawn_blocking};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// The most programs that run at a time.
const MAX_RUNS: usize = 4;
/// The most files that are read at a time, which bounds the threads that a hung mount can take.
const MAX_READS: usize = 16;
/// The time after which a hanging read counts as failed.
const READ_LIMIT: Duration = Duration::from_secs(5);

/// Reads referenced passwords for one data plane.
pub(crate) struct PasswordReader {
    dataplane: DataPlane,
    files: SecretReader,
    programs: Programs,
    reads: Semaphore,
    runs: Semaphore,
}

impl PasswordReader {
    pub(crate) fn new(config: &NodeConfig, dataplane: DataPlane) -> Arc<Self> {
        Arc::new(Self {
            dataplane,
            files: SecretReader {
                data_dir: config.node.data_dir.clone(),
            },
            programs: Programs(config.node.programs_dir.clone()),
            reads: Semaphore::new(MAX_READS),
            runs: Semaphore::new(MAX_RUNS),
        })
    }

    /// Reads due passwords for as long as the future is polled.
    pub(crate) async fn run(self: Arc<Self>) {
        let passwords = self.dataplane.passwords();
        let mut tasks = JoinSet::new();
        loop {
            while tasks.try_join_next().is_some() {}
            let due = passwords.due();
            let has_references = due.is_some();
            for key in due.into_iter().flatten() {
                let read = |(reader, key): (Arc<Self>, _)| reader.read(key);
                tasks.spawn(keep_running((Arc::clone(&self), key), read));
            }
            tokio::select! {
                () = passwords.changed() => {}
                () = sleep(POLL_INTERVAL), if has_references => {}
            }
        }
    }

    async fn read(self: Arc<Self>, key: PasswordKey) {
        match (key.reference.program(), &key.login) {
            (Some(program), Some(login)) => self.run_program(&key, program, login).await,
            _ => self.read_file(&key).await,
        }
        self.dataplane.passwords().finish(&key);
    }

    async fn run_program(&self, key: &PasswordKey, program: &str, login: &ServerUser) {
        let _turn = self.runs.acquire().await;
        let began = Instant::now();
        let ServerUser { address, user } = login;
        let arguments = [
            address.host.to_string(),
            address.port.to_string(),
            user.clone(),
        ];
        let outcome = match secrets::run_program(&self.programs, program, &arguments).await {
            Ok((password, lifetime)) => Ok(Secret {
                password: password.into(),
                lifetime,
            }),
            Err(error) => Err(error.to_string()),
        };
        self.dataplane.passwords().put(key, outcome, began);
    }

    /// Reads a file or a variable of the environment.
    async fn read_file(&self, key: &PasswordKey) {
        let began = Instant::now();
        let passwords = self.dataplane.passwords();
        let files = self.files.clone();
        let reference = key.reference.clone();
        let mut read = pin!(async {
            let _turn = self.reads.acquire().await;
            let read = spawn_blocking(move || files.read(reference.as_str())).await;
            let password = read.map_err(|error| error.to_string())?;
            Ok::<_, String>(Secret {
                password: password.map_err(|error| error.to_string())?.into(),
                lifetime: None,
            })
        });
        let outcome = match timeout(READ_LIMIT, &mut read).await {
            Ok(outcome) => outcome,
            Err(_) => {
                let why = format!("reading it takes more than {} s", READ_LIMIT.as_secs());
                passwords.put(key, Err(why), began);
                read.await
            }
        };
        passwords.put(key, outcome, began);
    }
}
