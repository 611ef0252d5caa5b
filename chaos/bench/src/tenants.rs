//! The catalog check with many tenants: clients write through a small pool while a migration visits
//! every tenant. Halfway, the node is restarted, and the clients return as a balancer would send them.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{anyhow, ensure};
use quorumsql_harness::client::{Client, Error, Protocol};
use quorumsql_harness::cluster::Demo;
use quorumsql_harness::lab::Lab;
use quorumsql_harness::servers::{MariaDb, PeerOptions, PgBouncer, Postgres, Server};
use quorumsql_harness::wait::{PATIENCE, eventually};
use tokio::task::JoinSet;

use crate::report::{Table, figure, fine, thousands};
use crate::rig::{DIRECT, PGBOUNCER, wanted};
use crate::server_costs::meter::{Cost, MARIADB_OPTION, Meter, POSTGRES_SETTINGS};

const TABLES: usize = 30;
const CLIENTS: usize = 16;
const POOL: u32 = 8;
/// The writes after which a client turns to another tenant.
const VISIT: usize = 200;
const COLUMNS: [&str; 10] = [
    "way",
    "errors",
    "writes/s",
    "first write, s",
    "longest wait, s",
    "check, % of a core",
    "migration, s",
    "server's CPU, µs/write",
    "statements/write",
    "logins",
];

#[derive(Clone, Copy)]
struct Layout {
    protocol: Protocol,
    tenants: usize,
    /// Each tenant has a PostgreSQL database instead of a schema.
    has_databases: bool,
    /// The shortest time of a migration.
    migration: Duration,
}

#[derive(Default)]
struct Tally {
    writes: u32,
    errors: Vec<Error>,
    /// The longest time from a start to a client's first write.
    first: Duration,
    longest: Duration,
}

/// A client's way to the tenants, and its connection with that connection's database.
struct Visitor {
    layout: Layout,
    address: (String, u16),
    open: Option<(String, Client)>,
}

/// Measures each number of schemas in `sizes`, and on PostgreSQL the first number of databases.
pub(crate) async fn run(
    protocol: Protocol,
    sizes: &[u16],
    migration: Duration,
) -> anyhow::Result<()> {
    let databases = sizes.first().filter(|_| protocol == Protocol::Pgsql);
    let all = (sizes.iter().map(|size| (size, false))).chain(databases.map(|size| (size, true)));
    for (&tenants, has_databases) in all {
        compare(Layout {
            protocol,
            tenants: tenants.into(),
            has_databases,
            migration,
        })
        .await?;
    }
    Ok(())
}

