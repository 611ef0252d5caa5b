//! The role check of Galera nodes.
//!
//! SHOW works alike on MariaDB and Percona XtraDB Cluster, needs no privilege, is answered outside a primary component, and leaves out
//! what a product does not have.

use quorumsql_servers::probe::QueryRows;
use quorumsql_topology::status::mysql::State;
use quorumsql_topology::status::{Columns as _, TextRow};
use quorumsql_topology::{GaleraFacts, Position, ServerFacts};

use super::check::{CheckAnswer, Failure};
use super::querier::Querier;
use super::row::{first_row, required};

/// Keeps the check of a node with a long receive queue from waiting for that queue.
pub(super) const SETUP: &str = "SET SESSION wsrep_sync_wait = 0";

const STATUS: &str = "SHOW GLOBAL STATUS WHERE Variable_name IN ('wsrep_cluster_state_uuid', 'wsrep_cluster_status', 'wsrep_ready', \
    'wsrep_local_state', 'wsrep_cluster_conf_id', 'wsrep_cluster_size', 'wsrep_local_recv_queue', 'wsrep_local_recv_queue_max', \
    'wsrep_last_committed', 'wsrep_gcomm_uuid')";
const VARIABLES: &str = "SHOW GLOBAL VARIABLES WHERE Variable_name IN ('read_only', 'wsrep_desync', 'wsrep_reject_queries', \
    'wsrep_sst_donor_rejects_queries', 'pxc_maint_mode', 'wsrep_provider_options')";

pub(super) async fn role(server: &mut Querier<'_>) -> Result<CheckAnswer, Failure> {
    let mut answer = ask(server).await?;
    // MariaDB now and then answers with stray bytes for `wsrep_gcomm_uuid`. The bytes would count
    // as another machine, and could move the writer. They may begin with a NUL, and so look empty.
    if !matches!(identity(first_row(&answer)?), Ok(Some(_))) {
        answer = ask(server).await?;
    }
    let row = first_row(&answer)?;
    server.machine = identity(row)?.map(String::from);
    Ok(CheckAnswer::Role(ServerFacts::Galera(facts(row)?), None))
}

async fn ask(server: &mut Querier<'_>) -> Result<QueryRows, Failure> {
    let status = server.query(STATUS).await?;
    let variables = server.query(VARIABLES).await?;
    Ok(QueryRows::pivot(
        status.rows.into_iter().chain(variables.rows),
    ))
}

/// The member's identity; a server outside any cluster may have none.
fn identity(row: TextRow<'_>) -> Result<Option<&str>, Failure> {
    const NAME: &str = "wsrep_gcomm_uuid";
    if row.text(NAME).is_none() {
        return Ok(None);
    }
    required(row, NAME, |row, name| {
        row.text(name).filter(|text| is_uuid(text))
    })
    .map(Some)
}

fn is_uuid(text: &str) -> bool {
    text.split('-').map(str::len).eq([8, 4, 4, 4, 12])
        && text.bytes().all(|b| b == b'-' || b.is_ascii_hexdigit())
}

