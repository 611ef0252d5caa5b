//! Reads the stored code of MySQL and MariaDB, one schema at a time.
//!
//! A schema is read when a statement needs it (`demand`), together with the schemas that its code
//! uses. The server's counters of DDL name no schema (`changes`), so after they have moved, a *sweep*
//! goes through all schemas in use, as fast as the budget allows.
//!
//! `information_schema` silently omits the objects that an account has no privileges for. So the
//! results of the monitor and of a client are merged, and a schema is verified only if one of the
//! two accounts certainly sees its triggers.

pub(super) mod changes;
pub(super) mod ddl;
pub(super) mod demand;
pub(super) mod grants;
mod objects;
mod queries;
mod visibility;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorumsql_wire::sql::NameKey;

use self::changes::Due;
use self::objects::SchemaCode;
use self::queries::{Account, DEFAULTS, Hashes, TRIGGERS, hash_rows};
use super::accounts::{AccountKind, Accounts, Failure};
use super::budget::Priority;
use super::catalog::Catalog;
use super::quota::Quota;
use super::reader::{PollState, ReadResult, judge_off_worker};
use super::source::CatalogSource;
use super::verdicts::Attempt;

/// The time after which an attempt begins no further wanted schema, and publishes what it has.
const WANTED_TIME: Duration = Duration::from_millis(100);
/// The longest part of a sweep in one attempt.
const SWEEP_TIME: Duration = Duration::from_millis(500);
/// The shortest time between two parts of a sweep, if statements wait for the attempts.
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
    /// No schema in use waits for the sweep.
    pub(super) is_settled: bool,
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

/// Reads the schemas that statements wait for, and continues the sweep.
pub(super) async fn read(
    accounts: &mut Accounts<'_>,
    poll_state: &mut PollState,
    quota: &Quota,
    attempt: &Attempt,
) -> Result<ReadResult, Failure> {
    let PollState {
        changes,
        mysql: schemas,
        ..
    } = poll_state;
    let wanted = {
        let demand = &mut accounts.database.state.lock().demand;
        for name in demand.changed.drain() {
            schemas.note_changed(name);
        }
        demand.wanted()
    };
    changes.poll(accounts).await?;
    let due = changes.take_due(Instant::now());
    schemas.must_list |= due == Due::Read;
    schemas.is_list_urgent |= schemas.accounts.is_empty();
    schemas
        .listed
        .values_mut()
        .for_each(|listed| listed.due = listed.due.max(due));

    let result = match schemas.serve(accounts, &wanted, quota, attempt).await {
        // If the monitor is refused since the last list, the next list has only the client.
        Err(Failure::Denied(_)) if !schemas.is_list_urgent => {
            schemas.must_list = true;
            schemas.is_list_urgent = true;
            schemas.serve(accounts, &wanted, quota, attempt).await
        }
        result => result,
    };
    // The monitor's connection is enough to detect changes.
    if schemas
        .accounts
        .iter()
        .any(|account| account.who == AccountKind::Monitor)
    {
        accounts.close(AccountKind::Client);
    }
    result
}

/// Reads all schemas that the monitor or the client sees, for a survey.
pub(super) async fn read_once(source: &mut impl CatalogSource) -> Result<Catalog, Failure> {
    let monitor = Account::read(source, AccountKind::Monitor).await;
    let mut accounts = Vec::from_iter(monitor.ok());
    if !accounts.iter().any(Account::serves_everybody) {
        match Account::read(source, AccountKind::Client).await {
            Err(failure) if accounts.is_empty() => return Err(failure),
            client => accounts.extend(client.ok()),
        }
    }
    let names = accounts.iter().flat_map(|account| &account.schemas);
    let mut read = Vec::new();
    for name in names.collect::<BTreeSet<_>>() {
        let mut rows = Vec::new();
        for account in &accounts {
            let mut own = account.read_schema(source, name).await?;
            account.restore_bodies(source, &mut own).await?;
            rows.push(own);
        }
        read.push(Arc::new(SchemaCode::new(name.clone(), &accounts, &rows)));
    }
    Ok(objects::catalog(&accounts, &read))
}

