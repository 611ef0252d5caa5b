//! Learns which machines answer at the addresses of a target's hostgroup, and connects to one of
//! them by name.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use quorumsql_ai_sql::connection::{Connection, NamedServer};
use quorumsql_ai_tool::{ErrorCode, ToolError};
use quorumsql_proto::ai::access_client::AccessClient;
use quorumsql_proto::ai::{OpenServersRequest, Target};
use tokio::time::Instant;
use tonic::transport::Channel;

use super::Machine;
use super::question::Question;

/// The longest time of a connection's statements.
const STATEMENT_TIME: Duration = Duration::from_secs(120);
/// The time after which a census asks no further address.
const CENSUS_TIME: Duration = Duration::from_secs(30);
/// The most machines that are told apart behind one address.
const MAX_MACHINES: usize = 8;
/// Only a login shows where a load balancer leads. A machine counts as gone after this many logins
/// for each machine that is known behind its address.
const LOGINS_FOR_EACH: usize = 8;
/// A machine also counts as gone after this many failures. One slow answer must not cost a scan.
const MAX_FAILURES: usize = 3;
/// An address counts as explored after this many logins that have reached no further machine.
const LOGINS_IN_VAIN: usize = 4;
/// The pause before an address is explored again.
const EXPLORATION_PAUSE: Duration = Duration::from_secs(60);
/// How long surveys skip an address that has failed, where each would wait for a timeout.
const FAILURE_PAUSE: Duration = Duration::from_secs(10);

/// The places of a target's machines.
pub(super) struct Locator {
    pub(super) target: Target,
    channel: Channel,
    question: Mutex<Question>,
    /// By address.
    places: Mutex<HashMap<String, Place>>,
}

/// The findings at one address.
#[derive(Default)]
struct Place {
    /// The id and the name of each machine, the last met first.
    machines: Vec<((u64, u64), String)>,
    /// The number of machines that the last exploration has met.
    count: usize,
    explored_at: Option<Instant>,
    failed_at: Option<Instant>,
}

