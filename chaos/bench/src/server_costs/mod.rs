//! The cost of a fixed amount of work to PostgreSQL: on direct connections, behind PgBouncer, and
//! behind a node.
//!
//! Each turn has a new copy of its database and a new proxy with an empty pool. So a turn includes
//! the first logins and the node's first read of the catalog, and no other proxy runs meanwhile.

pub(crate) mod meter;
pub(crate) mod plans;

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, anyhow};
use clap::Args;
use quorumsql_harness::cluster::Demo;
use quorumsql_harness::process::{python_program, try_output};
use quorumsql_harness::servers::{PeerOptions, PgBouncer, Postgres, Server};

use self::meter::{Cost, Meter, POSTGRES_SETTINGS};
use crate::report::{Table, fine, median, spread, thousands};
use crate::rig::{DIRECT, NODE, PGBOUNCER, wanted};

/// The clients of pgbench, and the threads of the ORM.
const CLIENTS: u32 = 16;
const POOL: u32 = 8;
/// The most rounds. The work is fixed, so the figures vary less than those of timed turns.
const MAX_ROUNDS: usize = 3;
/// The database of a turn.
const DATABASE: &str = "work";
const COLUMNS: [&str; 7] = [
    "Work",
    "Way",
    "Server's CPU, ms",
    "Range",
    "CPU to PgBouncer",
    "Statements",
    "Logins",
];

/// The Django application, whose header lists its commands.
pub(crate) const SHOP: &str = include_str!("shop.py");
const AUDITED_TABLE: &str = "SET ROLE demo; CREATE TABLE orders (id bigserial PRIMARY KEY, n int); \
    CREATE TABLE orders_history (LIKE orders); \
    CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN BODY; RETURN NULL; END $$; \
    CREATE TRIGGER audit AFTER INSERT ON orders FOR EACH ROW EXECUTE FUNCTION audit('orders_history')";
const AUDIT: &str = "INSERT INTO orders_history SELECT (NEW).*";
const DYNAMIC_AUDIT: &str =
    "EXECUTE 'INSERT INTO ' || quote_ident(TG_ARGV[0]) || ' SELECT ($1).*' USING NEW";
const AUDITED_WRITE: &str = "INSERT INTO orders (n) VALUES (1) RETURNING id;";

/// Options of the part `server-costs`.
#[derive(Args)]
pub(crate) struct CostArgs {
    /// For the part server-costs: the transactions of TPC-B and of the audited table in each turn. The ORM makes a tenth as many, and Django runs a fiftieth as many tests.
    #[arg(long, default_value_t = 4000, value_parser = clap::value_parser!(u32).range(160..=10_000_000))]
    transactions: u32,
}

#[derive(Clone, Copy)]
enum Work {
    TpcB,
    Orm,
    Audit,
    DynamicAudit,
    Migrations,
}

/// Where the clients connect.
struct Address {
    host: String,
    port: u16,
}

struct Site {
    server: Server,
    /// Holds the scripts of the clients.
    directory: tempfile::TempDir,
    transactions: u32,
}

/// Prints the table. `rounds` is an upper limit.
pub(crate) fn run(args: &CostArgs, rounds: usize) -> anyhow::Result<()> {
    let site = Site::start(args.transactions)?;
    let mut ways = vec![DIRECT, NODE];
    if wanted("pgbouncer", PGBOUNCER) {
        ways.insert(1, PGBOUNCER);
    }
    let rounds = rounds.min(MAX_ROUNDS);
    let title = format!(
        "PostgreSQL: the server's cost for {CLIENTS} clients on {POOL} connections, medians of {rounds} rounds"
    );
    let mut table = Table::new(title, &COLUMNS);
    for work in Work::ALL {
        if work.needs_django() && !has_django() {
            println!("Django is not installed for {}: left out", python_program());
            continue;
        }
        site.prepare(work)?;
        let mut costs = vec![Vec::new(); ways.len()];
        for round in 0..rounds {
            for turn in 0..ways.len() {
                let place = (round + turn) % ways.len();
                let cost = site.measure(work, ways[place]);
                costs[place].push(cost.with_context(|| ways[place])?);
            }
        }
        add_rows(&mut table, &work.title(args.transactions), &ways, &costs);
    }
    println!("{table}");
    Ok(())
}

