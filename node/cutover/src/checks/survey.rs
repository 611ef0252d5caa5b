//! The order of the checks, and the choice of the databases that move.

use std::collections::BTreeSet;

use quorumsql_config::{Protocol, ServerAddress};
use quorumsql_readiness::parity::{Scope, Settings};
use quorumsql_replication::{Connection, ExecutorError, Server as _};
use quorumsql_servers::probe::ProbeConnector;
use quorumsql_topology::cutover::{self, Cause, Finding, Level};
use quorumsql_topology::promotion::Remedy;
use quorumsql_wire::sql::quote;

use super::collations::Collations;
use super::context::{Cluster, Context};
use super::database::{Contents, Pair};
use super::finding::Place;
use super::rows::Tables;
use super::schema::Basis;
use super::{Checked, Depth, clients, data, functions, leftovers, objects, setup};
use crate::mark::mark;
use crate::replication::subscriptions;
use crate::side::{Access, NAME};

/// The most databases of the two sides together, with the empty ones.
const MAX_DATABASES: usize = 256;

struct Survey<'a> {
    context: &'a Context,
    source: Cluster,
    target: Cluster,
    found: &'a mut Vec<Finding>,
}

/// Fills `checked`. The error is a finding after which no further check can run.
pub(super) async fn run(
    context: &Context,
    connector: &ProbeConnector,
    depth: Depth,
    checked: &mut Checked,
) -> Result<(), Finding> {
    let place = Place::of(&context.target);
    // The executor's password goes to members only.
    let is_member = context.domain.id.protocol == Protocol::Pgsql
        && context.domain.member(&context.target).is_some();
    let writer = context
        .writer
        .as_ref()
        .filter(|writer| is_member && **writer != context.target);
    let Some(writer) = writer else {
        return no_follower(place, &checked.findings);
    };
    // These findings come first, because a row without TLS can be why the login fails.
    checked.findings.extend(compare_rows(context, writer));
    let began = tokio::time::Instant::now();
    let late = |depth: Depth| place.unchecked(ExecutorError::Timeout(depth.time_limit()));
    let (source, target) = tokio::join!(
        context.open(connector, writer, Access::Check),
        context.open(connector, &context.target, Access::Check)
    );
    let source = source?;
    let target = target?;
    if source.identity == target.identity || target.primary.catalog.is_standby {
        return no_follower(place, &checked.findings);
    }
    checked.identity.clone_from(&target.identity);
    let mut survey = Survey {
        context,
        source,
        target,
        found: &mut checked.findings,
    };
    let moved = tokio::time::timeout_at(
        began + Depth::Catalogs.time_limit(),
        survey.catalogs(connector),
    );
    let moved = moved.await.map_err(|_| late(Depth::Catalogs))??;
    checked.databases = moved
        .iter()
        .filter_map(|name| survey.record(name))
        .collect();
    let compare = tokio::time::timeout_at(began + depth.time_limit(), survey.data(depth, &moved));
    compare.await.map_err(|_| late(depth))
}

/// Compares the target's rows with the writer's, and those of its standbys with the writer's standbys'.
fn compare_rows(context: &Context, writer: &ServerAddress) -> Vec<Finding> {
    let identity = |server: &ServerAddress| {
        let (_, facts) = context.members().find(|(member, _)| *member == server)?;
        facts.system_identifier.as_ref()
    };
    let standbys_of = |primary: &ServerAddress| {
        let is_beside = |server: &&ServerAddress| {
            *server != primary && identity(server).is_some_and(|own| Some(own) == identity(primary))
        };
        Vec::from_iter(
            context
                .members()
                .map(|(server, _)| server)
                .filter(is_beside),
        )
    };
    let mut models = standbys_of(writer);
    if models.contains(&&context.target) {
        return Vec::new();
    }
    if models.is_empty() {
        models.push(writer);
    }

    let tables = Tables::new(&context.server_tables, &context.domain.hostgroups());
    let mut found = tables.compare(&context.target, &[writer]);
    for standby in standbys_of(&context.target) {
        found.extend(tables.compare(standby, &models));
    }
    // A server that no node reaches may be a standby of the target, and would serve when it is back.
    let members = context.domain.members.iter();
    for server in members.map(|member| &member.address) {
        if identity(server).is_some() || *server == context.target {
            continue;
        }
        let differences = tables.compare(server, &models).into_iter();
        found.extend(differences.filter(|finding| finding.cause == Cause::Tls));
    }
    found
}

/// Refuses more databases than the checks handle.
pub(super) fn check_count(place: Place<'_>, databases: usize) -> Result<(), Finding> {
    if databases <= MAX_DATABASES {
        return Ok(());
    }
    let problem = format!("there are more than {MAX_DATABASES} databases");
    Err(place.advise(
        Cause::Setup,
        problem,
        "drop the databases that are not needed",
    ))
}

