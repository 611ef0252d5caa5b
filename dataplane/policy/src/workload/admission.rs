//! Admission control as a session sees it.
//!
//! A statement's [`Ticket`] owns its place in the queue, and later its slot: its right to run under
//! the limits. Dropping the ticket releases either, however the statement or session ends.

use std::cell::RefCell;
use std::collections::HashMap;
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::origin::Origin;
use quorumsql_config::workload::{Account, Class, Criteria, WorkloadConfig};
use quorumsql_io::driver;
use quorumsql_io::ticker::micros;
use quorumsql_observe::stats::classes::{ClassCells, WorkerClasses};
use quorumsql_servers::pool::WorkerResources;
use quorumsql_types::{HostgroupId, Protocol};
use quorumsql_wire::sql::{
    Effects, MysqlCommand, MysqlSet, StatementClass, StatementFacts, Transaction,
};

use super::gate::{Grant, Outcome, Queued};
use super::policy::Policy;
use super::refusal::{Cause, Refusal, Verdict};
use super::{Side, Workload};

/// The size at which a worker's cache of accounts is cleared.
const MAX_ACCOUNTS: usize = 4096;

/// The resources that a session holds when its statement asks for admission.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SessionHolds {
    /// The session holds nothing that other sessions could be waiting for.
    Nothing,
    /// The session's transaction has only read. A search needs a slot, but waits only briefly: DDL
    /// may wait for this session's table locks, and the holders of the slots for that DDL. For
    /// other statements, this is like [`Self::Locks`].
    ReadLocks,
    /// The session has written or taken locks. The statement counts against the limits but is
    /// neither queued nor shed, because the statements that hold the slots may be waiting for this
    /// session.
    Locks,
    /// The session's transaction already has a slot that covers all of its statements.
    TransactionSlot,
}

/// The admission decision that [`Ticket::enter`] returns.
pub enum Entry {
    /// Run the statement.
    Run,
    /// Run the statement in this hostgroup instead, after asking for admission there.
    Divert(HostgroupId),
    /// Await [`Ticket::turn`].
    Wait,
    /// Answer with this error.
    Refuse(Box<Refusal>),
}

/// The admission state of a statement that a limit, a tenant or a breaker may apply to.
#[derive(Debug)]
pub struct Ticket {
    class: Class,
    digest: u64,
    /// The statement is a similarity search by its text or by its class.
    searches: bool,
    /// The statement is a read that a limit may divert to replicas.
    pub may_divert: bool,
    span: Span,
    /// The statement has given back a slot unused.
    has_withdrawn: bool,
    /// The deadline of the first wait for a slot after a withdrawal. Later waits share it.
    deadline: Option<u64>,
    state: State,
}

/// How long a slot is kept.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Span {
    Statement,
    /// From a prepare or Bind in a transaction to the end of that statement's first execution,
    /// which cannot be queued. Ends early if the client is idle for [`Ticket::EXECUTION_LIMIT`].
    Execution,
    /// For the whole transaction. Used when the BEGIN's class may be shed, because the later
    /// statements cannot be queued.
    Transaction,
}

#[derive(Debug)]
enum State {
    New,
    Waiting(Wait),
    /// The slot is `None` if no limit applies, or if the transaction's slot covers the statement.
    Admitted(Option<Slot>),
}

/// One worker's handle to admission control and to its per-class counters.
pub struct WorkerAdmission {
    worker: Rc<WorkerResources>,
    workload: Arc<Workload>,
    classes: [WorkerClasses; 2],
    accounts: [Accounts; 2],
}

impl WorkerAdmission {
    /// `workload` is shared by all workers.
    #[must_use]
    pub fn new(worker: Rc<WorkerResources>, workload: Arc<Workload>) -> Self {
        Self {
            worker,
            workload,
            classes: Default::default(),
            accounts: Default::default(),
        }
    }

    /// This worker's counters for a class in a hostgroup.
    #[inline(never)]
    pub fn class_cells(
        &self,
        protocol: Protocol,
        class: Class,
        hostgroup: HostgroupId,
    ) -> Arc<ClassCells> {
        let registry = &self.workload.side(protocol).classes;
        self.classes[protocol.index()].cells(registry, class, hostgroup)
    }
}

