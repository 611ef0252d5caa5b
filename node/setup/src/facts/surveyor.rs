//! Makes every member visit the servers of some groups, and collects the answers.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt as _, stream};
use quorumsql_config::Protocol;
use quorumsql_dataplane::DataPlane;
use quorumsql_host::config::ListenSection;
use quorumsql_raft::{Consensus, MemberStatus};
use quorumsql_readiness::login::Cause;
use quorumsql_runtime::{Effective, Runtime};
use quorumsql_servers::probe::ProbeConnector;
use quorumsql_servers::versions::ServerVersions;
use quorumsql_stats::members::SETUP_PREFIX;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use crate::facts::answer::{Answer, Listeners, Refusal, Visit};
use crate::facts::group::{Group, Server};
use crate::facts::probe::probed;
use crate::facts::route::Router;
use crate::facts::state::StateReader;
use crate::facts::survey::{Member, Survey};
use crate::facts::tables::prefix;
use crate::facts::traffic;
use crate::facts::visit::Visitor;

/// The time limit for all visits of one member.
pub(crate) const TIME: Duration = Duration::from_secs(20);
/// The time beyond [`TIME`] that a member may take to answer.
const GRACE: Duration = Duration::from_secs(5);
/// The most servers that a member visits at once.
pub(crate) const PARALLEL_VISITS: usize = 32;

/// Sends surveys to the members, and answers the surveys of other members.
pub(crate) struct Surveyor {
    pub(crate) consensus: Consensus,
    pub(crate) runtime: Arc<Runtime>,
    pub(crate) dataplane: DataPlane,
    pub(crate) listen: ListenSection,
}

