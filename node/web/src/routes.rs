//! The routes of `/api/v1`. Both the router and the OpenAPI description are built from this list.

use Method::{Delete, Get, Post};
use Target::{Account, Description, LogIn, LogOut, Overview, Rpc, View};

pub(crate) const PREFIX: &str = "/api/v1";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Method {
    Get,
    Post,
    Delete,
}

/// The handler of a route.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Target {
    /// `Service/Method` of `quorumsql.admin.v1`. A `{name}` in the path is a field of the request.
    Rpc(&'static str),
    Overview,
    View,
    LogIn,
    Account,
    LogOut,
    Description,
}

/// `ClusterAdmin/Backup` has no route, because a backup holds passwords. `Failover/ReportRebuild`
/// is only for the service on database hosts.
#[rustfmt::skip]
pub(crate) const ROUTES: &[(Method, &str, Target)] = &[
    (Get,    "/openapi.json",                     Description),
    (Post,   "/session",                          LogIn),
    (Get,    "/session",                          Account),
    (Delete, "/session",                          LogOut),
    (Get,    "/overview",                         Overview),
    (Get,    "/stats/{view}",                     View),
    (Post,   "/sql",                              Rpc("Sql/Execute")),
    (Get,    "/cluster",                          Rpc("ClusterAdmin/Status")),
    (Get,    "/servers",                          Rpc("ClusterAdmin/ListServers")),
    (Get,    "/problems",                         Rpc("ClusterAdmin/ListProblems")),
    (Post,   "/cluster/join-tokens",              Rpc("ClusterAdmin/CreateJoinToken")),
    (Post,   "/cluster/leave",                    Rpc("ClusterAdmin/Leave")),
    (Post,   "/cluster/replace",                  Rpc("ClusterAdmin/Replace")),
    (Post,   "/cluster/rotate-peer-key",          Rpc("ClusterAdmin/RotatePeerKey")),
    (Post,   "/cluster/transfer-leadership",      Rpc("ClusterAdmin/TransferLeadership")),
    (Post,   "/cluster/finalize-upgrade",         Rpc("ClusterAdmin/FinalizeUpgrade")),
    (Delete, "/cluster/members/{node_id}",        Rpc("ClusterAdmin/Remove")),
    (Post,   "/cluster/members/{node_id}/promote", Rpc("ClusterAdmin/Promote")),
    (Post,   "/cluster/members/{node_id}/demote", Rpc("ClusterAdmin/Demote")),
    (Get,    "/config",                           Rpc("Config/Get")),
    (Get,    "/config/diff",                      Rpc("Config/Diff")),
    (Get,    "/config/history",                   Rpc("Config/History")),
    (Get,    "/config/watch",                     Rpc("Config/Watch")),
    (Post,   "/config/apply",                     Rpc("Config/Apply")),
    (Post,   "/config/rollback",                  Rpc("Config/Rollback")),
    (Post,   "/setup",                            Rpc("Setup/Run")),
    (Post,   "/setup/check",                      Rpc("Setup/Check")),
    (Get,    "/failover",                         Rpc("Failover/GetStatus")),
    (Get,    "/failover/verdicts",                Rpc("Failover/ListVerdicts")),
    (Get,    "/failover/locks",                   Rpc("Failover/ListLocks")),
    (Get,    "/failover/decisions",               Rpc("Failover/ListDecisions")),
    (Get,    "/failover/watch",                   Rpc("Failover/WatchDecisions")),
    (Get,    "/failover/standings",               Rpc("Failover/ListStandings")),
    (Get,    "/failover/evaluate",                Rpc("Failover/Evaluate")),
    (Post,   "/failover/prepare",                 Rpc("Failover/Prepare")),
    (Post,   "/failover/prepare-cutover",         Rpc("Failover/PrepareCutover")),
    (Post,   "/failover/describe-upgrade",        Rpc("Failover/DescribeUpgrade")),
    (Post,   "/failover/cutover",                 Rpc("Failover/Cutover")),
    (Post,   "/failover/switchover",              Rpc("Failover/Switchover")),
    (Post,   "/failover/promote",                 Rpc("Failover/Promote")),
    (Post,   "/failover/abort",                   Rpc("Failover/Abort")),
    (Post,   "/failover/freeze",                  Rpc("Failover/Freeze")),
    (Post,   "/failover/unfreeze",                Rpc("Failover/Unfreeze")),
    (Post,   "/failover/acknowledge",             Rpc("Failover/Acknowledge")),
    (Post,   "/failover/quarantine",              Rpc("Failover/Quarantine")),
    (Post,   "/failover/release",                 Rpc("Failover/Release")),
    (Post,   "/failover/rebuild",                 Rpc("Failover/Rebuild")),
    (Post,   "/failover/downtime",                Rpc("Failover/SetDowntime")),
    (Post,   "/failover/end-downtime",            Rpc("Failover/EndDowntime")),
    (Post,   "/failover/accept-identity",         Rpc("Failover/AcceptIdentity")),
    (Post,   "/failover/take-over",               Rpc("Failover/TakeOver")),
    (Post,   "/failover/save-placement",          Rpc("Failover/SavePlacement")),
    (Get,    "/traffic/digests",                  Rpc("Traffic/GetDigests")),
    (Post,   "/traffic/tail",                     Rpc("Traffic/ReadTail")),
    (Get,    "/retrieval",                        Rpc("Retrieval/GetStatus")),
    (Post,   "/retrieval/query",                  Rpc("Retrieval/Query")),
    (Post,   "/retrieval/runs",                   Rpc("Retrieval/StartIngest")),
    (Post,   "/retrieval/runs/{run_id}",          Rpc("Retrieval/GetIngest")),
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages;

    #[test]
    fn every_call_for_people_has_one_route() {
        for service in messages::POOL.services() {
            for method in service.methods() {
                let name = format!("{}/{}", service.name(), method.name());
                let is_its = |route: &&(_, _, Target)| matches!(route.2, Rpc(rpc) if rpc == name);
                let expected =
                    usize::from(name != "Failover/ReportRebuild" && name != "ClusterAdmin/Backup");
                assert_eq!(ROUTES.iter().filter(is_its).count(), expected, "{name}");
            }
        }
    }

    #[test]
    fn every_route_names_a_call_and_its_fields() {
        for (_, path, target) in ROUTES {
            let Rpc(name) = target else { continue };
            let input = messages::method(name).unwrap().input();
            for field in path.split('/').filter_map(|part| part.strip_prefix('{')) {
                let field = input.get_field_by_name(field.trim_end_matches('}'));
                assert!(field.is_some(), "{path}");
            }
        }
    }
}
