//! The operator's side of `ctl failover scripts`: asks the leader for the facts of the serving side.

use quorumsql_proto::admin::UpgradeFacts;
use quorumsql_tasks::BoxFuture;

use super::{CHANGE_TIME, Operator, Selector, unexpected_answer};
use crate::command::{CommandError, HolderRequest, Outcome};
use crate::reply::CHECK_TIME;

impl Operator {
    /// The facts from which `ctl` writes the scripts of a major upgrade.
    pub fn describe_upgrade(
        &self,
        selector: Selector,
    ) -> BoxFuture<'_, Result<UpgradeFacts, CommandError>> {
        Box::pin(async move {
            if selector.hostgroup.is_none() {
                let text = "the scripts of an upgrade need a hostgroup";
                return Err(CommandError::Invalid(text.into()));
            }
            let effective = self.runtime.current().await;
            let selector = selector.preferring_pgsql();
            let domain = selector.select(&effective.committed.domains)?[0];
            self.check_cutover(domain)?;
            let request = HolderRequest::DescribeUpgrade(domain.id.to_string());
            let answer = self.failover.ask(request, CHECK_TIME + CHANGE_TIME);
            match answer.await?? {
                Outcome::Upgrade(facts) => Ok(*facts),
                _ => Err(unexpected_answer()),
            }
        })
    }
}
