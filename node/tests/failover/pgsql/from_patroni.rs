//! Runs the commands of docs/start/from-patroni.md on a real Patroni cluster, while clients write
//! and read through three nodes. The test stands in for systemd. Only `--long` runs these tests.

use std::process::Command;

use quorumsql_harness::cluster::{PATIENT, binary};
use quorumsql_harness::installed::{SERVER_ACCOUNT, postgres_programs};
use quorumsql_harness::own_file;
use quorumsql_harness::process::try_output;
use quorumsql_harness::servers::Patroni;
use quorumsql_harness::wait::{contains, equal, wait_for};
use tokio::sync::oneshot;

use crate::ledger::{CREATE_LEDGER, Ledger, assert_no_errors, writers_in_turn};
use crate::support::{Cluster, LIMIT, pg_one, pgsql};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/start/from-patroni.md");
const HOSTS: [&str; 3] = ["db1", "db2", "db3"];
const DATA: &str = "/var/lib/postgresql/17/main";
const PROGRAMS: &str = "/usr/lib/postgresql/17/bin";

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_synchronous_cluster_is_taken_over_and_given_back() {
    there_and_back(Site::start().await).await;
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn an_asynchronous_cluster_is_taken_over_and_given_back() {
    let mut site = Site::start().await;
    site.run(
        "db1",
        "patronictl edit-config --force -s synchronous_mode=false",
    );
    wait_for("asynchronous commits", LIMIT, || {
        equal(site.sql("db1", "SHOW synchronous_standby_names"), "")
    });
    there_and_back(site).await;
}

async fn there_and_back(mut site: Site) {
    let started = |site: &Site| HOSTS.map(|it| site.sql(it, "SELECT pg_postmaster_start_time()"));
    site.follow("1. Move the clients");
    site.cluster.wait_writer(site.port("db1")).await;
    let ledger = Ledger::start(&site.cluster);
    let (stop, stopped) = oneshot::channel();
    let reader = tokio::spawn(read_until(site.cluster.demo.host(2), stopped));
    for (heading, restarts) in [
        ("2. Prepare the servers", false),
        ("3. Hand over", false),
        ("4. Try a switchover", true),
        ("Go back to Patroni", false),
    ] {
        let before = started(&site);
        site.follow(heading);
        assert_eq!(started(&site) != before, restarts, "{heading}");
        ledger.wait_acknowledged(&site.cluster.nodes).await;
    }
    drop(stop);
    reader.await.expect("no read fails");
    let mut writes = ledger.finish().await;

    let altered = "SELECT name FROM pg_file_settings WHERE sourcefile LIKE '%.auto.conf'";
    assert_eq!(HOSTS.map(|host| site.sql(host, altered)), [""; 3]);
    // Patroni's own switchover ends running statements, so the clients rest meanwhile.
    wait_for("Patroni's switchover", LIMIT, || {
        let answer = site.shell("db1", "patronictl switchover --force --candidate db3");
        let is_primary = site.sql("db3", "SELECT pg_is_in_recovery()") == "f";
        is_primary.then_some(()).ok_or(format!("{answer:?}"))
    });
    site.cluster.wait_writer(site.port("db3")).await;
    let ledger = Ledger::start(&site.cluster);
    ledger.wait_acknowledged(&site.cluster.nodes).await;
    writes.extend(ledger.finish().await);
    assert_no_errors(&writes);
    let rows = site.sql("db3", "SELECT id, port FROM ledger");
    assert_eq!(
        writers_in_turn(&writes, &rows),
        HOSTS.map(|it| site.port(it))
    );
}

/// Reads on one connection until the sender of `stopped` is dropped.
async fn read_until(host: String, mut stopped: oneshot::Receiver<()>) {
    let client = pgsql(&host).await;
    while stopped.try_recv() == Err(oneshot::error::TryRecvError::Empty) {
        pg_one(&client, "SELECT count(*) FROM ledger, pg_sleep(0.05)").await;
    }
}

/// A command of the page.
struct Step {
    command: String,
    /// The hosts that the command's comment names, separated by blanks.
    hosts: String,
    /// The output to wait for.
    output: Option<String>,
}

impl Step {
    /// `text` reaches from one prompt to the next. An indented line continues the command.
    fn parse(text: &str) -> Self {
        let text = text.replace("\\\n", "\n").replace("\n ", " ");
        let mut lines = text.lines();
        let line = lines.next().expect("a command");
        let (command, hosts) = line.split_once("# on ").unwrap_or((line, "db1"));
        Self {
            command: command.trim().into(),
            hosts: hosts.into(),
            output: lines.next().map(String::from),
        }
    }
}

struct Site {
    cluster: Cluster,
    patroni: Patroni,
    /// The member that the page calls db1.
    first: usize,
}

impl Site {
    async fn start() -> Self {
        let patroni = Patroni::start(3);
        let first = patroni.wait_primary(None);
        let _created = patroni.root(first, "demo", CREATE_LEDGER);
        // The servers' account may not be able to enter the build directory.
        let copy = patroni.directory(first).join("quorumsql");
        std::fs::copy(binary(), copy).expect("the directory is ours");
        let cluster = Cluster::without_servers(3, "pgsql", &PATIENT);
        cluster
            .execute(&[
                "DELETE FROM pgsql_query_rules",
                "LOAD PGSQL QUERY RULES TO RUNTIME FORCE",
                "DELETE FROM pgsql_users",
                "LOAD PGSQL USERS TO RUNTIME FORCE",
            ])
            .await;
        Self {
            cluster,
            patroni,
            first,
        }
    }

    fn member(&self, host: &str) -> usize {
        (self.first + HOSTS.iter().position(|it| *it == host).expect(host)) % HOSTS.len()
    }

    fn port(&self, host: &str) -> u16 {
        self.patroni.ports()[self.member(host)]
    }

    fn sql(&self, host: &str, sql: &str) -> String {
        self.patroni
            .root(self.member(host), "demo", sql)
            .trim()
            .into()
    }

    /// Takes the steps under a heading of the page.
    fn follow(&mut self, heading: &str) {
        let page = own_file::read_to_string(PAGE).expect(PAGE);
        let section = page.split("\n## ").find(|it| it.starts_with(heading));
        let blocks = section.expect(heading).split("```").skip(1).step_by(2);
        for step in blocks.flat_map(|it| it.split("\n$ ").skip(1).map(Step::parse)) {
            for host in step.hosts.split(' ') {
                match &step.output {
                    Some(output) => self.await_output(host, &step.command, output),
                    None => self.run(host, &step.command),
                }
            }
        }
    }

    /// Repeats `command` until it prints `expected`, and runs any SQL that it prints.
    fn await_output(&self, host: &str, command: &str, expected: &str) {
        let output = wait_for(command, LIMIT, || {
            let output = self.shell(host, &format!("{command} || true"))?;
            contains(output.clone(), &self.with_real_names(expected)).map(|()| output)
        });
        for line in output.lines() {
            if matches!(line.split(' ').next(), Some("CREATE" | "ALTER" | "GRANT")) {
                let _done = self.patroni.root(self.first, "postgres", line);
            }
        }
    }

    fn run(&mut self, host: &str, command: &str) {
        let member = self.member(host);
        match command.strip_prefix("sudo systemctl ") {
            Some("disable --now patroni") => self.patroni.stop(member),
            Some("enable --now patroni") => self.patroni.restart(member),
            Some("start postgresql@17-main") => {
                let start =
                    format!("sudo -u postgres {PROGRAMS}/pg_ctl -D {DATA} -l server.log start");
                self.run(host, &start);
            }
            // No host reboots, or has the service.
            Some(
                "enable postgresql@17-main"
                | "disable postgresql@17-main"
                | "disable --now quorumsql-rejoin@postgresql@17-main",
            ) => {}
            Some(other) => panic!("nothing stands in for systemctl {other}"),
            // A failure shows only the standard error, and setup's findings are not there.
            None => drop(self.shell(host, &format!("{command} >&2")).expect(command)),
        }
    }

    fn with_real_names(&self, text: &str) -> String {
        let mut text = text
            .replace("db1,db2,db3", "db1:5432,db2:5432,db3:5432")
            .replace("--user app", "--user demo")
            .replace(
                "sudo -u postgres",
                &format!("runuser -u {SERVER_ACCOUNT} --"),
            )
            .replace(PROGRAMS, &postgres_programs())
            .replace(DATA, "$PWD/data");
        for host in HOSTS {
            text = text
                .replace(
                    &format!("{host}:5432"),
                    &format!("127.0.0.1:{}", self.port(host)),
                )
                .replace(host, &format!("m{}", self.member(host)));
        }
        text
    }

    fn shell(&self, host: &str, command: &str) -> Result<String, String> {
        let directory = self.patroni.directory(self.member(host));
        let script = format!(
            "PATH={}:$QUORUMSQL_PATRONI/bin:$PATH; {}",
            self.patroni.directory(self.first).display(),
            self.with_real_names(command)
        );
        let outcome = try_output(
            Command::new("bash")
                .args(["-c", &script])
                .current_dir(directory)
                .env("PATRONICTL_CONFIG_FILE", "patroni.yml")
                .env("PGHOST", directory)
                .env("PGPORT", self.port(host).to_string())
                .env("PGUSER", "postgres")
                .env("QUORUMSQL_ENDPOINT", self.cluster.demo.host(1) + ":6034")
                .env("QUORUMSQL_APP_PASSWORD", "demo")
                .env("QUORUMSQL_EXECUTOR_PASSWORD", "secret"),
        );
        println!("{host}$ {command}\n{outcome:?}");
        outcome
    }
}