fn add_rows(table: &mut Table, work: &str, ways: &[&str], costs: &[Vec<Cost>]) {
    let millis = |costs: &[Cost]| Vec::from_iter(costs.iter().map(|cost| cost.seconds * 1000.0));
    let peer = ways.iter().position(|way| *way == PGBOUNCER);
    let of_peer = peer.map_or(f64::NAN, |peer| median(millis(&costs[peer])));
    for (way, costs) in ways.iter().zip(costs) {
        let cpu = median(millis(costs));
        table.row(vec![
            work.into(),
            (*way).into(),
            thousands(cpu),
            spread(&millis(costs), thousands),
            fine(cpu / of_peer),
            thousands(median(costs.iter().map(|cost| cost.statements))),
            thousands(median(costs.iter().map(|cost| cost.logins))),
        ]);
    }
}

pub(crate) fn has_django() -> bool {
    let import = Command::new(python_program())
        .args(["-c", "import django, psycopg"])
        .output();
    import.is_ok_and(|output| output.status.success())
}

impl Work {
    const ALL: [Self; 5] = [
        Self::TpcB,
        Self::Orm,
        Self::Audit,
        Self::DynamicAudit,
        Self::Migrations,
    ];

    fn needs_django(self) -> bool {
        matches!(self, Self::Orm | Self::Migrations)
    }

    /// The number of transactions or tests in a turn.
    fn count(self, transactions: u32) -> u32 {
        match self {
            Self::TpcB | Self::Audit | Self::DynamicAudit => transactions / CLIENTS * CLIENTS,
            Self::Orm => transactions / 10 / CLIENTS * CLIENTS,
            Self::Migrations => transactions / 50,
        }
    }

    fn title(self, transactions: u32) -> String {
        let count = thousands(self.count(transactions).into());
        match self {
            Self::TpcB => format!("{count} transactions of TPC-B"),
            Self::Orm => format!("{count} transactions of Django's ORM"),
            Self::Audit => format!("{count} rows, audit trigger"),
            Self::DynamicAudit => format!("{count} rows, audit trigger with `EXECUTE`"),
            Self::Migrations => format!("Django's migrations and {count} tests"),
        }
    }
}

impl Site {
    fn start(transactions: u32) -> anyhow::Result<Self> {
        let server = Server::Postgres(Postgres::start(&POSTGRES_SETTINGS));
        server.root("CREATE EXTENSION pg_stat_statements");
        Self::at(server, transactions)
    }

    fn at(server: Server, transactions: u32) -> anyhow::Result<Self> {
        server.root("ALTER ROLE demo NOSUPERUSER CREATEDB");
        let directory = tempfile::tempdir()?;
        std::fs::write(directory.path().join("write.sql"), AUDITED_WRITE)?;
        std::fs::write(directory.path().join("shop.py"), SHOP)?;
        Ok(Self {
            server,
            directory,
            transactions,
        })
    }

    fn direct(&self) -> Address {
        Address {
            host: "127.0.0.1".into(),
            port: self.server.port(),
        }
    }

    /// A node without rules, with a pool of so many `connections`.
    fn start_node(&self, connections: u32) -> Demo {
        let server = format!("127.0.0.1:{}", self.server.port());
        let node = Demo::bare(1, &[("pgsql", &server)], &[]);
        let pool = format!(
            "DELETE FROM pgsql_query_rules; LOAD PGSQL QUERY RULES TO RUNTIME FORCE; \
             UPDATE pgsql_servers SET max_connections = {connections}; LOAD PGSQL SERVERS TO RUNTIME"
        );
        node.admin(1, &pool);
        node
    }

