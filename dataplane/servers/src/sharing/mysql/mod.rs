//! Reads the stored code of MySQL and MariaDB, one schema at a time.
//!
//! A schema is read when a statement needs it (`demand`), together with the schemas that its code
//! uses. The server's counters of DDL name no schema (`changes`), so after they have moved, a *sweep*
//! goes through all schemas in use, as fast as the budget allows.
//!
//! `information_schema` silently omits the objects that an account has no privileges for. So the
//! results of the monitor and of a client are merged, and a schema is verified only if one of the
//! two accounts certainly sees its triggers.

mod changes;
pub(super) mod ddl;
pub(super) mod demand;
pub(super) mod grants;
mod logins;
mod objects;
mod queries;
mod visibility;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::mem::take;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorumsql_wire::sql::NameKey;

pub(super) use self::changes::ChangeDetector;
use self::changes::Due;
use self::objects::SchemaCode;
use self::queries::{Account, DEFAULTS, Hashes, SchemaRows, TRIGGERS, hash_rows};
use super::accounts::{AccountKind, Accounts, Failure};
use super::budget::Priority;
use super::catalog::Catalog;
use super::quota::Snapshot;
use super::reader::{ReadResult, Visit};
use super::verdicts::Attempt;

/// The time after which an attempt begins no further wanted schema, and publishes what it has.
const WANTED_TIME: Duration = Duration::from_millis(100);
/// The longest part of a sweep in one attempt.
const SWEEP_TIME: Duration = Duration::from_millis(500);
/// The shortest time between two parts of a sweep, if statements need the attempts.
const SWEEP_INTERVAL: Duration = Duration::from_secs(2);

/// A schema's name, behind its key.
type Id = (NameKey, String);