fn facts(row: TextRow<'_>) -> Result<GaleraFacts, Failure> {
    let primary =
        required(row, "wsrep_cluster_status", TextRow::text)?.eq_ignore_ascii_case("Primary");
    let options = row.text("wsrep_provider_options").unwrap_or_default();
    let option = |name: &str| {
        options
            .split(';')
            .filter_map(|pair| pair.split_once('='))
            .find(|pair| pair.0.trim() == name)?
            .1
            .trim()
            .parse()
            .ok()
    };
    Ok(GaleraFacts {
        cluster_uuid: State(row)
            .galera_cluster()
            .filter(|uuid| !uuid.trim_matches(['0', '-']).is_empty())
            .map(String::from),
        primary,
        ready: required(row, "wsrep_ready", TextRow::flag)?,
        // A server that was started without its provider has no state, and is not primary.
        local_state: required(row, "wsrep_local_state", TextRow::number)
            .or_else(|failure| if primary { Err(failure) } else { Ok(0) })?,
        conf_id: row
            .number("wsrep_cluster_conf_id")
            .filter(|id| *id != u64::MAX),
        cluster_size: required(row, "wsrep_cluster_size", TextRow::number)?,
        read_only: required(row, "read_only", TextRow::flag)?,
        desync: required(row, "wsrep_desync", TextRow::flag)?,
        rejects_queries: required(row, "wsrep_reject_queries", TextRow::text)? != "NONE",
        donor_rejects_queries: required(row, "wsrep_sst_donor_rejects_queries", TextRow::flag)?,
        maintenance: row
            .text("pxc_maint_mode")
            .is_some_and(|mode| mode != "DISABLED"),
        recv_queue: row.number("wsrep_local_recv_queue").unwrap_or(0),
        recv_queue_max: row.number("wsrep_local_recv_queue_max").unwrap_or(0),
        segment: option("gmcast.segment").unwrap_or(0),
        weight: option("pc.weight").unwrap_or(1),
        position: State(row).last_committed().map(Position::Seqno),
    })
}

#[cfg(test)]
mod tests {
    use super::super::check::Sign;
    use super::super::row::scripted;
    use super::*;

    const REQUIRED: &str = "wsrep_cluster_status=Primary wsrep_ready=ON wsrep_local_state=4 wsrep_cluster_size=3 read_only=OFF \
        wsrep_desync=OFF wsrep_reject_queries=NONE wsrep_sst_donor_rejects_queries=OFF";

    fn read(answer: &str) -> Result<GaleraFacts, Failure> {
        facts(first_row(&scripted(answer))?)
    }

    #[test]
    fn missing_or_null_values_give_no_facts_and_count_as_an_answer() {
        assert!(read(REQUIRED).is_ok());
        for pair in REQUIRED.split_whitespace() {
            let name = pair.split('=').next().unwrap();
            for answer in [
                REQUIRED.replace(pair, ""),
                format!("{name}=NULL {REQUIRED}"),
            ] {
                let failure = read(&answer).unwrap_err();
                assert!(
                    failure.sign == Sign::Answered && failure.text.ends_with(name),
                    "{failure:?}"
                );
            }
        }
    }

    #[test]
    fn stray_bytes_are_no_identity() {
        let read = |value: &str| {
            let answer = scripted(&format!("wsrep_gcomm_uuid={value}"));
            let found = identity(first_row(&answer).unwrap());
            found.map(|it| it.map(String::from)).map_err(|it| it.sign)
        };
        let uuid = "e1f9eb14-025d-11f2-a7bd-87c7dd0bf4f9";
        assert_eq!(read(uuid), Ok(Some(uuid.into())));
        assert_eq!(read("NULL"), Ok(None));
        for stray in ["@?\u{2}$\u{e}\u{7f}", &uuid[..35], &uuid.replace('e', "?")] {
            assert_eq!(read(stray), Err(Sign::Answered), "{stray:?}");
        }
    }

    #[test]
    fn scripted_pxc_maintenance_mode_and_provider_options_are_read() {
        for (mode, maintenance) in [
            ("DISABLED", false),
            ("MAINTENANCE", true),
            ("SHUTDOWN", true),
        ] {
            let facts = read(&format!("pxc_maint_mode={mode} wsrep_provider_options=a=1;gmcast.segment=2;pc.weight=5 {REQUIRED}")).unwrap();
            assert_eq!(
                (facts.maintenance, facts.segment, facts.weight),
                (maintenance, 2, 5)
            );
        }
    }

    #[test]
    fn a_node_outside_any_cluster_has_neither_identity_nor_view() {
        let outside = "wsrep_cluster_status=Disconnected wsrep_local_state=NULL wsrep_cluster_conf_id=18446744073709551615 \
            wsrep_cluster_state_uuid=00000000-0000-0000-0000-000000000000";
        let facts = read(&format!("{outside} {REQUIRED}")).unwrap();
        assert_eq!(
            (facts.primary, facts.conf_id, facts.cluster_uuid),
            (false, None, None)
        );
    }
}
