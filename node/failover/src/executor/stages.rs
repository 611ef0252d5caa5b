//! Runs the operations of a promotion or a cutover, and drops them when their reason is gone.

use futures::future::join_all;
use quorumsql_config::ServerAddress;

use crate::holder::{HeldDomain, Holder};
use crate::view::DomainView;

/// Why a round's work has ended early. The next round inspects the servers again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Stopped {
    /// An operation has failed.
    Failed,
    /// The view from which the work was planned has changed.
    Outdated,
}

/// Runs `stages` in order, and the operations of a stage concurrently. `on_done` gets each result
/// when its stage has ended. No stage follows one with a failure.
pub(super) async fn run_stages<O, E>(
    stages: &[impl AsRef<[(ServerAddress, O)]>],
    run: impl AsyncFn(&ServerAddress, &O) -> Result<(), E>,
    mut on_done: impl FnMut(&ServerAddress, &O, &Result<(), E>),
) -> Result<(), Stopped> {
    for stage in stages.iter().map(AsRef::as_ref) {
        let results = join_all(
            stage
                .iter()
                .map(|(server, operation)| run(server, operation)),
        )
        .await;
        for ((server, operation), result) in stage.iter().zip(&results) {
            on_done(server, operation, result);
        }
        if results.iter().any(Result::is_err) {
            return Err(Stopped::Failed);
        }
    }
    Ok(())
}

/// The part of a view that a piece of work rests on, beside the set of servers that are down.
#[derive(Clone, Copy)]
pub(super) enum Basis {
    /// The domain's configuration, and its state in the Raft log.
    All,
    /// The step of the promotion alone. A takeover tries a replica's connection for many seconds,
    /// and only a promotion or a lost server is worth interrupting that.
    Step,
}

/// Compares the leader's view with the one that a round began with.
#[derive(Clone, Copy)]
pub(super) struct Watchdog<'a> {
    pub(super) holder: &'a Holder,
    pub(super) held: &'a HeldDomain,
    pub(super) seen: &'a DomainView,
}

impl Watchdog<'_> {
    /// Runs `work`, and drops it as soon as its `basis` has changed.
    pub(super) async fn run<T>(
        self,
        basis: Basis,
        work: impl Future<Output = T>,
    ) -> Result<T, Stopped> {
        tokio::select! {
            biased;
            reason = self.next_change(basis) => {
                tracing::debug!(domain = %self.seen.domain.id, reason, "the round ends early");
                Err(Stopped::Outdated)
            }
            value = work => Ok(value),
        }
    }

    async fn next_change(self, basis: Basis) -> &'static str {
        loop {
            self.held.wake_executor.notified().await;
            if let Some(reason) = self.change(basis) {
                return reason;
            }
        }
    }

    /// How the present view differs from the round's, if it does.
    fn change(self, basis: Basis) -> Option<&'static str> {
        let seen = self.seen;
        let Some(now) = self.holder.view(seen.domain.id) else {
            return Some("the domain is gone");
        };
        let down = |view: &DomainView| {
            view.sightings()
                .into_values()
                .map(|sighting| sighting.is_down)
        };
        match basis {
            Basis::All if now.state != seen.state => Some("a decision was committed"),
            Basis::All if now.domain != seen.domain => Some("the configuration has changed"),
            Basis::Step if now.state.promotion.step != seen.state.promotion.step => {
                Some("the promotion's step has changed")
            }
            _ if down(&now).ne(down(seen)) => Some("a server was lost, or is back"),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_failure_lets_its_stage_end_and_starts_no_other() {
        let server = ServerAddress::parse("a:1").unwrap();
        let stage =
            |numbers: &[u8]| Vec::from_iter(numbers.iter().map(|number| (server.clone(), *number)));
        let mut done = Vec::new();
        let stages = [stage(&[1]), stage(&[2, 3]), stage(&[4])];
        let result = run_stages(
            &stages,
            async |_, number: &u8| if *number == 2 { Err(()) } else { Ok(()) },
            |_, number, result| done.push((*number, result.is_ok())),
        );
        assert_eq!(result.await, Err(Stopped::Failed));
        assert_eq!(done, [(1, true), (2, false), (3, true)]);
    }
}
