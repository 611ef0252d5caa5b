//! Gives the checks of a cutover the leader's knowledge, and a thread.

use quorumsql_config::{Protocol, ServerAddress};
use quorumsql_cutover::checks::{self, Census, Checked, Context, Depth, Examined};
use quorumsql_servers::probe::ProbeConnector;
use quorumsql_topology::cutover::{self, Cause, Failure};
use tokio::sync::{mpsc, oneshot};

use crate::accounts;
use crate::holder::Holder;
use crate::sessions::census;
use crate::thread::{ThreadError, on_own_thread};
use crate::view::DomainView;

impl From<ThreadError> for Failure {
    fn from(error: ThreadError) -> Self {
        Self::new(Cause::Setup, error.to_string())
    }
}

/// Runs all checks for a cutover to `target`. If the target has no row, only the serving side is
/// examined. Dropping the future closes the checks' connections.
pub(super) async fn check(
    holder: &Holder,
    view: &DomainView,
    target: &ServerAddress,
    depth: Depth,
) -> Result<Checked, Failure> {
    let obstacles = cutover::obstacles(&view.situation(&view.sightings()), target);

    // The checks' sessions would disturb a running cutover, and would find both sides closed.
    if view.state.cutover.is_some() {
        return Ok(Checked {
            findings: obstacles,
            ..Checked::default()
        });
    }
    if view.domain.member(target).is_none() {
        let examined = examine(holder, view).await?;
        return Ok(checks::check_before_copy(obstacles, examined));
    }
    let (context, mut requests) = context(holder, view, target);
    let work = move |connector: ProbeConnector| async move {
        checks::check(&context, &connector, depth, obstacles).await
    };
    let take_censuses = async {
        while let Some(request) = requests.recv().await {
            drop(request.send(census(&holder.node, view.domain.id).await));
        }
    };
    let (checked, ()) = tokio::join!(on_own_thread(&holder.node.dataplane, work), take_censuses);
    Ok(checked?)
}

/// Examines the domain's writer alone, and contacts no other server.
pub(super) async fn examine(holder: &Holder, view: &DomainView) -> Result<Examined, Failure> {
    let refusal = |text: &str| Failure::new(Cause::Setup, text);
    if view.domain.id.protocol != Protocol::Pgsql {
        return Err(refusal("a cutover moves only PostgreSQL domains"));
    }
    let writer = view.state.writers().next();
    let writer = writer.ok_or_else(|| refusal("the domain has no primary"))?;
    let (context, _) = context(holder, view, writer);
    let work =
        move |connector: ProbeConnector| async move { checks::examine(&context, &connector).await };
    Ok(on_own_thread(&holder.node.dataplane, work).await?)
}

/// The input of the checks, and the receiver of their requests for a census.
fn context(
    holder: &Holder,
    view: &DomainView,
    target: &ServerAddress,
) -> (Context, mpsc::Receiver<oneshot::Sender<Census>>) {
    let id = view.domain.id;
    let effective = holder.effective();
    let (censuses, requests) = mpsc::channel(1);
    let monitor = (holder.node.runtime.targets().borrow())
        .get(&(id.protocol, target.clone()))
        .filter(|target| !target.is_on_request)
        .map(|target| target.settings.account.as_ref().clone());
    let context = Context {
        domain: view.domain.clone(),
        writer: view.state.writers().next().cloned(),
        survey: view.survey.clone(),
        server_tables: effective
            .committed
            .side(id.protocol)
            .servers
            .tables
            .to_vec(),
        target: target.clone(),
        logins: accounts::logins(effective, id),
        timeout: holder.node.variables().executor_timeout,
        users: accounts::users(&holder.node, &view.domain),
        monitor,
        censuses,
        equal_schemas: holder.equal_schemas.clone(),
    };
    (context, requests)
}
