//! A statement's side of admission. Its [`Ticket`] owns its place in the queue and then its slot,
//! so whatever ends the statement or its session gives them back.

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
use quorumsql_observe::stats::classes::ClassCells;
use quorumsql_observe::stats::classes::WorkerClasses;
use quorumsql_servers::pool::WorkerResources;
use quorumsql_types::{HostgroupId, Protocol};
use quorumsql_wire::sql::{
    Effects, MysqlCommand, MysqlSet, StatementClass, StatementFacts, Transaction,
};

use super::Side;
use super::Workload;
use super::gate::{Grant, Outcome, Queued};
use super::policy::Policy;
use super::refusal::{Cause, Refusal, Verdict};

/// Origins whose accounts a worker remembers, before it forgets all.
const MAX_ACCOUNTS: usize = 4096;

/// What a session holds when its statement arrives.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Standing {
    /// Nothing that others wait for.
    Free,
    /// A transaction or locks. The statement counts, but it neither waits nor is shed: those that
    /// hold the slots may be waiting for its session.
    Holding,
    /// A transaction that has a slot for all its statements.
    Admitted,
}

/// What a session does with a statement that has shown its ticket.
pub enum Entry {
    Run,
    /// Run it in this hostgroup instead, which may have to be waited for, too.
    Divert(HostgroupId),
    /// Await [`Ticket::turn`].
    Wait,
    Refuse(Box<Refusal>),
}

/// A statement that a limit, a tenant or a breaker may concern.
#[derive(Debug)]
pub struct Ticket {
    class: Class,
    digest: u64,
    /// Its text is a similarity search, whatever class it was given.
    searches: bool,
    /// It is a read that any replica can answer.
    pub may_divert: bool,
    span: Span,
    /// It has given a slot back to wait for a connection.
    has_withdrawn: bool,
    /// When the first wait for a slot after that times out. All later ones do so then, too.
    deadline: Option<u64>,
    state: State,
}

/// How long a slot is kept.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Span {
    Statement,
    /// From a prepare or Bind in a transaction to the end of that statement's first execution,
    /// which cannot be made to wait; or until the client is silent for [`Ticket::EXECUTION_LIMIT`].
    Execution,
    /// The BEGIN is of a class that may be shed, and none of the later statements can be made to
    /// wait.
    Transaction,
}

#[derive(Debug)]
enum State {
    New,
    Waiting(Wait),
    /// Without a slot if no row matches.
    Admitted(Option<Slot>),
}

/// One worker's access to admission and to the counters by class.
pub struct Admission {
    worker: Rc<WorkerResources>,
    workload: Arc<Workload>,
    classes: [WorkerClasses; 2],
    accounts: [Accounts; 2],
}

impl Admission {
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

    /// The cells in which this worker counts a class in a hostgroup.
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

/// The gate of one protocol, as a worker reaches it.
#[derive(Clone)]
struct Access {
    admission: Rc<Admission>,
    protocol: Protocol,
}

impl Access {
    fn side(&self) -> &Side {
        self.admission.workload.side(self.protocol)
    }
}

impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.protocol.fmt(f)
    }
}

#[derive(Debug)]
struct Slot {
    access: Access,
    /// `None` only while it is given back.
    grant: Option<Grant>,
}

impl Drop for Slot {
    fn drop(&mut self) {
        if let Some(grant) = self.grant.take() {
            self.access.side().gate.lock().release(grant, micros());
        }
    }
}

#[derive(Debug)]
struct Wait {
    access: Access,
    hostgroup: HostgroupId,
    cells: Arc<ClassCells>,
    queued: Queued,
    is_answered: bool,
}

impl Wait {
    async fn answer(&mut self) -> Option<Result<Grant, Cause>> {
        loop {
            let pause = self.access.side().gate.lock().look(&self.queued, micros());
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
            let mut gate = self.access.side().gate.lock();
            gate.leave(&mut self.queued, micros());
        }
    }
}