/// A reader's knowledge of a server's schemas.
#[derive(Default)]
pub(super) struct Schemas {
    accounts: Arc<Vec<Account>>,
    /// The accounts or their schemas may have changed.
    must_list: bool,
    /// The next list cannot wait for a sweep.
    is_list_urgent: bool,
    listed: BTreeMap<Id, Listed>,
    /// The difference to the catalog that was published last.
    news: News,
    last_sweep: Option<Instant>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
enum News {
    #[default]
    None,
    /// See [`ReadResult::has_only_unused_code`].
    UnusedCode,
    Changes,
}

#[derive(Default)]
struct Listed {
    code: Option<Arc<SchemaCode>>,
    /// One for each account.
    hashes: Vec<Hashes>,
    due: Due,
    checked: Option<Instant>,
    /// The schema is newer than the first list, so statements may have taken its name for an alias.
    is_new: bool,
}

/// Reads the schemas that statements need, and continues the sweep.
pub(super) async fn read(
    visit: &mut Visit<'_>,
    attempt: &mut Attempt,
) -> Result<ReadResult, Failure> {
    let asked = Instant::now();
    let schemas = &mut visit.memory.schemas;
    let wanted = {
        let demand = &mut visit.reader.state().demand;
        for name in demand.changed.drain() {
            schemas.note_changed(name);
        }
        demand.wanted()
    };
    let due = visit.memory.changes.poll(&mut visit.accounts).await?;
    schemas.must_list |= due == Due::Read;
    schemas.is_list_urgent |= schemas.accounts.is_empty();
    for listed in schemas.listed.values_mut() {
        listed.due = listed.due.max(due);
    }

    let mut result = serve(visit, &wanted, asked, attempt).await;
    // If the monitor is refused since the last list, the next list has only the client.
    if matches!(result, Err(Failure::Denied(_))) && !visit.memory.schemas.is_list_urgent {
        visit.memory.schemas.must_list = true;
        visit.memory.schemas.is_list_urgent = true;
        result = serve(visit, &wanted, asked, attempt).await;
    }
    let schemas = &visit.memory.schemas;
    // The monitor's connection is enough to detect changes.
    if (schemas.accounts.iter()).any(|account| account.who == AccountKind::Monitor) {
        visit.accounts.close(AccountKind::Client);
    }
    result
}

/// Reads all schemas that the monitor or the client sees, for a survey.
pub(super) async fn read_all(accounts: &mut Accounts<'_>) -> Result<Catalog, Failure> {
    let mut schemas = Schemas::default();
    schemas.list(accounts).await?;
    for id in Vec::from_iter(schemas.listed.keys().cloned()) {
        schemas.refresh(accounts, &id).await?;
    }
    schemas.judge(accounts).await
}

/// See [`CatalogSurvey::missing_grant`](super::CatalogSurvey::missing_grant).
pub(super) async fn missing_grant(accounts: &mut Accounts<'_>) -> Option<String> {
    let all = Account::read_all(accounts).await.ok()?;
    let client = all
        .iter()
        .find(|account| account.who == AccountKind::Client)?;
    let no_rows = Vec::from_iter(all.iter().map(|_| SchemaRows::default()));
    (client.schemas.iter())
        .find_map(|name| SchemaCode::new(name.clone(), &all, &no_rows).missing_grant())
}

/// Does the work that is due after the poll that was `asked` at this time.
async fn serve(
    visit: &mut Visit<'_>,
    wanted: &[NameKey],
    asked: Instant,
    attempt: &mut Attempt,
) -> Result<ReadResult, Failure> {
    let schemas = &mut visit.memory.schemas;
    let accounts = &mut visit.accounts;
    let is_overdue = (schemas.last_sweep).is_none_or(|last| last.elapsed() >= SWEEP_INTERVAL);
    let sweeps = (wanted.is_empty() || is_overdue) && visit.quota.admits(Priority::Routine);
    let is_unlisted = |name: &NameKey| schemas.named(*name).next().is_none();
    if schemas.must_list && (sweeps || schemas.is_list_urgent || wanted.iter().any(is_unlisted)) {
        schemas.list(accounts).await?;
    }
    let mut result = ReadResult::default();
    let began = Instant::now();
    for (at, name) in wanted.iter().enumerate() {
        if at > 0 && began.elapsed() >= WANTED_TIME {
            result.postponed.extend(&wanted[at..]);
            break;
        }
        while let Some(id) = schemas.outdated(vec![*name]).pop() {
            schemas.refresh(accounts, &id).await?;
        }
    }
    let mut is_swept = false;
    if sweeps {
        attempt.charge(visit.quota, attempt.priority, take(&mut accounts.spent));
        let time = if wanted.is_empty() {
            SWEEP_TIME
        } else {
            WANTED_TIME
        };
        let in_use = visit.reader.state().demand.in_use();
        let mut outdated = schemas.outdated(in_use);
        outdated.retain(|(name, _)| !result.postponed.contains(name));
        is_swept = schemas.sweep(accounts, outdated, time).await? && result.postponed.is_empty();
        attempt.charge(visit.quota, Priority::Routine, take(&mut accounts.spent));
    }
    if schemas.news != News::None {
        let catalog = schemas.judge(accounts).await?;
        // Only a missing grant may leave a schema unverified, and the monitor may have it.
        if let Some(full) = accounts.monitor_crowded_out()
            && catalog.sees_less_than(&visit.reader.state().catalog)
        {
            return Err(full);
        }
        result.catalog = Some(catalog);
        result.has_only_unused_code = schemas.news == News::UnusedCode;
    }
    let changes = &mut visit.memory.changes;
    let is_for_everybody = schemas.accounts.iter().any(Account::serves_everybody);
    result.accounts = changes.logins.check(accounts, is_for_everybody).await;
    // Only now: an attempt may be given up at any wait, and the next must then bring the catalog.
    schemas.news = News::None;
    let mut counters = Snapshot::new(visit.quota, asked, changes.counters());
    counters.end = changes.settled_until();
    attempt.snapshot = (is_swept && counters.end.is_some()).then_some(counters);
    Ok(result)
}

impl Schemas {
    /// Refreshes the `outdated` schemas that were checked longest ago. Returns `false` if `time` is up.
    async fn sweep(
        &mut self,
        accounts: &mut Accounts<'_>,
        mut outdated: Vec<Id>,
        time: Duration,
    ) -> Result<bool, Failure> {
        let began = *self.last_sweep.insert(Instant::now());
        outdated.sort_by_cached_key(|id| self.listed[id].checked);
        for id in outdated {
            self.refresh(accounts, &id).await?;
            if began.elapsed() >= time {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Makes a catalog of the schemas that have been read, and of those that their code uses.
    async fn judge(&mut self, accounts: &mut Accounts<'_>) -> Result<Catalog, Failure> {
        while let Some(id) = self.unread_dependency() {
            self.refresh(accounts, &id).await?;
        }
        let readers = Arc::clone(&self.accounts);
        let read: Vec<_> = self.codes().cloned().collect();
        let judge = move || objects::catalog(&readers, &read);
        accounts.judge(judge).await
    }

    async fn list(&mut self, accounts: &mut Accounts<'_>) -> Result<(), Failure> {
        let newest = Account::read_all(accounts).await?;
        self.must_list = false;
        self.is_list_urgent = false;
        if newest == *self.accounts {
            return Ok(());
        }
        let names: BTreeSet<_> = newest.iter().flat_map(|account| &account.schemas).collect();
        self.listed.retain(|(_, name), _| names.contains(name));
        for name in names {
            let id = (NameKey::of(name.as_bytes()), name.clone());
            let unread = Listed {
                is_new: !self.accounts.is_empty(),
                ..Listed::default()
            };
            self.listed.entry(id).or_insert(unread).due = Due::Read;
        }
        self.accounts = Arc::new(newest);
        self.news = News::Changes;
        Ok(())
    }

    /// Does the work that is due for one schema.
    async fn refresh(&mut self, accounts: &mut Accounts<'_>, id: &Id) -> Result<(), Failure> {
        let Some(listed) = self.listed.get_mut(id) else {
            return Ok(());
        };
        let name = id.1.clone();
        if !listed.is_unchanged(accounts, &self.accounts, &name).await? {
            let mut rows = Vec::new();
            for account in &*self.accounts {
                rows.push(account.read_schema(accounts, &name).await?);
            }
            let hashes: Vec<_> = rows.iter().map(|rows| rows.hashes).collect();
            if hashes != listed.hashes {
                for (account, rows) in self.accounts.iter().zip(&mut rows) {
                    account.restore_bodies(accounts, rows).await?;
                }
                let readers = Arc::clone(&self.accounts);
                let scan = move || SchemaCode::new(name, &readers, &rows);
                let code = accounts.judge(scan).await?;
                let was_used = listed.code.replace(Arc::new(code)).is_some() || listed.is_new;
                self.news = self.news.max(if was_used {
                    News::Changes
                } else {
                    News::UnusedCode
                });
                listed.hashes = hashes;
            }
        }
        listed.due = Due::Nothing;
        listed.checked = Some(Instant::now());
        Ok(())
    }

    fn note_changed(&mut self, name: NameKey) {
        // The DDL may be a grant, or lead into a new schema.
        self.is_list_urgent = true;
        let from = self.listed.range_mut((name, String::new())..);
        from.take_while(|((key, _), _)| *key == name)
            .for_each(|(_, listed)| listed.due = Due::Read);
    }

    fn named(&self, name: NameKey) -> impl Iterator<Item = (&Id, &Listed)> {
        (self.listed.range((name, String::new())..)).take_while(move |((key, _), _)| *key == name)
    }

    /// The schemas with due work among those with these `names`, and those that their code uses.
    fn outdated(&self, mut names: Vec<NameKey>) -> Vec<Id> {
        let mut seen = HashSet::new();
        let mut outdated = Vec::new();
        while let Some(name) = names.pop() {
            if !seen.insert(name) {
                continue;
            }
            for (id, listed) in self.named(name) {
                outdated.extend((listed.due != Due::Nothing).then(|| id.clone()));
                names.extend(listed.code.iter().flat_map(|code| &code.uses));
            }
        }
        outdated
    }

    fn codes(&self) -> impl Iterator<Item = &Arc<SchemaCode>> {
        self.listed.values().flat_map(|listed| &listed.code)
    }

    /// A schema that the code of another uses, and without which that code cannot be judged.
    fn unread_dependency(&self) -> Option<Id> {
        let names = self.codes().flat_map(|code| &code.uses);
        let mut used = names.flat_map(|name| self.named(*name));
        let (id, _) = used.find(|(_, listed)| listed.code.is_none())?;
        Some(id.clone())
    }
}

impl Listed {
    /// Whether a check shows that DDL on tables has not changed the verdict. Only triggers and
    /// defaults belong to a table.
    async fn is_unchanged(
        &self,
        accounts: &mut Accounts<'_>,
        readers: &[Account],
        name: &str,
    ) -> Result<bool, Failure> {
        let Some(code) = self.code.as_ref().filter(|_| self.due < Due::Read) else {
            return Ok(false);
        };
        for (account, known) in readers.iter().zip(&self.hashes) {
            let has_triggers = !code.is_inert && known.triggers != 0;
            let may_have_defaults = self.due == Due::CheckAfterAlter || known.defaults != 0;
            for (sql, hash, is_needed) in [
                (TRIGGERS, known.triggers, has_triggers),
                (DEFAULTS, known.defaults, may_have_defaults),
            ] {
                if is_needed && hash_rows(&account.query(accounts, sql, name).await?) != hash {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }
}