/// A worker's handle to the gate of one protocol.
#[derive(Clone)]
struct GateHandle {
    admission: Rc<WorkerAdmission>,
    protocol: Protocol,
}

impl GateHandle {
    fn side(&self) -> &Side {
        self.admission.workload.side(self.protocol)
    }
}

impl fmt::Debug for GateHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.protocol.fmt(f)
    }
}

#[derive(Debug)]
struct Slot {
    handle: GateHandle,
    /// `None` only while the slot is being released.
    grant: Option<Grant>,
}

impl Drop for Slot {
    fn drop(&mut self) {
        if let Some(grant) = self.grant.take() {
            self.handle.side().gate.lock().release(grant, micros());
        }
    }
}

#[derive(Debug)]
struct Wait {
    handle: GateHandle,
    hostgroup: HostgroupId,
    cells: Arc<ClassCells>,
    queued: Queued,
    is_answered: bool,
}

impl Wait {
    async fn answer(&mut self) -> Option<Result<Grant, Cause>> {
        loop {
            let pause = self.handle.side().gate.lock().poll(&self.queued, micros());
            tokio::select! {
                biased;
                answer = &mut self.queued.answer => {
                    self.is_answered = true;
                    return answer.ok();
                }
                () = driver::sleep(pause.unwrap_or_default()) => {}
            }
        }
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        self.cells.queued.sub(1);
        if !self.is_answered {
            let mut gate = self.handle.side().gate.lock();
            gate.leave(&mut self.queued, micros());
        }
    }
}

/// Whether a statement is real work for a server, and so needs admission. Plain settings are
/// exempt, and so are statements such as COMMIT: a session must be able to finish its work.
fn needs_admission(facts: &StatementFacts) -> bool {
    let is_setting = matches!(
        facts.command.as_deref(),
        Some(MysqlCommand::Set(MysqlSet::Settings(_)))
    );
    // Detects a subquery or a call, but not the `CONCAT(@@sql_mode, …)` that drivers send at login.
    let computes = || {
        facts.effects.contains(Effects::CALLS_UNKNOWN)
            || (facts.names_table || !is_setting) && facts.digest_text.contains(&b'(')
    };
    facts.workload != Class::Oltp
        || match facts.class {
            StatementClass::Empty | StatementClass::Use | StatementClass::Kill => false,
            StatementClass::Transaction(kind) => matches!(kind, Transaction::Begin { .. }),
            StatementClass::Set => computes(),
            StatementClass::Neutral => computes() || ["FETCH", "MOVE"].contains(&&*facts.verb()),
            _ => true,
        }
}

impl Ticket {
    /// How long a slot is kept for an idle client to execute the statement that it has prepared.
    pub const EXECUTION_LIMIT: Duration = Duration::from_millis(500);

    /// Returns `None` if the statement needs no admission.
    pub fn new(config: &WorkloadConfig, class: Class, facts: &StatementFacts) -> Option<Box<Self>> {
        (config.concerns(class) && needs_admission(facts)).then(|| {
            let only_begins = facts.begins() && facts.statements == 1;
            Box::new(Self {
                class,
                digest: facts.digest,
                searches: facts.workload == Class::Vector || class == Class::Vector,
                may_divert: false,
                span: if only_begins && class.may_be_shed() {
                    Span::Transaction
                } else {
                    Span::Statement
                },
                has_withdrawn: false,
                deadline: None,
                state: State::New,
            })
        })
    }

    /// Combines the ticket of a deferred BEGIN with that of the transaction's first statement
    /// (`own`), so that both are admitted together. `runs` is false if the statement is only being
    /// prepared.
    #[inline(never)]
    pub fn of_first_statement(
        begin: Option<&Self>,
        own: Option<Box<Self>>,
        runs: bool,
    ) -> Option<Box<Self>> {
        let Some(mut own) = own else {
            let state = State::New;
            return begin.map(|begin| Box::new(Self { state, ..*begin }));
        };
        if begin.is_some_and(|begin| begin.covers(own.class)) {
            own.span = Span::Transaction;
        } else if !runs {
            own.span = Span::Execution;
        }
        Some(own)
    }

    /// The statement's workload class.
    pub fn class(&self) -> Class {
        self.class
    }