    fn address_of(&self, node: &Demo) -> Address {
        Address {
            host: node.host(1),
            port: self.server.protocol().node_port(),
        }
    }

    /// Replaces the database `name` by a copy of `template`.
    fn copy(&self, template: &str, name: &str) {
        (self.server).root(&format!("DROP DATABASE IF EXISTS {name} WITH (FORCE)"));
        (self.server).root(&format!(
            "CREATE DATABASE {name} OWNER demo TEMPLATE {template}"
        ));
    }

    /// Makes the database `prepared`, of which each turn of `work` gets a copy.
    fn prepare(&self, work: Work) -> anyhow::Result<()> {
        self.copy("template0", DATABASE);
        let define_audit = |body| {
            let mut psql = Command::new(Postgres::client_program("psql"));
            self.direct()
                .run(psql.args(["-Xc", &AUDITED_TABLE.replace("BODY", body)]))
        };
        match work {
            Work::TpcB => self.direct().run(pgbench().args(["-iq", "-s4"]))?,
            Work::Orm => self.direct().run(&mut self.django("prepare", 0))?,
            Work::Audit => define_audit(AUDIT)?,
            Work::DynamicAudit => define_audit(DYNAMIC_AUDIT)?,
            Work::Migrations => {}
        }
        self.copy(DATABASE, "prepared");
        Ok(())
    }

    fn measure(&self, work: Work, way: &str) -> anyhow::Result<Cost> {
        self.copy("prepared", DATABASE);
        self.server.root("SELECT pg_stat_statements_reset()");
        match way {
            PGBOUNCER => {
                let peer = PgBouncer::start_with(PeerOptions {
                    connections: POOL,
                    ..PeerOptions::plain(self.server.port())
                });
                let port = peer.port;
                self.measure_at(
                    work,
                    &Address {
                        port,
                        ..self.direct()
                    },
                )
            }
            NODE => {
                let node = self.start_node(POOL);
                self.measure_at(work, &self.address_of(&node))
            }
            _ => self.measure_at(work, &self.direct()),
        }
    }

    fn measure_at(&self, work: Work, address: &Address) -> anyhow::Result<Cost> {
        let count = work.count(self.transactions);
        let load = |script: Option<&Path>| {
            let mut command = pgbench();
            command.args(["-n", &format!("-c{CLIENTS}")]);
            command.arg(format!("-t{}", count / CLIENTS));
            command.args(script.map(|script| format!("-f{}", script.display())));
            command
        };
        let mut clients = match work {
            Work::TpcB => load(None),
            Work::Audit | Work::DynamicAudit => {
                load(Some(&self.directory.path().join("write.sql")))
            }
            Work::Orm => self.django("transactions", count),
            Work::Migrations => self.django("tests", count),
        };
        let mut cost = Cost::default();
        let meter = Meter::start(&self.server)?;
        address.run(&mut clients)?;
        meter.add_to(&mut cost, &self.server)?;
        Ok(cost)
    }

    fn django(&self, verb: &str, count: u32) -> Command {
        let mut command = Command::new(python_program());
        command.arg(self.directory.path().join("shop.py"));
        command.args([verb, &count.to_string(), &CLIENTS.to_string()]);
        command
    }
}

fn pgbench() -> Command {
    Command::new(Postgres::client_program("pgbench"))
}

impl Address {
    /// Runs a client of libpq to its end.
    fn run(&self, client: &mut Command) -> anyhow::Result<()> {
        self.output_of(client).map(drop)
    }

    /// Like [`Self::run`], and returns what the client has printed.
    fn output_of(&self, client: &mut Command) -> anyhow::Result<String> {
        client.envs([
            ("PGHOST", &*self.host),
            ("PGPORT", &self.port.to_string()),
            ("PGUSER", "demo"),
            ("PGPASSWORD", "demo"),
            ("PGDATABASE", DATABASE),
            ("PGSSLMODE", "disable"),
        ]);
        try_output(client).map_err(|error| anyhow!("a client has failed: {error}"))
    }
}