impl Schemas {
    async fn serve(
        &mut self,
        accounts: &mut Accounts<'_>,
        wanted: &[NameKey],
        quota: &Quota,
        attempt: &Attempt,
    ) -> Result<ReadResult, Failure> {
        let is_overdue = self
            .last_sweep
            .is_none_or(|last| last.elapsed() >= SWEEP_INTERVAL);
        let sweeps = (wanted.is_empty() || is_overdue) && quota.admits(Priority::Routine);
        let is_unlisted = |name: &NameKey| self.named(*name).next().is_none();
        if self.must_list && (sweeps || self.is_list_urgent || wanted.iter().any(is_unlisted)) {
            self.list(accounts).await?;
        }
        let mut result = ReadResult::default();
        let began = Instant::now();
        for (at, name) in wanted.iter().enumerate() {
            if at > 0 && began.elapsed() >= WANTED_TIME {
                result.postponed.extend(&wanted[at..]);
                break;
            }
            while let Some(id) = self.outdated(vec![*name]).pop() {
                self.refresh(accounts, &id).await?;
            }
        }
        self.is_settled = false;
        if sweeps {
            attempt.charge(quota, attempt.priority, std::mem::take(&mut accounts.spent));
            let time = if wanted.is_empty() {
                SWEEP_TIME
            } else {
                WANTED_TIME
            };
            self.sweep(accounts, &result.postponed, time).await?;
            attempt.charge(
                quota,
                Priority::Routine,
                std::mem::take(&mut accounts.spent),
            );
        }
        if self.news != News::None {
            while let Some(id) = self.unread_dependency() {
                self.refresh(accounts, &id).await?;
            }
            let readers = Arc::clone(&self.accounts);
            let read: Vec<_> = self
                .listed
                .values()
                .filter_map(|listed| listed.code.clone())
                .collect();
            let judge = move || objects::catalog(&readers, &read);
            let catalog = judge_off_worker(accounts.catalogs, judge).await?;
            // Only a missing grant may leave a schema unverified, and the monitor may have it.
            if let Some(text) = accounts.monitor_crowded_out()
                && catalog.sees_less_than(&accounts.database.state.lock().catalog)
            {
                return Err(Failure::Full(text.into()));
            }
            result.catalog = Some(catalog);
            result.has_only_unused_code = std::mem::take(&mut self.news) == News::UnusedCode;
        }
        Ok(result)
    }

    /// Refreshes the schemas in use that were checked longest ago, for about this `time`.
    async fn sweep(
        &mut self,
        accounts: &mut Accounts<'_>,
        postponed: &HashSet<NameKey>,
        time: Duration,
    ) -> Result<(), Failure> {
        let began = *self.last_sweep.insert(Instant::now());
        let in_use = accounts.database.state.lock().demand.in_use();
        let mut outdated = self.outdated(in_use);
        outdated.retain(|(name, _)| !postponed.contains(name));
        outdated.sort_by_cached_key(|id| self.listed[id].checked);
        for id in outdated {
            self.refresh(accounts, &id).await?;
            if began.elapsed() >= time {
                return Ok(());
            }
        }
        self.is_settled = postponed.is_empty();
        Ok(())
    }

    async fn list(&mut self, accounts: &mut Accounts<'_>) -> Result<(), Failure> {
        let newest = Account::read_all(accounts).await?;
        self.must_list = false;
        self.is_list_urgent = false;
        if newest == *self.accounts {
            return Ok(());
        }
        let is_new = !self.accounts.is_empty();
        let names: BTreeSet<_> = newest.iter().flat_map(|account| &account.schemas).collect();
        let mut before = std::mem::take(&mut self.listed);
        for name in names {
            let id = (NameKey::of(name.as_bytes()), name.clone());
            let listed = before.remove(&id).unwrap_or(Listed {
                is_new,
                ..Listed::default()
            });
            self.listed.insert(
                id,
                Listed {
                    due: Due::Read,
                    ..listed
                },
            );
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
                let code = judge_off_worker(accounts.catalogs, scan).await?;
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

    /// A schema that the code of another uses, and without which that code cannot be judged.
    fn unread_dependency(&self) -> Option<Id> {
        let used = self
            .listed
            .values()
            .flat_map(|listed| &listed.code)
            .flat_map(|code| &code.uses);
        let mut used = used.flat_map(|name| self.named(*name));
        used.find(|(_, listed)| listed.code.is_none())
            .map(|(id, _)| id.clone())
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
        for (
            account,
            &Hashes {
                triggers, defaults, ..
            },
        ) in readers.iter().zip(&self.hashes)
        {
            let checks = [
                (TRIGGERS, triggers, !code.is_inert && triggers != 0),
                (
                    DEFAULTS,
                    defaults,
                    self.due == Due::CheckAfterAlter || defaults != 0,
                ),
            ];
            for (sql, known, is_needed) in checks {
                if is_needed && hash_rows(&account.query(accounts, sql, name).await?) != known {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }
}