/// Refuses a target that cannot be a follower, unless the rules have done so in `found`.
fn no_follower(place: Place<'_>, found: &[Finding]) -> Result<(), Finding> {
    if found
        .iter()
        .any(|finding| finding.cause.level() == Level::Refuse)
    {
        return Ok(());
    }
    let problem = "it is not a primary with another system identifier than the current primary's";
    Err(place.advise(
        Cause::Setup,
        problem,
        "name the primary of the side that follows",
    ))
}

impl Survey<'_> {
    /// Runs all checks but `COMPARE`, and returns the databases that move.
    async fn catalogs(&mut self, connector: &ProbeConnector) -> Result<Vec<String>, Finding> {
        let context = self.context;
        let unchecked = |error| Place::of(&context.target).unchecked(error);
        let source = &self.source.primary;
        let target = &self.target.primary;
        self.found
            .extend([source, target].into_iter().flat_map(setup::server));
        if !(source.catalog.may_replicate && target.catalog.may_replicate) {
            return Ok(Vec::new());
        }
        self.found
            .extend(leftovers::physical(source, &context.standby_slots()));
        let moved = self.choose_databases().await?;
        let source = &self.source.primary;
        let target = &self.target.primary;
        self.found
            .extend(leftovers::logical(source, target, &moved));
        self.found.extend(setup::capacity(source, target, &moved));
        let old = self.source.side.main();
        let new = self.target.side.main();
        let basis = Basis::read(old, new, &context.users.names).await;
        let basis = basis.map_err(unchecked)?;
        let roles = basis.roles(old, new, [source.place(), target.place()]);
        self.found.extend(roles.await.map_err(unchecked)?);
        let sides = [&self.source.side, &self.target.side];
        let others = basis.other_databases(sides, [source, target], &moved, &context.equal_schemas);
        self.found.extend(others.await.map_err(unchecked)?);
        self.standbys(connector).await;
        for name in &moved {
            self.database(name, &basis).await?;
        }
        self.settings().await.map_err(unchecked)?;
        self.origins().await.map_err(unchecked)?;
        self.trial_mark(&moved).await;
        self.skipped_changes().await.map_err(unchecked)?;
        let source = &mut self.source;
        let target = &mut self.target;
        self.found
            .extend(clients::accounts(context, connector, source, target, &moved).await?);
        self.found
            .extend(clients::sessions(context, source, target, &moved).await?);
        Ok(moved)
    }

    /// The databases of both sides that have data or the subscription on either.
    async fn choose_databases(&mut self) -> Result<Vec<String>, Finding> {
        let place = Place::of(&self.context.target);
        let both =
            [&self.source, &self.target].map(|cluster| cluster.primary.catalog.databases.keys());
        let names = BTreeSet::from_iter(both.into_iter().flatten().cloned());
        check_count(place, names.len())?;
        let mut moved = Vec::new();
        for name in names {
            let (old, new) = tokio::join!(self.source.contents(&name), self.target.contents(&name));
            if self.moves(&name, [old?, new?]) {
                moved.push(name);
            }
        }
        if moved.is_empty() {
            let problem = "no database with tables or sequences can move";
            return Err(place.advise(
                Cause::Setup,
                problem,
                "make the target a copy of the source",
            ));
        }
        Ok(moved)
    }

    /// Whether the database `name` moves, given its `contents` on the source and on the target.
    fn moves(&mut self, name: &str, contents: [Option<Contents>; 2]) -> bool {
        let source = &self.source.primary;
        let target = &self.target.primary;
        let place = source.place().within(name);
        self.found.extend(
            contents[0]
                .iter()
                .flat_map(|contents| contents.losses(place)),
        );
        if self.context.keeps_open(&self.source.side, name) {
            for (primary, contents) in [source, target].into_iter().zip(contents) {
                let place = primary.place().within(name);
                self.found
                    .extend(contents.and_then(|contents| contents.misplaced(place)));
            }
            return false;
        }
        let is_needed = contents
            .iter()
            .flatten()
            .any(|contents| contents.has_data(name))
            || source
                .subscription(name)
                .or(target.subscription(name))
                .is_some();
        let lacking = match contents {
            [Some(_), Some(_)] => return is_needed,
            [None, _] => source,
            [_, None] => target,
        };
        let cause = if is_needed {
            Cause::Setup
        } else {
            Cause::Settings
        };
        let remedy = "copy and replicate the database like the others, unless it can be dropped";
        self.found.push(lacking.place().within(name).advise(
            cause,
            "it exists only on the other side",
            remedy,
        ));
        false
    }

    async fn database(&mut self, name: &str, basis: &Basis) -> Result<(), Finding> {
        let source = &self.source.primary;
        let target = &self.target.primary;
        self.found.extend(setup::database(source, target, name));
        let (old, new) = tokio::join!(self.source.side.visit(name), self.target.side.visit(name));
        let mut old = old.map_err(|error| source.place().unchecked(error))?;
        let mut new = new.map_err(|error| target.place().unchecked(error))?;
        let mut pair = Pair {
            name,
            source,
            target,
            on_source: &mut old,
            on_target: &mut new,
        };
        let unchecked = |error| target.place().within(name).unchecked(error);
        self.found
            .extend(pair.obstacles().await.map_err(unchecked)?);
        let schema = basis.database(&mut pair, &self.context.equal_schemas);
        self.found.extend(schema.await.map_err(unchecked)?);
        self.found.extend(pair.notes().await.map_err(unchecked)?);
        for (primary, connection) in [(source, &mut old), (target, &mut new)] {
            let place = primary.place().within(name);
            let found = functions::check(connection, place).await;
            self.found
                .extend(found.map_err(|error| place.unchecked(error))?);
        }
        self.collations(name, &mut old, &mut new).await?;
        tokio::join!(old.close(), new.close());
        Ok(())
    }

    async fn collations(
        &mut self,
        name: &str,
        on_source: &mut Connection,
        on_target: &mut Connection,
    ) -> Result<(), Finding> {
        let source = self.source.primary.place().within(name);
        let target = self.target.primary.place().within(name);
        let (old, new) = tokio::join!(Collations::read(on_source), Collations::read(on_target));
        let old = old.map_err(|error| source.unchecked(error))?;
        let new = new.map_err(|error| target.unchecked(error))?;
        let major = (self.target.primary.catalog.major).cmp(&self.source.primary.catalog.major);
        self.found.extend(old.of_source(source));
        self.found.extend(new.of_target(target, &old, major));
        if !new.has_versions() {
            return Ok(());
        }
        for standby in &self.target.standbys {
            let place = Place::of(standby.address());
            let unchecked = |error| place.unchecked(error);
            let mut connection = standby.visit(name).await.map_err(unchecked)?;
            let own = Collations::read(&mut connection).await.map_err(unchecked)?;
            connection.close().await;
            self.found.extend(own.of_standby(place.within(name)));
        }
        Ok(())
    }

    async fn skipped_changes(&mut self) -> Result<(), ExecutorError> {
        for subscription in subscriptions(self.target.side.main()).await? {
            if let Some(problem) = subscription.skipped_changes() {
                let remedy = format!(
                    "the subscriber's server log names the rows; correct them, or make a new copy. \
                     When COMPARE finds no difference, run here: SELECT pg_stat_reset_subscription_stats({})",
                    subscription.oid
                );
                let place = self.target.primary.place();
                self.found.push(place.advise(Cause::Data, problem, remedy));
            }
        }
        Ok(())
    }

    /// Connects to the standbys, and checks a managed domain's requirements on the target's side.
    async fn standbys(&mut self, connector: &ProbeConnector) {
        let context = self.context;
        for cluster in [&mut self.source, &mut self.target] {
            for (server, facts) in context.members() {
                if facts.in_recovery && facts.system_identifier.as_ref() == Some(&cluster.identity)
                {
                    match context.connect(connector, server, Access::Check).await {
                        Ok(side) => cluster.standbys.push(side),
                        Err(finding) => self.found.push(finding),
                    }
                }
            }
        }
        if !context.domain.is_managed() {
            return;
        }
        for side in [&mut self.target.side]
            .into_iter()
            .chain(&mut self.target.standbys)
        {
            let lacks = side.server.lacks(None).await;
            let place = Place::of(side.address());
            self.found
                .extend(lacks.as_ref().err().map(|error| place.unchecked(error)));
            for lack in lacks.into_iter().flatten().filter(|lack| lack.is_unmet()) {
                let cause = if lack.blocks() {
                    Cause::Setup
                } else {
                    Cause::Settings
                };
                self.found.push(match lack.remedy {
                    Remedy::AccountSql(sql) => {
                        Place::of(&context.target)
                            .within("postgres")
                            .mend(cause, lack.problem, sql)
                    }
                    other => place.advise(cause, lack.problem, other.to_string()),
                });
            }
        }
    }

    async fn settings(&mut self) -> Result<(), ExecutorError> {
        let source = self.source.side.main();
        let target = self.target.side.main();
        let old = Settings::of_pgsql(source, Scope::Tuning).await?;
        let new = Settings::of_pgsql(target, Scope::Tuning).await?;
        let differences = new.differences(&old);
        let of_servers = differences
            .iter()
            .map(|difference| format!("its setting {difference}"));
        let unread = (!old.is_complete() || !new.is_complete())
            .then(|| "the servers' settings were not compared".to_owned());
        let of_databases =
            objects::compare(source, target, include_str!("sql/settings.sql")).await?;
        let of_databases = of_databases.iter().map(objects::Difference::problem);
        let place = self.target.primary.place();
        let remedy = "make both sides equal, unless the difference is intended";
        let problems = of_servers.chain(unread).chain(of_databases);
        (self.found).extend(problems.map(|problem| place.advise(Cause::Settings, problem, remedy)));
        Ok(())
    }

    /// A reverse subscription that has followed an earlier copy skips all changes up to that copy's
    /// position. By default only superusers may read the position.
    async fn origins(&mut self) -> Result<(), ExecutorError> {
        let rights = "SELECT quote_ident(current_user) AS account, \
            has_table_privilege('pg_replication_origin_status', 'SELECT') \
            AND has_function_privilege('pg_show_replication_origin_status()', 'EXECUTE') AS may_read";
        let rights = self.source.side.main().row(rights).await?;
        if !rights.is_on("may_read") {
            let problem = "the failover user may not read the subscriptions' positions; \
                one that has followed an earlier copy would skip changes on the way back";
            let sql = format!(
                "GRANT SELECT ON pg_replication_origin_status TO {0}; \
                 GRANT EXECUTE ON FUNCTION pg_show_replication_origin_status() TO {0}",
                rights.text("account")
            );
            let place = self.source.primary.place().within("postgres");
            self.found.push(place.mend(Cause::Settings, problem, sql));
            return Ok(());
        }
        let end = "SELECT pg_current_wal_lsn() - '0/0' AS bytes";
        let end: u64 = self.target.side.main().row(end).await?.number("bytes")?;
        let ahead = format!(
            "SELECT datname FROM pg_subscription AS s JOIN pg_database AS d ON d.oid = subdbid \
             JOIN pg_replication_origin_status ON external_id = 'pg_' || s.oid \
             WHERE subname = '{NAME}' AND NOT subenabled AND remote_lsn - '0/0' > {end}"
        );
        for row in self.source.side.main().rows(&ahead).await? {
            let place = self.source.primary.place().within(row.text("datname"));
            let problem =
                "the subscription has followed another copy, so the way back would skip changes";
            self.found.push(place.advise(
                Cause::Setup,
                problem,
                "drop the subscription, and create it anew",
            ));
        }
        Ok(())
    }

    async fn trial_mark(&mut self, moved: &[String]) {
        let names = self.following(moved);
        let timeout = self.context.timeout.min(self.context.patience());
        let source = self.source.side.main();
        let target = self.target.side.main();
        let place = self.target.primary.place();
        match mark(source, target, &names, timeout).await {
            Ok(()) => {}
            Err(ExecutorError::Finding(stopped)) => {
                let remedy = "read the error in that log and remove its cause; the subscriber then \
                    goes on by itself. If the change can never be applied, make a new copy";
                self.found
                    .push(place.advise(stopped.cause, stopped.text, remedy));
            }
            Err(error) => {
                let remedy = "see whether follower_lag_bytes shrinks in SHOW FAILOVER STATUS; if \
                    not, look on the target for a lock, and for errors in its server log";
                self.found.push(place.advise(Cause::Lag, error, remedy));
            }
        }
    }

    /// The databases among `moved` that have an enabled subscription and its slot.
    fn following(&self, moved: &[String]) -> Vec<String> {
        let follows = |name: &&String| {
            setup::forward(&self.source.primary, &self.target.primary, name).is_none()
        };
        moved.iter().filter(follows).cloned().collect()
    }

    /// The notes come first, so that no cap hides that data was not compared.
    async fn data(&mut self, depth: Depth, moved: &[String]) {
        let place = Place::of(&self.context.target);
        let lags = self.found.iter().any(|finding| finding.cause == Cause::Lag);
        let remedy = if depth == Depth::Catalogs {
            let server = quote::string(&place.server.to_string());
            format!(
                "FAILOVER PREPARE {} TO {server} COMPARE",
                self.context.domain.id.in_sql()
            )
        } else if lags || moved.is_empty() || self.following(moved) != moved {
            "let the target follow in every database, and compare again".into()
        } else {
            let found = data::compare(&mut self.source.side, &mut self.target.side, moved).await;
            self.found.splice(..0, found);
            return;
        };
        self.found.insert(
            0,
            place.advise(Cause::Settings, "the data was not compared", remedy),
        );
    }

    /// The entry of the database `name` in the cutover's record.
    fn record(&self, name: &str) -> Option<(String, cutover::Database)> {
        let database = cutover::Database {
            limit: self.source.primary.catalog.databases.get(name)?.limit,
            forward_slot: self.target.primary.slot_name(name)?.into(),
            reverse_slot: self.source.primary.slot_name(name)?.into(),
        };
        Some((name.into(), database))
    }
}
