//! The sessions that a cutover waits for or ends, and the caches that it outdates.

use std::collections::HashMap;
use std::rc::Rc;
use std::time::Duration;

use quorumsql_config::Protocol::Pgsql;
use quorumsql_config::{CutoverHold, Placement, ReplicationPair};
use quorumsql_observe::stats::inventory::SessionRow;

use super::{DataPlane, statistics};
use crate::worker::WorkerContext;
use crate::worker::inspect::{DomainUse, OpenWork};
use crate::worker::session::SessionEntry;

/// A session's name, and a clause about the session.
type Named = (String, String);

impl DataPlane {
    /// A session that a cutover of `domain` must wait for, and why. Without `may_end_sessions`, a
    /// session with state counts too. Once the domain is held, an answer of `None` stays true.
    pub async fn cutover_blocker(
        &self,
        domain: ReplicationPair,
        may_end_sessions: bool,
    ) -> Option<Named> {
        let why = move |used: DomainUse| match used.work {
            Some(OpenWork::Statement) => Some("runs a statement".into()),
            Some(OpenWork::Transaction) => Some("has an open transaction".into()),
            None if may_end_sessions => None,
            None => pinned(used),
        };
        self.name_sessions(domain, 1, why).await.0.pop()
    }

    /// Up to `most` of the sessions that a cutover of `domain` would end, and the number of all.
    pub async fn ended_by_cutover(
        &self,
        domain: ReplicationPair,
        most: usize,
    ) -> (Vec<Named>, usize) {
        self.name_sessions(domain, most, pinned).await
    }

    /// Up to `most` of the sessions whose statement in `domain` has run for longer than `limit`, the
    /// longest first. A statement is shown by its digest text, which holds no values.
    pub async fn long_statements(
        &self,
        domain: ReplicationPair,
        limit: Duration,
        most: usize,
    ) -> Vec<Named> {
        let rows = self.plane.shared.rows.ids_in(Pgsql, domain);
        let of_worker = move |ctx: &Rc<WorkerContext>| {
            let mut found = Vec::new();
            ctx.sessions().each_active(Pgsql, |entry| {
                let is_running = match use_of(entry, domain, &rows).work {
                    Some(OpenWork::Statement) => true,
                    Some(OpenWork::Transaction) => entry.view.summary().running.is_some(),
                    None => false,
                };
                if is_running {
                    let row = statistics::session(ctx, entry);
                    found.extend((row.time > limit).then(|| (row.time, name(entry), runs(&row))));
                }
            });
            found
        };
        let mut found = self.gather(of_worker).await;
        found.sort_unstable();
        let longest = found.into_iter().rev().take(most);
        longest.map(|(_, name, clause)| (name, clause)).collect()
    }

    async fn name_sessions(
        &self,
        domain: ReplicationPair,
        most: usize,
        why: impl Fn(DomainUse) -> Option<String> + Clone + Send + 'static,
    ) -> (Vec<Named>, usize) {
        let rows = self.plane.shared.rows.ids_in(Pgsql, domain);
        let of_worker = move |ctx: &Rc<WorkerContext>| {
            let mut named = Vec::new();
            let mut count = 0;
            ctx.sessions().each_active(Pgsql, |entry| {
                if let Some(clause) = why(use_of(entry, domain, &rows)) {
                    count += 1;
                    named.extend((count <= most).then(|| (name(entry), clause)));
                }
            });
            [(named, count)]
        };
        let answers = self.gather(of_worker).await;
        let count = answers.iter().map(|(_, count)| count).sum();
        let named = answers.into_iter().flat_map(|(named, _)| named);
        (named.take(most).collect(), count)
    }

    /// Stops the catalog readers of the sides that `next` closes, and forgets what replaced sides
    /// have answered.
    pub(super) fn leave_former_sides(&self, next: &Placement) {
        let shared = &self.plane.shared;
        let current = self.placement();
        let sides = current.sides().iter();
        let formers: HashMap<_, _> = sides.map(|it| (it.pair.writer, it)).collect();
        for side in next.sides().iter() {
            let former = formers.get(&side.pair.writer);
            let Some(former) = former.filter(|it| it.pair == side.pair) else {
                continue;
            };
            let is_replaced = former.identity.is_some() && former.identity != side.identity;
            let begins_closing =
                side.hold == Some(CutoverHold::Closing) && former.hold != side.hold;
            if is_replaced || begins_closing {
                (shared.databases).vacate(|key| key.hostgroup == side.pair.writer);
            }
            if is_replaced {
                self.flush_query_cache(Pgsql);
                // New logins must be told the new side's version and defaults.
                shared.dialer.renew_connections();
            }
        }
    }
}

/// `rows` are the ids of the domain's server rows.
fn use_of(entry: &SessionEntry, domain: ReplicationPair, rows: &[u64]) -> DomainUse {
    let Some(mut used) = entry.view.inspect(|session| session.use_of(domain)) else {
        // A session in its login or in a dialogue shows only where its connection leads.
        let work = rows
            .contains(&entry.holder().row())
            .then_some(OpenWork::Statement);
        return DomainUse { work, state: None };
    };
    // The node's own clients, such as the MCP server, connect again by themselves.
    used.state.take_if(|_| entry.is_private.get());
    used
}

fn pinned(used: DomainUse) -> Option<String> {
    Some(format!("is pinned to its connection ({})", used.state?))
}

/// Formats `has run "DELETE FROM t WHERE a < ?" for 7 s, in process 3059 on db1:5432`.
fn runs(row: &SessionRow) -> String {
    let statement = match &row.statement {
        Some(digest_text) => format!("\"{digest_text:.200}\""),
        None => "a statement".into(),
    };
    let process = (row.server.as_ref())
        .and_then(|server| Some(format!(", in process {} on {}", server.id?, server.address)));
    let seconds = row.time.as_secs();
    format!(
        "has run {statement} for {seconds} s{}",
        process.unwrap_or_default()
    )
}

fn name(entry: &SessionEntry) -> String {
    let id = entry.id();
    match entry.origin() {
        Some(origin) => format!(
            "session {id} of user {:.63} in database {:.63}",
            origin.user, origin.schema
        ),
        None => format!("session {id}"),
    }
}
