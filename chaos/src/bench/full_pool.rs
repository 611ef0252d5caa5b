//! More clients than server connections, which is what a pooler is for.

use std::path::Path;

use anyhow::Context as _;
use mysql_async::prelude::Queryable as _;
use quorumsql_harness::servers::PgBouncer;

use super::clients::{admin, execute};
use super::compare::{COMPARED, ROW, compared, interleaved, row};
use super::load::{Load, Query};
use super::report::Table;
use super::rig::{PGBOUNCER, Protocol, Rig, Way};

const CLIENTS: usize = 128;
const CONNECTIONS: u32 = 40;

/// Point selects through PgBouncer and the nodes, all with the same limit.
pub(crate) async fn run(against: Option<&Path>, seconds: u64) -> anyhow::Result<()> {
    let rig = Rig::start(Protocol::Pgsql, against)?;
    let unlimited = rig.ways.iter().find(|way| way.name == PGBOUNCER);
    let pgbouncer = unlimited.map(|way| (way, PgBouncer::with_pool(rig.ways[0].port, CONNECTIONS)));
    let peer = pgbouncer.as_ref().map(|(way, limited)| Way {
        port: limited.port,
        pid: Some(limited.process.pid()),
        ..(*way).clone()
    });
    for node in rig.nodes() {
        limit(node).await?;
    }
    let about =
        format!("### PostgreSQL point selects, {CLIENTS} clients on {CONNECTIONS} connections");
    let mut ratios = Table::new(
        format!("{about}: the node in relation to the others"),
        &[&["statements"], COMPARED].concat(),
    );
    let mut figures = Table::new(
        format!("{about}: figures (opened: server connections since the node's start)"),
        &[&["statements"], ROW, &["opened"]].concat(),
    );
    for prepared in [false, true] {
        let ways = peer.iter().chain(rig.nodes());
        let ways: Vec<&Way> = ways.filter(|way| way.prepared || !prepared).collect();
        let load = Load {
            protocol: Protocol::Pgsql,
            query: Query::PointSelect,
            prepared,
            clients: CLIENTS,
            seconds,
        };
        let (cells, kind) = (interleaved(&load, &ways)?, vec![load.kind().to_owned()]);
        for cells in compared(&cells) {
            ratios.row([kind.clone(), cells].concat());
        }
        for (cell, way) in cells.iter().zip(ways) {
            let opened = if way.name == PGBOUNCER {
                String::new()
            } else {
                opened(way).await?
            };
            figures.row([kind.clone(), row(cell), vec![opened]].concat());
        }
    }
    println!("{ratios}{figures}");
    Ok(())
}

/// Without rules all statements go to one hostgroup, so the node has one limit, as PgBouncer has.
async fn limit(node: &Way) -> anyhow::Result<()> {
    let statements = [
        format!("UPDATE pgsql_servers SET max_connections = {CONNECTIONS}"),
        "LOAD PGSQL SERVERS TO RUNTIME".into(),
        // PgBouncer, too, keeps its idle connections while the other has its turn.
        "SET pgsql-free_connections_pct = 100".into(),
        "LOAD PGSQL VARIABLES TO RUNTIME".into(),
        "DELETE FROM pgsql_query_rules".into(),
        "LOAD PGSQL QUERY RULES TO RUNTIME FORCE".into(),
    ];
    execute(&mut admin(&node.host).await?, &statements).await
}

async fn opened(node: &Way) -> anyhow::Result<String> {
    let sql = "SELECT SUM(ConnOK) FROM stats_pgsql_connection_pool";
    let opened = admin(&node.host).await?.query_first(sql).await?;
    opened.context("the node shows no pool")
}
