//! Checks that each target's account can only read. No call reaches a target before its account has
//! passed the check.
//!
//! Calls also report whether they could connect. A failure shows in the target's status, and is
//! checked until it has ended; it keeps no call from trying.

mod grants;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorumsql_ai_tool::{ErrorCode, Marker, ToolError};
use quorumsql_basics::backoff::Backoff;
use quorumsql_errors::ServerErrorKind;
use quorumsql_proto::ai::{Login, Target, TargetCheck};
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;

use crate::connection::Connection;

/// Longest time of one check.
const CHECK_TIME: Duration = Duration::from_secs(30);

/// Time until an account that has passed is checked again.
const AFTER_PASS: Duration = Duration::from_secs(3600);

/// How long a pass holds while later checks fail. The account may have got more privileges since.
const MAX_PASS_AGE: Duration = Duration::from_secs(2 * 3600);

/// The pauses after checks that did not pass.
const BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(500),
    longest: Duration::from_secs(10),
};

/// Facts about the server on which an account has passed the check.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Server {
    /// The result of the server's `version()`.
    pub version: String,
    /// The time zone of the account's sessions.
    pub time_zone: String,
}

/// The result of a check.
#[derive(Clone, PartialEq, Debug)]
enum Verdict {
    Usable(Server),
    /// The text names one privilege that writes.
    CanWrite(String),
    CannotConnect(ToolError),
}

/// The latest verdict on one target; `None` until the first check ends.
type Verdicts = watch::Receiver<Option<Verdict>>;

/// The error of the latest attempt to connect to one target, if that attempt has failed.
type Outage = Arc<Mutex<Option<ToolError>>>;

/// The verdicts on all targets' accounts. One task for each target repeats the check.
#[derive(Default)]
pub struct Accounts {
    entries: Mutex<BTreeMap<String, Entry>>,
    changed: Arc<Notify>,
}

struct Entry {
    version: u64,
    verdict: Verdicts,
    outage: Outage,
    check_now: Arc<Notify>,
    task: JoinHandle<()>,
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Accounts {
    /// Checks the targets that are new or have changed, and forgets those that are gone.
    pub fn update(&self, targets: &[Arc<Target>]) {
        let mut entries = self.entries.lock();
        let mut old = std::mem::take(&mut *entries);
        for target in targets.iter().filter(|t| t.skip_reason.is_empty()) {
            let kept = old.remove(&target.id);
            let kept = kept.filter(|entry| entry.version == target.version);
            let entry = kept.unwrap_or_else(|| self.start(target.clone()));
            entries.insert(target.id.clone(), entry);
        }
    }

    /// Waits for the verdict on `target`. An account that has failed is checked again at once,
    /// because an admin may have fixed it.
    ///
    /// # Errors
    /// Why the target cannot be used.
    pub async fn admit(&self, target: &Target) -> Result<(), ToolError> {
        loop {
            let (mut verdicts, check_now) = self.subscribe(target)?;
            let known = verdicts.borrow_and_update().clone();
            match known {
                Some(Verdict::Usable(_)) => return Ok(()),
                Some(_) => check_now.notify_one(),
                None => {}
            }
            // A dropped sender means that the target has changed meanwhile and has a new entry.
            if verdicts.changed().await.is_ok()
                && let Some(verdict) = &*verdicts.borrow()
            {
                return verdict.admit(target);
            }
        }
    }

    /// Notes how a call that needed a connection to a target has ended.
    pub fn note_call(&self, target_id: &str, error: Option<&ToolError>) {
        let entries = self.entries.lock();
        let Some(entry) = entries.get(target_id) else {
            return;
        };
        let mut outage = entry.outage.lock();
        match (error, outage.is_some()) {
            (None, true) => {
                *outage = None;
                self.changed.notify_one();
            }
            (Some(error), false) if error.has(Marker::WhileConnecting) => {
                // Other errors may be the call's own, such as an unknown schema. The check decides.
                if is_refusal(error) {
                    *outage = Some(error.clone());
                    self.changed.notify_one();
                }
                if error.code != ErrorCode::Busy {
                    entry.check_now.notify_one();
                }
            }
            _ => {}
        }
    }

    /// Has a target checked now, unless it is known to fail.
    pub fn suspect(&self, target_id: &str) {
        if let Some(entry) = self.entries.lock().get(target_id)
            && entry.outage.lock().is_none()
        {
            entry.check_now.notify_one();
        }
    }

    /// The verdicts so far, for the node's `runtime_mcp_target_profiles`.
    #[must_use]
    pub fn checks(&self) -> Vec<TargetCheck> {
        let check = |(id, entry): (&String, &Entry)| {
            let verdict = entry.verdict.borrow().clone()?;
            let outage = entry.outage.lock().clone();
            let (skip_reason, login, detail) = match (verdict, outage) {
                (Verdict::CanWrite(privilege), _) => ("account can write", Login::Works, privilege),
                (Verdict::Usable(_), None) => ("", Login::Works, String::new()),
                (Verdict::CannotConnect(error), _) | (_, Some(error)) => {
                    let login = match is_refusal(&error) {
                        true => Login::Refused,
                        false => Login::Failed,
                    };
                    ("cannot connect", login, error.message)
                }
            };
            Some(TargetCheck {
                target_id: id.clone(),
                version: entry.version,
                skip_reason: skip_reason.into(),
                detail,
                login: login.into(),
            })
        };
        self.entries.lock().iter().filter_map(check).collect()
    }

    /// The server on which the target's account has passed.
    #[must_use]
    pub fn server(&self, target_id: &str) -> Option<Server> {
        match self.entries.lock().get(target_id)?.verdict.borrow().clone() {
            Some(Verdict::Usable(server)) => Some(server),
            _ => None,
        }
    }

    /// Waits until a check may have changed since the previous call returned. Only one task may wait.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    fn subscribe(&self, target: &Target) -> Result<(Verdicts, Arc<Notify>), ToolError> {
        let entries = self.entries.lock();
        let entry = entries.get(&target.id);
        let entry = entry.filter(|entry| entry.verdict.has_changed().is_ok());
        let ends = entry.map(|entry| (entry.verdict.clone(), entry.check_now.clone()));
        ends.ok_or_else(|| {
            let message = format!("target {} is not in use", target.id);
            ToolError::new(ErrorCode::BackendUnavailable, message)
        })
    }

