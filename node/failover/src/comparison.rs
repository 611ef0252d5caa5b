//! Runs `COMPARE` on the leader. A comparison can take hours, so the operator's node keeps asking
//! for the result, and the comparison ends when the node stops asking.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorumsql_proto::admin::CutoverFinding;
use quorumsql_topology::DomainId;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use crate::command::{CommandError, Outcome, Reply};

/// The longest that one question waits for the result.
const POLL_TIME: Duration = Duration::from_secs(1);
/// The time without a question after which a comparison ends.
const IDLE_TIME: Duration = Duration::from_secs(10);

type Found = Result<Vec<CutoverFinding>, CommandError>;

/// The last comparison of each domain. Only one runs in a domain at a time.
#[derive(Default)]
pub(crate) struct Comparisons(Mutex<HashMap<DomainId, Comparison>>);

#[derive(Clone)]
struct Comparison {
    key: String,
    asked: Arc<Notify>,
    result: watch::Receiver<Option<Found>>,
}

impl Comparison {
    fn start(key: String, work: impl Future<Output = Found> + Send + 'static) -> Self {
        let (sender, result) = watch::channel(None);
        let asked = Arc::new(Notify::new());
        let questions = asked.clone();
        quorumsql_tasks::spawn(async move {
            let idle = async { while timeout(IDLE_TIME, questions.notified()).await.is_ok() {} };
            tokio::select! {
                found = work => drop(sender.send(Some(found))),
                () = idle => {}
            }
        });
        Self { key, asked, result }
    }

    fn is_running(&self) -> bool {
        self.result.has_changed().is_ok() && self.result.borrow().is_none()
    }

    /// Keeps the comparison running, and waits a moment for the result.
    async fn ask(mut self) -> Reply {
        self.asked.notify_one();
        if timeout(POLL_TIME, self.result.changed()).await.is_err() {
            return Ok(Outcome::Pending);
        }
        match self.result.borrow().clone() {
            Some(found) => found.map(Outcome::Findings),
            None => Err(CommandError::Refused {
                reason: "timeout".into(),
                text: "the leader has lost contact with this node, and ended the comparison".into(),
            }),
        }
    }
}

impl Comparisons {
    /// Asks for the comparison with this `key`, and starts `work` unless that comparison has begun.
    pub(crate) async fn poll(
        &self,
        id: DomainId,
        key: String,
        work: impl Future<Output = Found> + Send + 'static,
    ) -> Reply {
        let comparison = {
            let mut all = self.0.lock();
            match all.get(&id) {
                Some(own) if own.key == key => own.clone(),
                Some(other) if other.is_running() => {
                    return Err(CommandError::Refused {
                        reason: "busy".into(),
                        text: format!("another COMPARE is running in {id}"),
                    });
                }
                _ => {
                    let new = Comparison::start(key, work);
                    all.insert(id, new.clone());
                    new
                }
            }
        };
        comparison.ask().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_comparison_runs_only_while_somebody_asks() {
        let [wanted, forgotten] = ["a", "b"].map(|key| {
            Comparison::start(key.into(), async {
                tokio::time::sleep(IDLE_TIME * 10).await;
                Ok(Vec::new())
            })
        });
        assert!(wanted.is_running() && forgotten.is_running());
        while matches!(wanted.clone().ask().await, Ok(Outcome::Pending)) {}
        assert!(!wanted.is_running() && !forgotten.is_running());
        assert!(matches!(wanted.ask().await, Ok(Outcome::Findings(_))));
        assert!(forgotten.ask().await.is_err());
    }
}
