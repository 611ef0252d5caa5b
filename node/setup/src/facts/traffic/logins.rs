//! Finds the users whose clients each cost a login on a server.

use quorumsql_config::{Protocol, UnsetSettings};
use quorumsql_servers::pool::Turnover;
use quorumsql_wire::sql::quote;

use super::{Counters, MAX_SYMPTOMS, MIN_COUNT, pinned};
use crate::facts::advice::{Obstacle, list};
use crate::facts::answer::Symptom;
use crate::facts::tables::prefix;

/// With fewer closed connections and no known cause, a burst may simply have ended.
const MIN_UNEXPLAINED: u64 = 100;
/// A `connection_max_age_ms` below this ends connections before most can be used again.
const SHORT_AGE_MS: u64 = 5000;

impl Counters<'_> {
    /// Each symptom with its cause.
    pub(super) fn idle_pools(&self) -> Vec<(String, Symptom)> {
        let mut users = Vec::from_iter(self.router.dataplane.turnovers(self.router.protocol));
        users.retain(|(_, turnover)| {
            turnover.clients >= MIN_COUNT && turnover.closed * 2 >= turnover.clients
        });
        users.sort_by_key(|(_, turnover)| std::cmp::Reverse(turnover.closed));
        let symptom = |(user, Turnover { clients, closed }): (String, Turnover)| {
            let Obstacle { cause, action } = self.login_obstacle(&user, closed)?;
            let symptom = Symptom {
                client: user,
                message: format!("the pool saves no login: {cause}"),
                detail: format!(
                    "{closed} server connections were opened and closed for {clients} clients"
                ),
                action,
                is_of_replicas: false,
            };
            Some((cause, symptom))
        };
        users
            .into_iter()
            .take(MAX_SYMPTOMS)
            .filter_map(symptom)
            .collect()
    }

    fn login_obstacle(&self, user: &str, closed: u64) -> Option<Obstacle> {
        let name = prefix(self.router.protocol);
        let variable = |variable| {
            let value = self
                .effective
                .committed
                .variables
                .get(&format!("{name}-{variable}"));
            value?.parse::<u64>().ok()
        };
        if let Some(age) =
            variable("connection_max_age_ms").filter(|age| (1..SHORT_AGE_MS).contains(age))
        {
            return Some(Obstacle::new(
                format!("{name}-connection_max_age_ms is {age}"),
                "Raise it.",
            ));
        }
        let pin = self.main_pin(user).filter(|pin| pin.count * 4 >= closed);
        let known = pin
            .map(pinned)
            .or_else(|| self.custom_settings(user, closed));
        let keeps_none = variable("free_connections_pct") == Some(0);
        known.or_else(|| (keeps_none || closed >= MIN_UNEXPLAINED).then(|| Obstacle::new(
            "connections are closed before the next client can use them",
            format!(
                "Raise {name}-free_connections_pct if clients come in bursts. Otherwise see whether \
                 they differ in their startup parameters, or leave during a statement."
            ),
        )))
    }

    fn custom_settings(&self, user: &str, closed: u64) -> Option<Obstacle> {
        let dataplane = self.router.dataplane;
        let config = dataplane.config();
        let row = config.side(self.router.protocol).user(user)?;
        if self.router.protocol != Protocol::Pgsql
            || row.options.unset_settings != UnsetSettings::Exact
        {
            return None;
        }
        let mut all = dataplane.named_connections().into_iter();
        let named = all.find(|named| named.user == user && named.connections * 2 >= closed)?;
        let settings = if named.settings.is_empty() {
            "of a function".into()
        } else {
            list(&named.settings)
        };
        let cause = format!(
            "a connection that has seen the custom setting {settings} serves no new client of {user}. \
             With \"unset_settings\": \"empty\" it does, but a setting that a client never made may \
             then read as '' instead of NULL"
        );
        // `ctl sql` may not read the attributes, which can hold a secret.
        let statement = format!(
            "UPDATE pgsql_users SET attributes = json_set(coalesce(nullif(attributes, ''), '{{}}'), \
             '$.unset_settings', 'empty') WHERE username = {}",
            quote::string(&row.name)
        );
        Some(Obstacle::new(
            cause,
            format!("On an admin port, such as 6132: {statement}; LOAD PGSQL USERS TO RUNTIME"),
        ))
    }
}
