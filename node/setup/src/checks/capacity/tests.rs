use quorumsql_config::Protocol;
use quorumsql_documents::Document;

use super::*;

const SPLIT: &str = "pgsql_query_rules destination_hostgroup=20 active=1";

/// Each line is a table's name and the `column=value` of one row.
fn document(lines: &[&str]) -> Document {
    let domain = [
        "pgsql_replication_hostgroups writer_hostgroup=10 reader_hostgroup=20",
        "pgsql_servers hostgroup_id=10 hostname=db port=5432",
        "pgsql_users username=app default_hostgroup=10",
    ];
    let mut document = Document::default();
    for line in domain.iter().chain(lines) {
        let (table, cells) = line.split_once(' ').unwrap();
        let cells = cells.split(' ').map(|cell| cell.split_once('=').unwrap());
        let row = cells.map(|(name, value)| (name.into(), Some(value.into())));
        let rows = document.tables.entry(table.into()).or_default();
        rows.push(row.collect());
    }
    document
}

#[test]
fn pools_of_all_nodes_and_hostgroups_leave_a_fifth_of_the_server() {
    let settings =
        |json| format!("pgsql_hostgroup_attributes hostgroup_id=10 hostgroup_settings={json}");
    let reserve = settings(r#"{"reserve_pool_size":5}"#);
    let scope = settings(r#"{"max_connections_scope":"cluster"}"#);
    let defaults =
        r#"pgsql_hostgroup_attributes hostgroup_id=20 servers_defaults={"max_connections":3}"#;
    let second_row = "pgsql_servers hostgroup_id=40 hostname=db port=5432";
    let pools = "pgsql_pools username=* database=* pool_size=5";
    for (lines, max_connections, nodes, expected) in [
        (vec![], 100, 1, Some(70)),
        (vec![], 100, 3, Some(18)),
        (vec![], 5000, 1, Some(1000)),
        (vec![], 30, 3, None),
        (vec![SPLIT], 100, 3, Some(9)),
        (vec![SPLIT, defaults], 100, 3, Some(15)),
        (vec![second_row], 100, 3, Some(9)),
        (vec![&reserve], 100, 3, Some(13)),
        (vec![&scope], 100, 3, Some(56)),
        (vec![pools], 100, 3, Some(1000)),
    ] {
        let server = Server {
            host: "db".into(),
            port: 5432,
            use_ssl: false,
            is_new: false,
        };
        let capacity = Capacity {
            max_connections,
            reserved: 3,
            databases: 2,
        };
        let document = document(&lines);
        let tables = Tables::new(&document, Protocol::Pgsql);
        let demand = Demand::new(tables, &server, capacity, nodes);
        assert_eq!(demand.fitting_size(|_| true), expected, "{lines:?}");
    }
}