async fn compare(layout: Layout) -> anyhow::Result<()> {
    let Layout {
        protocol, tenants, ..
    } = layout;
    let mut lab = layout.start().await?;
    let kind = if layout.has_databases {
        "databases"
    } else {
        "schemas"
    };
    let title = format!(
        "{}: {tenants} {kind} of {TABLES} tables, {CLIENTS} clients",
        protocol.title()
    );
    let mut table = Table::new(title, &COLUMNS);
    let mut errors = Vec::new();
    let ways = [
        ("node", Some("{}")),
        ("node, sharing = always", Some(r#"{"sharing": "always"}"#)),
        (PGBOUNCER, None),
        (DIRECT, None),
    ];
    let mut is_running = true;
    for (step, (name, attributes)) in ways.into_iter().enumerate() {
        let mut address = (lab.demo.host(1), protocol.node_port());
        let _peer;
        if let Some(attributes) = attributes {
            let sql = format!(
                "UPDATE {0}_users SET attributes = '{attributes}'; LOAD {0} USERS TO RUNTIME",
                protocol.name()
            );
            lab.demo.admin(1, &sql);
        } else if name == DIRECT {
            address = ("127.0.0.1".into(), lab.server.port());
        } else if protocol == Protocol::Pgsql && wanted("pgbouncer", PGBOUNCER) {
            let peer = PgBouncer::start_with(PeerOptions {
                connections: POOL,
                ..PeerOptions::plain(lab.server.port())
            });
            address = ("127.0.0.1".into(), peer.port);
            _peer = peer;
        } else {
            continue;
        }
        let mut tally = Tally::default();
        let mut seconds = 0.0;
        let mut check = 0.0;
        let mut cost = Cost::default();
        for half in [0..tenants / 2, tenants / 2..tenants] {
            // Beside another way, the node's monitor would add to that way's cost.
            if is_running {
                lab.demo.kill(1);
            }
            is_running = attributes.is_some();
            if is_running {
                restart(&mut lab.demo).await;
            }
            check -= check_seconds(&lab)?;
            let meter = Meter::start(&lab.server)?;
            let began = Instant::now();
            migrate(layout, &address, half, step, &mut tally).await?;
            seconds += began.elapsed().as_secs_f64();
            meter.add_to(&mut cost, &lab.server)?;
            check += check_seconds(&lab)?;
        }
        table.row(vec![
            name.into(),
            tally.errors.len().to_string(),
            thousands(f64::from(tally.writes) / seconds),
            fine(tally.first.as_secs_f64()),
            fine(tally.longest.as_secs_f64()),
            figure(100.0 * check / seconds),
            figure(seconds),
            thousands(1e6 * cost.seconds / f64::from(tally.writes)),
            fine(cost.statements / f64::from(tally.writes)),
            thousands(cost.logins),
        ]);
        errors.append(&mut tally.errors);
    }
    println!("{table}");
    ensure!(
        errors.is_empty(),
        "clients got errors, such as {:?}",
        errors[0]
    );
    Ok(())
}

async fn restart(demo: &mut Demo) {
    demo.restart(1);
    let is_ready = async || {
        demo.http(1, "/readyz")
            .is_some_and(|(status, _)| status == 200)
    };
    eventually("the node", PATIENCE, is_ready).await;
}

/// The server's time for the monitor's statements and for polls on the pool's connections: CPU time
/// on MariaDB, and the time of planning and execution on PostgreSQL.
fn check_seconds(lab: &Lab) -> anyhow::Result<f64> {
    let sql = if lab.is_pgsql() {
        "SELECT coalesce(sum(total_plan_time + total_exec_time), 0) / 1000 FROM pg_stat_statements \
         WHERE userid = 'monitor'::regrole OR userid = 'demo'::regrole AND query ~ 'pg_attrdef|pg_lock_status'"
    } else {
        "SELECT COALESCE(SUM(CPU_TIME), 0) FROM information_schema.USER_STATISTICS WHERE USER = 'monitor'"
    };
    Ok(lab.root(sql).trim().parse()?)
}

/// Gives the `migrated` tenants a column, a table and a trigger, while the clients write to all.
async fn migrate(
    layout: Layout,
    address: &(String, u16),
    migrated: Range<usize>,
    step: usize,
    tally: &mut Tally,
) -> anyhow::Result<()> {
    let visitor = || Visitor {
        layout,
        address: address.clone(),
        open: None,
    };
    let is_over = Arc::new(AtomicBool::new(false));
    let clients: JoinSet<_> = (0..CLIENTS)
        .map(|number| visitor().write(number, Arc::clone(&is_over)))
        .collect();
    let mut author = visitor();
    let mut pace = tokio::time::interval(layout.migration / u32::try_from(layout.tenants)?);
    for tenant in migrated {
        pace.tick().await;
        let column = format!(
            "ALTER TABLE {}.t0 ADD c{step} int DEFAULT 0",
            layout.schema(tenant)
        );
        for sql in layout
            .table(tenant, TABLES + step)
            .into_iter()
            .chain([column])
        {
            tally.errors.extend(author.run(tenant, &sql).await.err());
        }
    }
    is_over.store(true, Ordering::Relaxed);
    for mut own in clients.join_all().await {
        tally.writes += own.writes;
        tally.errors.append(&mut own.errors);
        tally.first = tally.first.max(own.first);
        tally.longest = tally.longest.max(own.longest);
    }
    Ok(())
}

impl Visitor {
    async fn run(&mut self, tenant: usize, sql: &str) -> Result<(), Error> {
        let database = if self.layout.has_databases {
            format!("d{tenant}")
        } else {
            "demo".into()
        };
        let mut client = match self.open.take().filter(|(open, _)| *open == database) {
            Some((_, client)) => client,
            None => {
                Client::connect(
                    self.layout.protocol,
                    (&self.address.0, self.address.1),
                    ("demo", "demo"),
                    &database,
                )
                .await?
            }
        };
        client.query(sql).await?;
        self.open = Some((database, client));
        Ok(())
    }

    async fn write(mut self, number: usize, is_over: Arc<AtomicBool>) -> Tally {
        let mut tally = Tally::default();
        for count in (0..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
            let tenant =
                (number * self.layout.tenants / CLIENTS + count / VISIT) % self.layout.tenants;
            let sql = format!(
                "INSERT INTO {}.t{} (n) VALUES (1)",
                self.layout.schema(tenant),
                count % 3
            );
            let began = Instant::now();
            match self.run(tenant, &sql).await {
                Ok(()) => tally.writes += 1,
                Err(error) => tally.errors.push(error),
            }
            tally.longest = tally.longest.max(began.elapsed());
            if count == 0 {
                tally.first = tally.longest;
            }
        }
        tally
    }
}

impl Layout {
    fn schema(self, tenant: usize) -> String {
        format!("s{}", if self.has_databases { 0 } else { tenant })
    }

    /// The DDL of a table with a harmless trigger.
    fn table(self, tenant: usize, number: usize) -> [String; 2] {
        let schema = self.schema(tenant);
        let event = format!("BEFORE INSERT ON {schema}.t{number} FOR EACH ROW");
        [
            format!("CREATE TABLE {schema}.t{number} (n int DEFAULT 0, seen timestamp NULL)"),
            self.protocol.pick(
                format!("CREATE TRIGGER {schema}.touch{number} {event} SET NEW.seen = NOW()"),
                format!("CREATE TRIGGER touch {event} EXECUTE FUNCTION {schema}.touch()"),
            ),
        ]
    }

    fn tenant(self, tenant: usize) -> String {
        let schema = self.schema(tenant);
        let function = format!(
            "CREATE FUNCTION {schema}.touch() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.seen := now(); RETURN NEW; END';"
        );
        let tables: Vec<_> = (0..TABLES)
            .flat_map(|number| self.table(tenant, number))
            .collect();
        format!(
            "CREATE SCHEMA {schema}; {} {}",
            self.protocol.pick("", &function),
            tables.join(";")
        )
    }

    /// Starts a server that has the tenants, and a node.
    async fn start(self) -> anyhow::Result<Lab> {
        let lab = Lab::start(match self.protocol {
            Protocol::Mysql => Server::MariaDb(MariaDb::start(
                1,
                &[MARIADB_OPTION, "--innodb-file-per-table=0"],
            )),
            Protocol::Pgsql => Server::Postgres(Postgres::start(
                &[
                    &POSTGRES_SETTINGS[..],
                    &[
                        "max_connections=2000",
                        "pg_stat_statements.track_planning=on",
                    ],
                ]
                .concat(),
            )),
        });
        let _prepared = lab.root(self.protocol.pick(
            "GRANT ALL ON *.* TO demo; GRANT SELECT, SHOW VIEW, TRIGGER, PROCESS ON *.* TO monitor",
            "ALTER ROLE demo NOSUPERUSER CREATEDB; CREATE EXTENSION pg_stat_statements",
        ));
        let layout = Self {
            has_databases: false,
            ..self
        };
        let mut direct = Visitor {
            layout,
            address: ("127.0.0.1".into(), lab.server.port()),
            open: None,
        };
        let schemas = if self.has_databases { 1 } else { self.tenants };
        let copies = (0..self.tenants)
            .filter(|_| self.has_databases)
            .map(|tenant| format!("CREATE DATABASE d{tenant} TEMPLATE demo STRATEGY FILE_COPY"));
        for sql in (0..schemas).map(|tenant| self.tenant(tenant)).chain(copies) {
            direct
                .run(0, &sql)
                .await
                .map_err(|error| anyhow!("{error:?}"))?;
        }
        if lab.is_pgsql() {
            let _analyzed =
                lab.root("ANALYZE pg_class, pg_trigger, pg_proc, pg_attrdef, pg_type, pg_depend");
        }
        // A connection serves one database, so a smaller pool would measure only logins.
        let pool = if self.has_databases { 4 * POOL } else { POOL };
        lab.demo.admin(
            1,
            &format!(
                "DELETE FROM {0}_query_rules; LOAD {0} QUERY RULES TO RUNTIME FORCE; \
             UPDATE {0}_servers SET max_connections = {pool}; LOAD {0} SERVERS TO RUNTIME",
                self.protocol.name()
            ),
        );
        Ok(lab)
    }
}
