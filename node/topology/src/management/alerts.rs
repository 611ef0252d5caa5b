//! Tells the operators of both clusters who manages a domain's servers.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::{Mark, WATCH_TIME, Watch};
use crate::DomainId;
use crate::decide::{Alert, AlertKind};

impl Watch {
    /// The domain's alert. A cluster that does not manage the domain always has one.
    pub fn alert(&self, id: DomainId, now: Instant) -> Option<Alert> {
        let command = format!("FAILOVER TAKE OVER {}", id.in_sql());
        let (kind, text) = if self.management.is_active() {
            (AlertKind::OtherCluster, self.about_newcomer(&command)?)
        } else {
            self.about_watching(&command, now)
        };
        Some(Alert {
            kind,
            server: None,
            text,
        })
    }

    fn about_newcomer(&self, command: &str) -> Option<String> {
        Some(if let Some(place) = self.place_of(Mark::Claims) {
            format!(
                "another cluster manages {place}, and this cluster changes nothing there. To do: \
                 delete the wrong rows in either cluster, or run {command}"
            )
        } else if let Some(place) = self.place_of(Mark::Stranger) {
            format!(
                "another cluster with an account of its own claims {place}, and two managers can \
                 lose writes. This cluster goes on, because any user could forge that claim. To do: \
                 stop one of the clusters, or end that session"
            )
        } else {
            let place = self.place_of(Mark::Watches)?;
            format!(
                "another cluster watches {place}, and may manage the servers if this cluster is \
                 away for {} s. To do: stop the other cluster, or set its executor to 'none'",
                WATCH_TIME.as_secs()
            )
        })
    }

    fn about_watching(&self, command: &str, now: Instant) -> (AlertKind, String) {
        let text = if let Some(place) = self.place_of(Mark::Claims) {
            format!(
                "another cluster manages {place}, so this cluster only watches. To do: stop one \
                 of the clusters; to manage the servers from this one, run {command}"
            )
        } else if self.has_met_stranger {
            let place = self.place_of(Mark::Stranger);
            format!(
                "another cluster with an account of its own has claimed {}, so this cluster only \
                 watches. To do: stop one of the clusters; once the other is gone for good, run \
                 {command}",
                place.as_deref().unwrap_or("the servers")
            )
        } else if !self.servers.is_empty() && !self.do_enough_answer(Duration::ZERO, now) {
            format!(
                "too few servers answer the failover user to rule out a second cluster. To \
                 do: bring the servers back; if the former cluster is gone for good, run {command}"
            )
        } else {
            let text = format!(
                "this cluster manages the servers once no other cluster has worked on them for {} s. \
                 To do: wait; if the former cluster is gone for good, {command} ends the wait",
                WATCH_TIME.as_secs()
            );
            return (AlertKind::Watching, text);
        };
        (AlertKind::NotManaging, text)
    }

    /// The servers that have sessions with `mark`, and the hosts of those sessions.
    fn place_of(&self, mark: Mark) -> Option<String> {
        let mut servers = BTreeSet::new();
        let mut hosts = BTreeSet::new();
        for (server, observed) in &self.servers {
            for session in observed
                .sessions
                .iter()
                .filter(|session| session.mark == mark)
            {
                servers.insert(server.to_string());
                hosts.insert(session.host.clone());
            }
        }
        let list = |names| Vec::from_iter(names).join(", ");
        (!servers.is_empty()).then(|| format!("{} (from {})", list(servers), list(hosts)))
    }
}
