//! The state that the PostgreSQL sessions of one worker share.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;

use quorumsql_config::intern::Interner;
use quorumsql_config::{HostgroupId, Protocol, User};
use quorumsql_servers::backend::pgsql::prepared::Registry;
use quorumsql_servers::backend::pgsql::reuse::{Budget, Frequencies};
use quorumsql_servers::backend::pgsql::settings::{Parameters, Settings};
use quorumsql_wire::pgsql::auth::Secrets;
use quorumsql_wire::pgsql::scram::Verifier;

use super::deferred::pause::Pauses;
use super::observe::mirror::PgsqlCopy;
use super::plan::names::NamesInUse;
use crate::logins::{Account, Secret};
use crate::session::parts::Mirror;
use crate::session::parts::last_id::Writes;
use crate::worker::WorkerContext;

/// The most users whose derived secrets are cached.
const SECRETS_LIMIT: usize = 10_000;

/// The most welcomes that are cached.
const WELCOME_LIMIT: usize = 1_000;

/// A user's name, password and additional password.
type StoredAccount = (String, String, Option<String>);

/// The hostgroup, user, database and start-up settings that a welcome is valid for.
type WelcomeKey = (HostgroupId, String, String, Settings);

/// The ParameterStatus messages that a server has sent.
#[derive(Clone)]
pub(crate) struct Welcome {
    /// The configuration's index, and how often the defaults of new sessions had changed. An
    /// outdated welcome is used only while no server can be asked.
    pub(crate) version: (u64, u64),
    pub(crate) messages: Rc<[u8]>,
}

/// Caches of one worker.
#[derive(Default)]
pub(crate) struct PgsqlWorker {
    /// The secrets derived from stored passwords.
    secrets: RefCell<HashMap<StoredAccount, Arc<Secrets>>>,
    pub(crate) welcomes: RefCell<HashMap<WelcomeKey, Welcome>>,
    /// The interned settings of the worker's sessions.
    pub(crate) parameters: RefCell<Interner<Parameters>>,
    /// Statements that clients of this worker share.
    pub(crate) registry: RefCell<Registry>,
    /// How often the worker sees each read.
    pub(crate) frequencies: RefCell<Frequencies>,
    pub(crate) plan_budget: RefCell<Budget>,
    pub(crate) writes: RefCell<Writes>,
    pub(crate) names: NamesInUse,
    pub(crate) pauses: Pauses,
    pub(crate) mirror: Mirror<PgsqlCopy>,
}

impl PgsqlWorker {
    /// The secrets of an account. They are cached for existing users, so each stored password is
    /// processed once.
    pub(crate) fn secrets(&self, account: &Account, secret: &Secret) -> Arc<Secrets> {
        let User {
            name,
            password,
            additional_password,
            ..
        } = &*account.user;
        let make = || {
            let salt = Verifier::salt_for(secret.bytes(), name);
            Arc::new(Secrets::new(
                password,
                additional_password.as_deref(),
                &salt,
            ))
        };
        if !account.exists {
            return make();
        }
        let mut all = self.secrets.borrow_mut();
        if all.len() >= SECRETS_LIMIT {
            all.clear();
        }
        Arc::clone(
            all.entry((name.clone(), password.clone(), additional_password.clone()))
                .or_insert_with(make),
        )
    }

    /// Keeps a welcome.
    pub(crate) fn keep_welcome(&self, key: WelcomeKey, welcome: Welcome) {
        let mut welcomes = self.welcomes.borrow_mut();
        if welcomes.len() >= WELCOME_LIMIT {
            welcomes.clear();
        }
        welcomes.insert(key, welcome);
    }
}

/// The variables of PostgreSQL under the present configuration.
pub(crate) fn variables(ctx: &WorkerContext) -> Arc<quorumsql_config::Variables> {
    Arc::clone(&ctx.config().side(Protocol::Pgsql).variables)
}