    /// Whether the statement needs a slot even with [`SessionHolds::ReadLocks`].
    pub fn is_search(&self) -> bool {
        self.searches && self.class.may_be_shed()
    }

    /// Whether the open transaction keeps the slot after the statement is answered.
    pub fn outlasts_statement(&self) -> bool {
        self.span != Span::Statement
    }

    /// Whether the slot also covers the transaction's other statements of `class`.
    pub fn covers(&self, class: Class) -> bool {
        self.outlasts_statement() && self.class == class
    }

    /// Whether the slot is kept for a statement that has not been executed yet.
    pub fn awaits_execution(&self) -> bool {
        self.span == Span::Execution
    }

    /// Keeps the slot for a statement that is bound now and executed by a later batch.
    pub fn keep_for_execution(&mut self) {
        if self.span == Span::Statement {
            self.span = Span::Execution;
        }
    }

    /// Takes over the slot that the transaction has `kept` since this statement was prepared.
    pub fn take_over(&mut self, kept: &mut Option<Box<Self>>) {
        let is_own =
            |kept: &mut Box<Self>| kept.span == Span::Execution && kept.digest == self.digest;
        if let Some(kept) = kept.take_if(is_own) {
            self.state = kept.state;
        } else if self.is_search() {
            // The search would otherwise wait for its own session.
            kept.take_if(|kept| kept.awaits_execution() && !kept.covers(self.class));
        }
    }

    /// A sort key for the tickets of a batch. The greatest is the statement that limits restrict
    /// most.
    pub fn weight(&self, config: &WorkloadConfig) -> impl Ord + use<> {
        let is_named = (config.limits.iter()).any(|limit| limit.digest == Some(self.digest));
        (self.class, self.searches, is_named)
    }

    /// Releases the slot unused. The statement must call [`Self::enter`] again before it runs.
    pub fn withdraw(&mut self) {
        if let State::Admitted(Some(mut slot)) = std::mem::replace(&mut self.state, State::New)
            && let Some(grant) = slot.grant.take()
        {
            slot.handle.side().gate.lock().withdraw(&grant, micros());
            self.has_withdrawn = true;
        }
    }

    /// Whether the statement had to queue again after a withdrawal. The session then gives the pool
    /// a moment before it withdraws again; otherwise the statement might never hold a slot and a
    /// connection at once.
    pub fn has_queued_again(&self) -> bool {
        self.deadline.is_some()
    }

    /// The attributes that rows of `workload_limits` match on.
    pub(crate) fn criteria(&self, hostgroup: HostgroupId) -> Criteria {
        Criteria {
            class: self.class,
            hostgroup,
            digest: self.digest,
        }
    }

    /// The error text if the statement is a vector search and its tenant has `vector_enabled` 0.
    pub(crate) fn prohibition(&self, config: &WorkloadConfig, account: &Account) -> Option<String> {
        let tenant = account.tenant(config, self.class)?;
        (self.searches && !tenant.vector_enabled).then(|| {
            let name = &tenant.name;
            format!("Vector searches are not allowed for tenant '{name}': vector_enabled is 0")
        })
    }

    /// Whether the statement is queued for a slot.
    pub fn is_waiting(&self) -> bool {
        matches!(self.state, State::Waiting(_))
    }