/// The purpose of a census.
#[derive(Clone, Copy)]
pub(super) enum Census<'a> {
    /// Ends at this machine.
    Find(&'a Machine),
    /// Meets one machine at each address, and all at the address of this one.
    RivalsOf(&'a Machine),
}

impl Place {
    fn name_of(&self, machine: &Machine) -> Option<&String> {
        let found = self.machines.iter().find(|(id, _)| *id == machine.id());
        found.map(|(_, name)| name)
    }

    fn note(&mut self, machine: &Machine, name: &str) {
        self.forget(name);
        self.machines.insert(0, (machine.id(), name.into()));
        self.machines.truncate(MAX_MACHINES);
        self.failed_at = None;
    }

    fn forget(&mut self, name: &str) {
        self.machines.retain(|(_, known)| known != name);
    }
}

impl Locator {
    pub(super) fn new(target: Target, channel: Channel) -> Self {
        Self {
            target,
            channel,
            question: Mutex::default(),
            places: Mutex::default(),
        }
    }

    /// The machine that the data plane picks, by the hostgroup's weights and zones.
    pub(super) async fn any(&self) -> Result<Machine, ToolError> {
        Ok(self.connect(None).await?.1)
    }

    /// A connection to `wanted`, and that machine's present state; `None` if the machine is gone.
    pub(super) async fn open(
        &self,
        wanted: &Machine,
    ) -> Result<Option<(Connection, Machine)>, ToolError> {
        if let Some(found) = self.open_at_known_place(wanted).await? {
            return Ok(Some(found));
        }
        self.census(Census::Find(wanted)).await?;
        self.open_at_known_place(wanted).await
    }

    /// Asks each address in turn, and returns the machines that have answered.
    pub(super) async fn census(&self, census: Census<'_>) -> Result<Vec<Machine>, ToolError> {
        let began = Instant::now();
        let addresses = self.addresses().await?;
        let mut met = Vec::new();
        let rounds: &[bool] = match census {
            // Exploring costs logins, and most addresses have one machine.
            Census::Find(_) => &[false, true],
            Census::RivalsOf(_) => &[false],
        };
        for &explores_all in rounds {
            for address in &addresses {
                let (explores, is_skipped) = self.at(address, |place| match census {
                    Census::Find(_) => (explores_all, explores_all && place.failed_at.is_some()),
                    Census::RivalsOf(own) => (
                        place.name_of(own).is_some(),
                        is_recent(place.failed_at, FAILURE_PAUSE),
                    ),
                });
                if is_skipped {
                    continue;
                }
                met.extend(self.machines_at(address, explores).await?);
                let is_found = matches!(census, Census::Find(wanted) if met.iter().any(|it: &Machine| it.id() == wanted.id()));
                if is_found || began.elapsed() > CENSUS_TIME {
                    return Ok(met);
                }
            }
        }
        Ok(met)
    }

    async fn open_at_known_place(
        &self,
        wanted: &Machine,
    ) -> Result<Option<(Connection, Machine)>, ToolError> {
        for address in self.addresses().await? {
            let Some(name) = self.at(&address, |place| place.name_of(wanted).cloned()) else {
                continue;
            };
            let mut logins = 0;
            let mut failures = 0;
            while failures < MAX_FAILURES
                && logins < LOGINS_FOR_EACH * self.at(&address, |place| place.machines.len())
            {
                let server = NamedServer::Only(&address, &name);
                let Some((connection, machine, reached)) = self.visit(server).await? else {
                    failures += 1;
                    continue;
                };
                if machine.id() == wanted.id() {
                    return Ok(Some((connection, machine)));
                }
                // The same server has restarted.
                if reached == name {
                    break;
                }
                logins += 1;
            }
            self.at(&address, |place| place.forget(&name));
        }
        Ok(None)
    }

    /// One machine at `address`; if the call `explores`, all machines there.
    async fn machines_at(&self, address: &str, explores: bool) -> Result<Vec<Machine>, ToolError> {
        let known = self.at(address, |it| {
            is_recent(it.explored_at, EXPLORATION_PAUSE).then_some(it.count)
        });
        let most = if explores {
            known.unwrap_or(MAX_MACHINES)
        } else {
            1
        };
        let mut machines = Vec::new();
        let mut names = Vec::<String>::new();
        let mut in_vain = 0;
        while machines.len() < most && in_vain < LOGINS_IN_VAIN {
            let visited = self.visit(NamedServer::Except(address, &names)).await?;
            match visited {
                None => break,
                Some((_, _, name)) if names.contains(&name) => in_vain += 1,
                Some((_, machine, name)) => {
                    machines.push(machine);
                    names.push(name);
                }
            }
        }
        if explores && known.is_none() && !machines.is_empty() {
            self.at(address, |place| {
                (place.count, place.explored_at) = (machines.len(), Some(Instant::now()));
            });
        }
        Ok(machines)
    }

    /// Connects to `server`, and notes the outcome. `None` means that the server has failed.
    async fn visit(
        &self,
        server: NamedServer<'_>,
    ) -> Result<Option<(Connection, Machine, String)>, ToolError> {
        let (NamedServer::Only(address, _) | NamedServer::Except(address, _)) = server;
        match Box::pin(self.connect(Some(server))).await {
            Ok((connection, machine, name)) => {
                self.at(address, |place| place.note(&machine, &name));
                Ok(Some((connection, machine, name)))
            }
            // A workload limit says nothing about the server.
            Err(error) if error.code == ErrorCode::Busy => Err(error),
            Err(error) => {
                tracing::debug!(address, %error, "a source cannot read a server");
                self.at(address, |place| place.failed_at = Some(Instant::now()));
                Ok(None)
            }
        }
    }

    /// Returns the connection, its machine, and that machine's name.
    async fn connect(
        &self,
        server: Option<NamedServer<'_>>,
    ) -> Result<(Connection, Machine, String), ToolError> {
        let question = *self.question.lock();
        let mut connection =
            Connection::open_on(&self.target, server, None, STATEMENT_TIME).await?;
        match question.ask(&mut connection).await {
            Ok((machine, name)) => return Ok((connection, machine, name)),
            Err(error) if error.code == ErrorCode::BackendError && !error.retryable => {}
            Err(error) => return Err(error),
        }
        // On PostgreSQL, the error has ended the transaction.
        drop(connection);
        let mut connection =
            Connection::open_on(&self.target, server, None, STATEMENT_TIME).await?;
        let (machine, name) = Question::Identity.ask(&mut connection).await?;
        *self.question.lock() = Question::Identity;
        Ok((connection, machine, name))
    }

    /// The addresses that take work now. The findings at all others are dropped.
    async fn addresses(&self) -> Result<Vec<String>, ToolError> {
        let request = OpenServersRequest {
            target_id: self.target.id.clone(),
            protocol: self.target.protocol,
        };
        let mut node = AccessClient::new(self.channel.clone());
        let list = node.open_servers(request).await;
        let list =
            list.map_err(|why| ToolError::new(ErrorCode::BackendUnavailable, why.message()))?;
        let addresses = list.into_inner().addresses;
        self.places.lock().retain(|at, _| addresses.contains(at));
        Ok(addresses)
    }

    fn at<T>(&self, address: &str, look: impl FnOnce(&mut Place) -> T) -> T {
        look(self.places.lock().entry(address.into()).or_default())
    }
}

fn is_recent(moment: Option<Instant>, pause: Duration) -> bool {
    moment.is_some_and(|at| at.elapsed() < pause)
}
