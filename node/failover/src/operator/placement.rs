//! `FAILOVER SAVE PLACEMENT`: writes the hostgroups that follow from the roles into the servers
//! table in MEMORY.

use quorumsql_proto::admin::Plan;
use quorumsql_runtime::Effective;
use quorumsql_store::command::{
    Op, Origin, Outcome, Request, RequestId, TableRows, Value, random_id,
};
use quorumsql_topology::{Domain, DomainState};

use super::{CHANGE_TIME, Operator, rejected};
use crate::command::{CommandError, Options};
use crate::reply::plan_header;

impl Operator {
    /// Adds rows, then deletes rows: if the second step fails, no server is lost and the command can be repeated.
    pub(super) async fn save_placement(
        &self,
        domain: &Domain,
        effective: &Effective,
        options: &Options,
        origin: Origin,
    ) -> Result<Plan, CommandError> {
        let state = effective.states.of(domain);
        options.check_version(state.role_version)?;
        let placed = placed(effective, domain, state);
        if placed.rows.is_empty() || state.writers().next().is_none() {
            return Err(CommandError::Refused {
                reason: "no_writable_server".into(),
                text: format!("{} has no primary to save", domain.id),
            });
        }
        let table = &placed.table;
        let module = domain.id.protocol_name().to_ascii_uppercase();
        let summary = format!(
            "{table} gets the hostgroups of runtime_{table}; LOAD {module} SERVERS TO RUNTIME puts these rows in force"
        );
        let plan = Plan {
            action: "save_placement".into(),
            reason: "operator".into(),
            summary,
            ..plan_header(domain.id, state.role_version)
        };
        if options.dry_run {
            return Ok(plan);
        }
        let client = random_id().map_err(CommandError::Unavailable)?;
        let mut affected = 0;
        for (seq, text) in (1..).zip(statements(&placed, domain)) {
            let op = Op::Sql {
                text,
                params: placed.rows.concat(),
                masked: format!("FAILOVER SAVE PLACEMENT {}", domain.id),
            };
            match self
                .consensus
                .submit(Request {
                    id: RequestId { client, seq },
                    origin: origin.clone(),
                    op,
                    timeout: CHANGE_TIME,
                })
                .await
            {
                Outcome::Committed(committed) => affected += committed.affected,
                Outcome::Rejected(rejection) | Outcome::Unknown(rejection) => {
                    return Err(rejected(rejection));
                }
            }
        }
        Ok(Plan {
            result: if affected == 0 {
                "unchanged"
            } else {
                "committed"
            }
            .into(),
            ..plan
        })
    }
}

/// The domain's rows of `runtime_*_servers`, except the rows that show a backup writer as SHUNNED
/// in the writer hostgroup.
fn placed(effective: &Effective, domain: &Domain, state: &DomainState) -> TableRows {
    let belongs = |row: &&[Value]| {
        let [
            Value::Integer(hostgroup),
            Value::Text(host),
            Value::Integer(port),
            ..,
        ] = row
        else {
            return false;
        };
        let writes = state
            .writers()
            .any(|writer| *writer.host == **host && i64::from(writer.port) == *port);
        domain
            .hostgroups()
            .iter()
            .any(|own| i64::from(own.0) == *hostgroup && (writes || *own != domain.id.writer))
    };
    let protocol = domain.id.protocol;
    let runtime = effective.servers[protocol.index()].rows();
    TableRows {
        table: format!("{}_servers", domain.id.protocol_name()),
        columns: effective.committed.side(protocol).servers.columns.clone(),
        rows: runtime.filter(belongs).map(Vec::from).collect(),
    }
}

/// The INSERT and the DELETE, which both take the values of `placed` as parameters. Rows that are
/// in the right hostgroup stay unchanged.
fn statements(placed: &TableRows, domain: &Domain) -> [String; 2] {
    let table = &placed.table;
    let columns = placed.columns.join(", ");
    let row = format!("({})", vec!["?"; placed.columns.len()].join(", "));
    let with = format!(
        "WITH placed ({columns}) AS (VALUES {})",
        vec![row; placed.rows.len()].join(", ")
    );
    let hostgroups = domain
        .hostgroups()
        .iter()
        .map(|hostgroup| hostgroup.0.to_string())
        .collect::<Vec<_>>()
        .join(", ");
    // A status is saved only if an operator set it. During a write, runtime_* shows the configured
    // rows.
    let configured = format!(
        "SELECT hostname, port, status FROM runtime_{table} WHERE hostgroup_id IN ({hostgroups})"
    );
    let status = format!(
        "CASE WHEN (hostname, port, status) IN ({configured}) THEN status ELSE 'ONLINE' END"
    );
    let values: Vec<&str> = placed
        .columns
        .iter()
        .map(|column| if column == "status" { &status } else { column }.as_str())
        .collect();
    [
        format!(
            "{with} INSERT OR IGNORE INTO {table} ({columns}) SELECT {} FROM placed",
            values.join(", ")
        ),
        format!(
            "{with} DELETE FROM {table} WHERE hostgroup_id IN ({hostgroups}) AND (hostname, port) IN (SELECT hostname, port FROM placed) \
             AND (hostgroup_id, hostname, port) NOT IN (SELECT hostgroup_id, hostname, port FROM placed)"
        ),
    ]
}