/// Whether a statement is work for a server. Settings are none, and a session must be able to end
/// what it has begun.
fn needs_room(facts: &StatementFacts) -> bool {
    let is_setting = matches!(
        facts.command.as_deref(),
        Some(MysqlCommand::Set(MysqlSet::Settings(_)))
    );
    // A subquery or a call, but not the `CONCAT(@@sql_mode, …)` with which drivers log in.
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
    /// How long a slot waits for a silent client to execute what it has prepared.
    pub const EXECUTION_LIMIT: Duration = Duration::from_millis(500);

    /// `None` = the statement needs no admission.
    pub fn new(config: &WorkloadConfig, class: Class, facts: &StatementFacts) -> Option<Box<Self>> {
        (config.concerns(class) && needs_room(facts)).then(|| {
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

    /// The ticket with which a transaction's first statement waits for its BEGIN, too. It either
    /// `runs` or is only prepared.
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

    pub fn class(&self) -> Class {
        self.class
    }

    /// Whether the open transaction keeps it when its statement is answered.
    pub fn outlasts_statement(&self) -> bool {
        self.span != Span::Statement
    }

    /// Whether its slot serves all of its transaction's statements of `class`.
    pub fn covers(&self, class: Class) -> bool {
        self.outlasts_statement() && self.class == class
    }

    /// Whether its slot is kept for a statement that has not run yet.
    pub fn awaits_execution(&self) -> bool {
        self.span == Span::Execution
    }

    /// Its statement is bound now, and executed by a later batch.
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
        }
    }

    /// Orders the statements of a batch: the greatest is the one that limits concern most.
    pub fn weight(&self, config: &WorkloadConfig) -> impl Ord + use<> {
        let is_named = (config.limits.iter()).any(|limit| limit.digest == Some(self.digest));
        (self.class, self.searches, is_named)
    }

    /// Gives its slot back unused. The statement must [`Self::enter`] again.
    pub fn withdraw(&mut self) {
        if let State::Admitted(Some(mut slot)) = std::mem::replace(&mut self.state, State::New)
            && let Some(grant) = slot.grant.take()
        {
            slot.access.side().gate.lock().withdraw(&grant, micros());
            self.has_withdrawn = true;
        }
    }

    /// Whether it has had to give up both a slot and a connection for want of the other.
    pub fn has_queued_again(&self) -> bool {
        self.deadline.is_some()
    }

    /// What limits tell it apart by.
    pub(crate) fn criteria(&self, hostgroup: HostgroupId) -> Criteria {
        Criteria {
            class: self.class,
            hostgroup,
            digest: self.digest,
        }
    }

    /// Why its tenant may not send it at all.
    pub(crate) fn prohibition(&self, config: &WorkloadConfig, account: &Account) -> Option<String> {
        let tenant = account.tenant(config, self.class)?;
        (self.searches && !tenant.vector_enabled).then(|| {
            let name = &tenant.name;
            format!("Vector searches are not allowed for tenant '{name}': vector_enabled is 0")
        })
    }

    pub fn is_waiting(&self) -> bool {
        matches!(self.state, State::Waiting(_))
    }

    /// The microseconds that it has waited; 0 when asked again.
    pub fn take_wait(&mut self) -> u64 {
        let State::Admitted(Some(slot)) = &mut self.state else {
            return 0;
        };
        (slot.grant.as_mut()).map_or(0, |grant| std::mem::take(&mut grant.waited))
    }

    /// Asks for admission to `hostgroup`. A statement that has it keeps it, also if it runs again.
    pub fn enter(
        &mut self,
        (admission, protocol): (&Rc<Admission>, Protocol),
        origin: &Arc<Origin>,
        hostgroup: HostgroupId,
        standing: Standing,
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
        let Some(mut demand) = demand.filter(|_| standing != Standing::Admitted) else {
            self.state = State::Admitted(None);
            return Entry::Run;
        };
        demand.is_counted = self.has_withdrawn;
        let outcome = (side.gate.lock()).arrive(demand, standing, self.may_divert, micros());
        let access = Access {
            admission: Rc::clone(admission),
            protocol,
        };
        match outcome {
            Outcome::Run(grant) => {
                let grant = Some(grant);
                self.state = State::Admitted(Some(Slot { access, grant }));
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
                    access,
                    hostgroup,
                    cells,
                    queued,
                    is_answered: false,
                });
                Entry::Wait
            }
        }
    }

    /// Waits for its turn. Dropping the future gives up the place, and the ticket is as new.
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
                let (access, grant) = (wait.access.clone(), Some(grant));
                self.state = State::Admitted(Some(Slot { access, grant }));
                Ok(())
            }
            Some(Err(cause)) => Err(self.refusal(&wait.cells, wait.hostgroup, cause)),
            // The gate has dropped the place without a word, so the statement asks again.
            None => Ok(()),
        }
    }

    /// Counts its refusal.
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

/// An account with its origin, which is kept so that its address stays its own.
type KnownAccount = (Arc<Origin>, Rc<Account>);

/// A worker's memory of which rows each origin can match, so that a statement tries no pattern.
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