    /// Asks for admission to `hostgroup`. An admitted statement stays admitted, even if it is
    /// retried.
    pub fn enter(
        &mut self,
        (admission, protocol): (&Rc<WorkerAdmission>, Protocol),
        origin: &Arc<Origin>,
        hostgroup: HostgroupId,
        standing: SessionHolds,
    ) -> Entry {
        match self.state {
            State::New => {}
            State::Waiting(_) => return Entry::Wait,
            State::Admitted(_) => return Entry::Run,
        }
        let side = admission.workload.side(protocol);
        let policy = side.policy.load();
        let account = admission.accounts[protocol.index()].of(&policy, origin);
        let demand = policy.demand(&account, self.criteria(hostgroup));
        let cells = || admission.class_cells(protocol, self.class, hostgroup);
        if let Some((text, demand)) = self
            .prohibition(&policy.config, &account)
            .zip(demand.as_ref())
        {
            side.gate.lock().forbid(demand);
            let cause = Cause {
                verdict: Verdict::Forbidden,
                text,
                retry_after: Duration::ZERO,
            };
            return Entry::Refuse(self.refusal(&cells(), hostgroup, cause));
        }
        let Some(mut demand) = demand.filter(|_| standing != SessionHolds::TransactionSlot) else {
            self.state = State::Admitted(None);
            return Entry::Run;
        };
        let standing = match standing {
            SessionHolds::ReadLocks if !self.is_search() => SessionHolds::Locks,
            standing => standing,
        };
        demand.is_counted = self.has_withdrawn;
        let outcome = (side.gate.lock()).arrive(demand, standing, self.may_divert, micros());
        let handle = GateHandle {
            admission: Rc::clone(admission),
            protocol,
        };
        match outcome {
            Outcome::Run(grant) => {
                let grant = Some(grant);
                self.state = State::Admitted(Some(Slot { handle, grant }));
                Entry::Run
            }
            Outcome::Refuse(cause) => Entry::Refuse(self.refusal(&cells(), hostgroup, cause)),
            Outcome::Divert(other) => {
                let cells = cells();
                self.may_divert = false;
                if other == hostgroup || !admission.worker.has_server(protocol, other) {
                    return self.enter((admission, protocol), origin, hostgroup, standing);
                }
                cells.diverted.add(1);
                Entry::Divert(other)
            }
            Outcome::Wait(mut queued) => {
                if self.has_withdrawn {
                    queued.deadline = *self.deadline.get_or_insert(queued.deadline);
                }
                let cells = cells();
                cells.queued.add(1);
                self.state = State::Waiting(Wait {
                    handle,
                    hostgroup,
                    cells,
                    queued,
                    is_answered: false,
                });
                Entry::Wait
            }
        }
    }

    /// Waits until the queued statement is admitted or refused. Dropping the future leaves the
    /// queue and resets the ticket.
    pub async fn turn(&mut self) -> Result<(), Box<Refusal>> {
        let mut wait = match std::mem::replace(&mut self.state, State::New) {
            State::Waiting(wait) => wait,
            state => {
                self.state = state;
                return Ok(());
            }
        };
        match wait.answer().await {
            Some(Ok(grant)) => {
                wait.cells.record_wait(grant.waited);
                let handle = wait.handle.clone();
                let grant = Some(grant);
                self.state = State::Admitted(Some(Slot { handle, grant }));
                Ok(())
            }
            Some(Err(cause)) => Err(self.refusal(&wait.cells, wait.hostgroup, cause)),
            // The gate dropped the queue entry without an answer, so the statement must enter
            // again.
            None => Ok(()),
        }
    }

    /// Builds the refusal and counts it.
    fn refusal(&self, cells: &ClassCells, hostgroup: HostgroupId, cause: Cause) -> Box<Refusal> {
        let counter = match cause.verdict {
            Verdict::Rejected | Verdict::Forbidden => &cells.rejected,
            Verdict::Shed => &cells.shed,
            Verdict::TimedOut => &cells.queue_timeouts,
        };
        counter.add(1);
        Box::new(Refusal {
            class: self.class,
            hostgroup,
            cause,
        })
    }
}

/// An account with its origin. Holding the `Arc` keeps another origin from reusing the address,
/// which is the cache key.
type KnownAccount = (Arc<Origin>, Rc<Account>);

/// A worker's cache of the tenant and limit rows that each origin can match, so that no patterns
/// are evaluated per statement.
#[derive(Debug, Default)]
struct Accounts(RefCell<(Arc<Policy>, HashMap<usize, KnownAccount>)>);

impl Accounts {
    fn of(&self, policy: &Arc<Policy>, origin: &Arc<Origin>) -> Rc<Account> {
        let (of_policy, known) = &mut *self.0.borrow_mut();
        if !Arc::ptr_eq(of_policy, policy) || known.len() >= MAX_ACCOUNTS {
            *of_policy = Arc::clone(policy);
            known.clear();
        }
        let find = || (Arc::clone(origin), Rc::new(policy.config.account(origin)));
        Rc::clone(
            &known
                .entry(Arc::as_ptr(origin).addr())
                .or_insert_with(find)
                .1,
        )
    }
}