/// Why a member has given no answer. The texts follow "nothing was checked from node NAME:".
#[derive(thiserror::Error, Debug)]
pub(crate) enum SurveyError {
    #[error("it does not answer")]
    Unreachable,
    #[error("it does not answer ({})", .0.message())]
    Call(Box<tonic::Status>),
    /// Holds no cause, because serde's error could quote a password.
    #[error("it runs another build")]
    Question,
    #[error(transparent)]
    Answer(#[from] serde_json::Error),
    #[error(transparent)]
    Thread(#[from] std::io::Error),
    #[error("its checks have failed")]
    Panic,
}

impl Surveyor {
    pub(crate) async fn ask_all(self: &Arc<Self>, groups: Vec<Group>) -> Survey {
        let mut all = self.consensus.status().expected_members();
        all.sort_by(|one, other| one.name.cmp(&other.name));
        let question = serde_json::json!(groups).to_string();
        let answers = join_all(all.iter().map(|member| self.ask(member, &question))).await;
        let mut members = Vec::new();
        let mut silent = Vec::new();
        for (member, answer) in all.into_iter().zip(answers) {
            match answer {
                Ok(answer) => members.push(Member {
                    is_asked: member.node_id == self.consensus.identity().node_id,
                    host: (member
                        .raft_addr
                        .rsplit_once(':')
                        .map_or("", |(host, _)| host))
                    .into(),
                    name: member.name,
                    answer,
                }),
                Err(why) => silent.push((member.name, why.to_string())),
            }
        }
        let mut survey = Survey {
            groups,
            members,
            silent,
        };
        survey.share_what_is_known_of_the_monitor();
        survey
    }

    /// Like [`Self::ask_all`], but turns TLS off for a new server of the first group if logins get
    /// further without TLS.
    pub(crate) async fn ask_preferring_tls(self: &Arc<Self>, groups: Vec<Group>) -> Survey {
        let mut survey = self.ask_all(groups).await;
        let mut trial = survey.groups[0].clone();
        if trial.demands_tls {
            return survey;
        }
        let may_help =
            |refusal: &Refusal| matches!(refusal.cause, Cause::Tls | Cause::Hba(_) | Cause::Other);
        let mut candidates = Vec::new();
        for (index, server) in std::mem::take(&mut trial.servers).into_iter().enumerate() {
            let is_refused = (survey.at(0, index).flat_map(Visit::logins))
                .any(|login| login.as_ref().is_err_and(may_help));
            if server.is_new && survey.progress(index) == 0 {
                tracing::debug!(%server, "a new server gets no TLS, because no login shows that it has any");
                survey.groups[0].servers[index].use_ssl = false;
            }
            if server.is_new && is_refused {
                candidates.push(index);
                trial.servers.push(Server {
                    use_ssl: false,
                    ..server
                });
            }
        }
        if candidates.is_empty() {
            return survey;
        }
        let plain = self.ask_all(vec![trial]).await;
        for (tried, index) in candidates.into_iter().enumerate() {
            if plain.progress(tried) <= survey.progress(index) {
                continue;
            }
            let server = &mut survey.groups[0].servers[index];
            tracing::debug!(%server, "a new server gets no TLS, because logins get further without");
            server.use_ssl = false;
            for member in &mut survey.members {
                let same = plain.members.iter().find(|other| other.name == member.name);
                member.answer.visits[0][index] =
                    same.and_then(|other| other.visit(0, tried)).cloned();
            }
        }
        survey
    }

    async fn ask(
        self: &Arc<Self>,
        member: &MemberStatus,
        question: &str,
    ) -> Result<Answer, SurveyError> {
        let answer = if member.node_id == self.consensus.identity().node_id {
            let own = Arc::clone(self);
            let question = question.to_owned();
            let answer = quorumsql_tasks::spawn_blocking(move || own.answer(&question));
            answer.await.map_err(|_| SurveyError::Panic)??
        } else if member.role == "unreachable" {
            return Err(SurveyError::Unreachable);
        } else {
            let question = format!("{SETUP_PREFIX}{question}");
            let answer = self
                .consensus
                .stats_of(member, question, TIME + GRACE)
                .await;
            answer.map_err(|status| SurveyError::Call(status.into()))?
        };
        Ok(serde_json::from_str(&answer)?)
    }

    /// Visits the servers of the groups in `question` on a separate thread. Blocks.
    pub(crate) fn answer(&self, question: &str) -> Result<String, SurveyError> {
        let groups: Vec<Group> =
            serde_json::from_str(question).map_err(|_| SurveyError::Question)?;
        let effective = self.runtime.effective();
        let listeners = self.listeners(&effective);
        let prober = self.dataplane.start_prober()?;
        let symptoms = [Protocol::Mysql, Protocol::Pgsql].map(|protocol| {
            let router = Router::new(&self.dataplane, &listeners, protocol);
            // The prober has started, so there is a runtime.
            Handle::current().block_on(traffic::symptoms(router, &effective, &groups))
        });
        let (sender, receiver) = oneshot::channel();
        let dataplane = self.dataplane.clone();
        let cluster = self.consensus.identity().cluster_id.clone();
        prober.spawn(move |connector| async move {
            let versions = dataplane.server_versions();
            let visits = visit_all(&connector, versions, &groups, &effective, &cluster).await;
            let _ = sender.send(visits);
        });
        let visits = receiver.blocking_recv().map_err(|_| SurveyError::Panic)?;
        let answer = Answer {
            listeners,
            visits,
            symptoms,
        };
        Ok(serde_json::to_string(&answer)?)
    }

    pub(crate) fn router(&self, protocol: Protocol) -> Router<'_> {
        Router::new(
            &self.dataplane,
            &self.listeners(&self.runtime.effective()),
            protocol,
        )
    }

    fn listeners(&self, effective: &Effective) -> Listeners {
        let clients = |protocol, configured: &String| {
            let name = format!("{}-interfaces", prefix(protocol));
            let mut overrides = effective.committed.overrides.iter();
            let set = overrides.find(|(variable, _)| *variable == name);
            set.map_or(configured, |(_, value)| value).clone()
        };
        Listeners {
            clients: [
                clients(Protocol::Mysql, &self.listen.mysql),
                clients(Protocol::Pgsql, &self.listen.pgsql),
            ],
            http: self.listen.http.clone(),
            web: self.listen.web.clone(),
            grpc: self.listen.grpc.clone(),
            grpc_has_tls: self.listen.demands_tls(&self.listen.grpc),
            http_serves_hosts: !self.listen.grpc.is_empty(),
            web_has_tls: self.listen.demands_tls(&self.listen.web),
        }
    }
}

async fn visit_all(
    connector: &ProbeConnector,
    versions: &ServerVersions,
    groups: &[Group],
    effective: &Effective,
    cluster: &str,
) -> Vec<Vec<Option<Visit>>> {
    let deadline = Instant::now() + TIME;
    let channels = effective
        .committed
        .variables
        .get("mysql-monitor_replication_channels");
    let channels = channels.unwrap_or("").split(',').map(str::trim);
    let channels: &Vec<_> = &channels
        .filter(|channel| !channel.is_empty())
        .map(String::from)
        .collect();
    let servers = groups
        .iter()
        .flat_map(|group| group.servers.iter().map(move |server| (group, server)));
    let visits = stream::iter(servers).map(|(group, server)| {
        let server = probed(group.protocol, server, effective);
        let domain = effective.committed.domains.iter().find(|domain| {
            domain.id.protocol == group.protocol && group.hostgroups.contains(&domain.id.writer.0)
        });
        let visitor = Visitor {
            connector,
            versions,
            server,
            group,
            domain,
            state: StateReader {
                group,
                channels,
                cluster,
                deadline,
            },
        };
        async move { timeout_at(deadline, visitor.visit()).await.ok() }
    });
    let mut visits = visits
        .buffered(PARALLEL_VISITS)
        .collect::<Vec<_>>()
        .await
        .into_iter();
    let of_group = |group: &Group| visits.by_ref().take(group.servers.len()).collect();
    groups.iter().map(of_group).collect()
}
