//! Looks for other clusters on the servers of a managed domain, and shows this cluster's claim there.
//! `quorumsql_topology::management` has the rules.
//!
//! The watcher has sessions of its own, so the claim stays fresh while the executor waits for a
//! server or for a quorum.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::time::{Duration, Instant};

use futures::future::join_all;
use quorumsql_config::ServerAddress;
use quorumsql_replication::{ExecutorError, MarkedSession, Search, within};
use quorumsql_servers::pool::ConnectError;
use quorumsql_servers::probe::ProbeConnector;
use quorumsql_topology::DomainId;
use quorumsql_topology::management::{ForeignSession, Look, Management, Mark, Watch};

use crate::accounts::login;
use crate::entry::{Author, DomainChange};
use crate::holder::{HeldDomain, Holder};
use crate::management::{self, Status};
use crate::view::DomainView;

const INTERVAL: Duration = Duration::from_secs(1);
const TAKEOVER_INTERVAL: Duration = Duration::from_millis(100);
/// The limit for one step on a server. A silent server must not let the sessions on the other
/// servers reach their idle timeout.
const TIMEOUT: Duration = Duration::from_secs(4);

struct Watcher<'a> {
    holder: &'a Holder,
    id: DomainId,
    held: &'a HeldDomain,
    connector: &'a ProbeConnector,
    sessions: BTreeMap<ServerAddress, MarkedSession>,
    watch: Watch,
}

/// Keeps [`HeldDomain::management`] current.
pub(super) async fn run(
    holder: &Holder,
    id: DomainId,
    held: &HeldDomain,
    connector: &ProbeConnector,
) {
    let first = loop {
        let consensus = holder.node.consensus.clone();
        if let Some(view) = holder.view(id)
            && let Some(first) = management::recorded(consensus, id, &view.state.promotion).await
        {
            break first;
        }
        tokio::time::sleep(INTERVAL).await;
    };
    let watch = if first.is_newcomer {
        Watch::of_newcomer(Instant::now())
    } else {
        Watch::new(first.management, Instant::now())
    };
    held.management.send_modify(|status| {
        status.get_or_insert(first);
    });
    let mut watcher = Watcher {
        holder,
        id,
        held,
        connector,
        sessions: BTreeMap::new(),
        watch,
    };
    let mut statuses = held.management.subscribe();
    loop {
        let Some(view) = holder.view(id) else {
            tokio::time::sleep(INTERVAL).await;
            continue;
        };
        watcher.round(&view).await;
        let is_taking_over = held.status().is_some_and(|status| status.is_taking_over());
        let pause = if is_taking_over {
            TAKEOVER_INTERVAL
        } else {
            INTERVAL
        };
        let judged = watcher.watch.management();
        let changed =
            statuses.wait_for(|now| now.as_ref().is_some_and(|now| now.management != judged));
        drop(tokio::time::timeout(pause, changed).await);
    }
}

impl Watcher<'_> {
    async fn round(&mut self, view: &DomainView) {
        let looks = self.look_at_all(view).await;
        let now = Instant::now();
        let Some(mut status) = self.held.status() else {
            return;
        };
        if status.management != self.watch.management() {
            self.watch = Watch::new(status.management, now);
        }
        self.watch.observe(looks, now);
        let before = status.clone();
        status.alert = self.watch.alert(self.id, now);
        status.is_newcomer = self.watch.is_newcomer();
        if self.watch.claimed().next().is_none() || !status.is_taking_over() {
            status.insists_until = None;
        }
        self.mark_all(&status).await;
        // An operator may have taken over meanwhile.
        self.held.management.send_if_modified(|shown| {
            let is_news = shown.as_ref() == Some(&before) && status != before;
            if is_news {
                *shown = Some(status.clone());
            }
            is_news
        });
        // Only the executor can release the clients that a cutover holds.
        let holds_clients = view
            .state
            .cutover
            .as_ref()
            .is_some_and(|cutover| cutover.holds_clients());
        let must_go_on = status.is_taking_over() || holds_clients && status.management.is_active();
        if let Some(next) = self.watch.next(view.state.writers().next(), now)
            && !must_go_on
        {
            tracing::debug!(domain = %self.id, before = ?status.management, ?next, "the other clusters' claims have changed");
            self.change(&status, next).await;
        }
    }

    async fn look_at_all(&mut self, view: &DomainView) -> Vec<(ServerAddress, Look)> {
        let mut kept = std::mem::take(&mut self.sessions);
        let search = Search {
            cluster: &self.holder.node.consensus.identity().cluster_id,
        };
        let servers = view.domain.members.iter().map(|member| &member.address);
        let looking = servers
            .clone()
            .map(|server| within(TIMEOUT, self.look(server, kept.remove(server), search)));
        let results = join_all(looking).await;
        let mut looks = Vec::new();
        for (server, result) in servers.zip(results) {
            let look = match result {
                Ok((session, foreign)) => {
                    self.sessions.insert(server.clone(), session);
                    Look::Sessions(foreign)
                }
                Err(ExecutorError::Connection(ConnectError::Io(error)))
                    if error.kind() == ErrorKind::ConnectionRefused =>
                {
                    Look::Stopped
                }
                Err(error) => {
                    tracing::debug!(domain = %self.id, %server, %error, "no look for other clusters");
                    Look::Unknown
                }
            };
            looks.push((server.clone(), look));
        }
        looks
    }

    async fn look(
        &self,
        server: &ServerAddress,
        kept: Option<MarkedSession>,
        search: Search<'_>,
    ) -> Result<(MarkedSession, Vec<ForeignSession>), ExecutorError> {
        let login = login(&self.holder.effective(), self.id, server)?;
        let mut session = match kept.filter(|session| session.login == login) {
            Some(session) => session,
            None => Box::pin(MarkedSession::open(self.connector, login, search.cluster)).await?,
        };
        let foreign = session.look(search).await?;
        Ok((session, foreign))
    }

    async fn mark_all(&mut self, status: &Status) {
        let cluster = &self.holder.node.consensus.identity().cluster_id;
        let sessions = std::mem::take(&mut self.sessions);
        let marking = sessions.into_iter().map(async |(server, mut session)| {
            let is_free = self.watch.claimed().all(|claimed| *claimed != server)
                && !self.watch.is_preempted();
            let claims = status.is_taking_over() || status.management.is_active() && is_free;
            let mark = if claims { Mark::Claims } else { Mark::Watches };
            within(TIMEOUT, session.set_mark(mark, cluster))
                .await
                .ok()?;
            Some((server, session))
        });
        self.sessions = join_all(marking).await.into_iter().flatten().collect();
    }

    /// Commits `next`, unless the status is no longer `seen`. The next round repeats a failed commit.
    async fn change(&self, seen: &Status, next: Management) {
        if let Ok(turn) = self.holder.turn(self.id).await
            && turn.view().management.as_ref() == Some(seen)
        {
            drop(
                turn.commit(DomainChange::Management(next), &Author::Holder)
                    .await,
            );
        }
    }
}