    fn start(&self, target: Arc<Target>) -> Entry {
        let (sender, verdict) = watch::channel(None);
        let check_now = Arc::new(Notify::new());
        let outage = Outage::default();
        Entry {
            version: target.version,
            verdict,
            outage: outage.clone(),
            check_now: check_now.clone(),
            task: quorumsql_tasks::spawn(watch_account(
                target,
                sender,
                outage,
                check_now,
                self.changed.clone(),
            )),
        }
    }
}

impl Verdict {
    /// The verdict after a check has `found` this. `age` is the time since the last check that
    /// reached a result.
    fn after(known: Option<Self>, found: Self, age: Duration) -> Self {
        match (known, found) {
            // An outage says nothing about the account.
            (Some(known @ Self::CanWrite(_)), Self::CannotConnect(_)) => known,
            (Some(known @ Self::Usable(_)), Self::CannotConnect(_)) if age < MAX_PASS_AGE => known,
            (_, found) => found,
        }
    }

    fn admit(&self, target: &Target) -> Result<(), ToolError> {
        match self {
            Self::Usable(_) => Ok(()),
            Self::CanWrite(privilege) => {
                let id = &target.id;
                let message = format!("target {id} is not served: account can write ({privilege})");
                Err(ToolError::new(ErrorCode::Forbidden, message)
                    .hint("an admin must give the target an account that only reads"))
            }
            Self::CannotConnect(error) => Err(ToolError::new(
                ErrorCode::BackendUnavailable,
                format!("target {}: cannot connect: {}", target.id, error.message),
            )),
        }
    }
}

/// Whether a server has refused the account: its password, its host, or because it is locked or
/// expired.
fn is_refusal(error: &ToolError) -> bool {
    error
        .server_kind()
        .is_some_and(ServerErrorKind::is_account_unusable)
}

async fn watch_account(
    target: Arc<Target>,
    verdicts: watch::Sender<Option<Verdict>>,
    outage: Outage,
    check_now: Arc<Notify>,
    changed: Arc<Notify>,
) {
    let mut retry = BACKOFF.first;
    let mut judged = Instant::now();
    loop {
        let found = check(&target).await;
        let pause;
        (pause, retry) = match found {
            Verdict::Usable(_) => (AFTER_PASS, BACKOFF.first),
            _ => (retry, BACKOFF.after(retry)),
        };
        match &found {
            // A workload limit says nothing about the target.
            Verdict::CannotConnect(error) if error.code == ErrorCode::Busy => {}
            Verdict::CannotConnect(error) => *outage.lock() = Some(error.clone()),
            Verdict::Usable(_) | Verdict::CanWrite(_) => {
                *outage.lock() = None;
                judged = Instant::now();
            }
        }
        let known = verdicts.borrow().clone();
        let verdict = Verdict::after(known, found, judged.elapsed());
        if verdicts.send_replace(Some(verdict.clone())).as_ref() != Some(&verdict)
            && let Err(error) = verdict.admit(&target)
        {
            tracing::warn!("MCP {}", error.message);
        }
        changed.notify_one();
        let _ = tokio::time::timeout(pause, check_now.notified()).await;
    }
}

async fn check(target: &Target) -> Verdict {
    let verdict = async {
        let mut connection = Connection::open(target, None, CHECK_TIME).await?;
        if !target.accept_writable_account
            && let Some(privilege) = grants::writing_privilege(&mut connection).await?
        {
            return Ok(Verdict::CanWrite(privilege));
        }
        Ok::<_, ToolError>(Verdict::Usable(Server {
            version: connection.server_version().into(),
            time_zone: connection.time_zone().into(),
        }))
    };
    let verdict = verdict.await;
    verdict.unwrap_or_else(Verdict::CannotConnect)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_check_admits_no_account_and_prolongs_no_pass() {
        let failed = Verdict::CannotConnect(ToolError::new(ErrorCode::BackendUnavailable, "down"));
        let writes = Verdict::CanWrite("INSERT".into());
        let usable = Verdict::Usable(Server {
            version: "15".into(),
            time_zone: "UTC".into(),
        });
        let after_failure =
            |known: Option<&Verdict>, age| Verdict::after(known.cloned(), failed.clone(), age);
        assert_eq!(after_failure(None, Duration::ZERO), failed);
        assert_eq!(after_failure(Some(&usable), AFTER_PASS), usable);
        assert_eq!(after_failure(Some(&usable), MAX_PASS_AGE), failed);
        assert_eq!(after_failure(Some(&writes), MAX_PASS_AGE), writes);
        assert!(failed.admit(&Target::default()).is_err());
    }
}
