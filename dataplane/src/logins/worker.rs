//! One worker's side of client logins: finds the account for a user name.

use std::cell::{OnceCell, RefCell};
use std::ops::Deref;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use quorumsql_config::{ANY_NAME, Protocol};
use quorumsql_servers::pool::WorkerResources;
use quorumsql_servers::pool::snapshot::Snapshot;

use super::accounts::StandIns;
use super::lookup::auth_query::Spare;
use super::lookup::pass_through;
use super::{Account, Logins};

/// What the logins of one worker use. Derefs to the state that all workers share.
pub(crate) struct WorkerLogins {
    pub(super) worker: Rc<WorkerResources>,
    pub(super) shared: Arc<Logins>,
    pub(super) spare: Rc<Spare>,
    /// A login keeps the configuration under which it began, so several can be in use at once.
    stand_ins: RefCell<Vec<ConfigStandIns>>,
}

/// A configuration, and each protocol's stand-in accounts that were built from it.
type ConfigStandIns = (Weak<Snapshot>, [OnceCell<StandIns>; 2]);

impl WorkerLogins {
    pub(crate) fn new(worker: Rc<WorkerResources>, shared: Arc<Logins>) -> Self {
        Self {
            worker,
            shared,
            spare: Rc::default(),
            stand_ins: RefCell::default(),
        }
    }

    /// The account for `name`. An unknown name gets a stand-in.
    pub(crate) fn account(&self, config: &Rc<Snapshot>, protocol: Protocol, name: &str) -> Account {
        let side = config.side(protocol);
        // Build the stand-ins for existing users too, so that the first login under a new
        // configuration takes equally long for every name.
        self.with_stand_ins(config, protocol, |stand_ins| {
            if protocol == Protocol::Mysql
                && let Some(account) = pass_through::account(side, name)
            {
                return account;
            }
            match side.users.get(name).filter(|_| name != ANY_NAME) {
                Some(user) => Account {
                    user: Arc::clone(user),
                    exists: true,
                    lookup: None,
                },
                None => {
                    stand_ins.account(protocol, side.accounts.settings.method, name, &self.secret)
                }
            }
        })
    }

    /// The account that `name` would have if no user had that name.
    pub(super) fn stand_in(&self, protocol: Protocol, name: &str) -> Account {
        let config = self.worker.config();
        let method = config.side(protocol).accounts.settings.method;
        self.with_stand_ins(&config, protocol, |stand_ins| {
            stand_ins.account(protocol, method, name, &self.secret)
        })
    }

    fn with_stand_ins(
        &self,
        config: &Rc<Snapshot>,
        protocol: Protocol,
        find: impl FnOnce(&StandIns) -> Account,
    ) -> Account {
        let mut all = self.stand_ins.borrow_mut();
        all.retain(|(made_of, _)| made_of.strong_count() > 0);
        let is_own = |(made_of, _): &ConfigStandIns| made_of.as_ptr() == Rc::as_ptr(config);
        let position = all.iter().position(is_own).unwrap_or_else(|| {
            all.push((Rc::downgrade(config), Default::default()));
            all.len() - 1
        });
        let (_, stand_ins) = &all[position];
        let among = || StandIns::among(&config.side(protocol).users, &self.secret);
        find(stand_ins[protocol.index()].get_or_init(among))
    }
}

impl Deref for WorkerLogins {
    type Target = Logins;

    fn deref(&self) -> &Logins {
        &self.shared
    }
}
