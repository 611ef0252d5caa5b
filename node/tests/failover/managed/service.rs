//! `quorumsql rejoin-service` on each server's host: former primaries return without a person, and
//! replicas are rebuilt.

use std::env::var;
use std::path::PathBuf;
use std::time::Instant;

use quorumsql_ctl::standing::NodeClient;
use quorumsql_harness::depth;
use quorumsql_harness::installed::SERVER_ACCOUNT;
use quorumsql_harness::process::{Signal, run as run_program, signal_pid};
use quorumsql_harness::servers::{ManagedServer, Mysql9, Product, RejoinService};
use quorumsql_harness::wait::eventually;
use quorumsql_proto::admin::RebuildReport;

use super::host_setup;
use super::lab::Lab;
use super::rewinds::{fill_segment, shell, start_archiving};
use crate::support::LIMIT;

const EXAMPLE_COMMAND: &str = include_str!("../../../../deploy/examples/rebuild-mariadb");

/// A fault of the writer.
#[derive(Clone, Copy, Debug)]
enum Incident {
    /// kill -9, after which only the service starts the server.
    Killed,
    /// The writer loses power while a commit waits, and is started by systemd before a failover.
    Crashed,
    /// The writer is silent for a while, and still has a waiting commit.
    Frozen,
    /// The writer's processes stop for good.
    StaysFrozen,
    /// An operator shuts the writer down, and starts the server again after the failover.
    Rebooted,
    SwitchedOver,
}

struct Hosts {
    lab: Lab,
    services: Vec<RejoinService>,
}

impl Hosts {
    async fn start(product: Product, nodes: usize) -> Self {
        let mut servers = product.replicated(3);
        if product == Product::Postgres {
            start_archiving(&mut servers[0]);
        }
        let lab = Lab::start_on(product, nodes, servers).await;
        lab.cluster.execute(&RejoinService::ACCOUNT).await;
        let nodes: Vec<_> = (1..=nodes).map(|it| lab.cluster.demo.host(it)).collect();
        let start =
            |server: &ManagedServer| RejoinService::start(server, &server.address(), &nodes, "");
        let services = lab.servers.iter().map(start).collect();
        lab.manage("min_copies = 2").await;
        Self { lab, services }
    }

    /// Only serves the services' command `start`, until `condition` holds.
    async fn serve_until(&mut self, what: &str, condition: impl AsyncFn(&Self) -> bool) {
        eventually(what, LIMIT * 2, async || {
            if condition(self).await {
                return true;
            }
            for (service, server) in self.services.iter_mut().zip(&mut self.lab.servers) {
                service.serve(server);
            }
            false
        })
        .await;
    }

    async fn wait_back(&mut self, old: usize) {
        let began = Instant::now();
        let address = self.lab[old].address();
        let sql = format!("SELECT instr(ackers, '{address}') > 0 FROM failover_state");
        let is_acker = async |hosts: &Self| hosts.lab.cluster.ask(&sql).await == "1";
        self.serve_until("the old primary to be an acker", is_acker)
            .await;
        self.lab.wait_protected(&self.lab.replicas()).await;
        println!("{address} confirms again after {:.1?}", began.elapsed());
    }

    fn log_length(&self, server: usize) -> usize {
        self.services[server].process.output().len()
    }

    /// Waits for `text` in the log of a server's service, behind `from`.
    async fn wait_logged(&mut self, server: usize, from: usize, text: &str) {
        let has =
            async |hosts: &Self| hosts.services[server].process.output()[from..].contains(text);
        self.serve_until(text, has).await;
    }

    async fn survive(&mut self, incident: Incident, id: i64) {
        println!("{incident:?}");
        let [old, first, second] = self.lab.roles();
        let ledger = self.lab.start_ledger().await;
        let from = self.log_length(old);
        let lab = &mut self.lab;
        match incident {
            Incident::Killed => match &mut lab.servers[old] {
                ManagedServer::Postgres(server) => {
                    // A process that hangs outlives its postmaster.
                    let sql =
                        "SELECT pid FROM pg_stat_activity WHERE backend_type = 'background writer'";
                    let pid = server.root("postgres", sql).trim().parse().expect("a pid");
                    signal_pid(pid, Signal::STOP);
                    server.process.kill();
                }
                server => server.kill(),
            },
            Incident::Crashed | Incident::Frozen => {
                let _block = lab.cut_off(&[first, second]);
                let commit = lab.begin_waiting_commit(id).await;
                if matches!(incident, Incident::Crashed) {
                    // With the service stopped, only `--before-start` can discard anything before
                    // this start.
                    self.services[old].process.signal(Signal::STOP);
                    lab.servers[old].kill();
                    self.services[old].boot(&mut lab.servers[old]);
                    self.services[old].process.signal(Signal::CONT);
                } else {
                    lab[old].signal(Signal::STOP);
                    lab.set_silence(1000).await;
                    let port = lab[old].port();
                    lab.cluster.wait_role(port, "offline writer_down 1").await;
                    lab.set_silence(20_000).await;
                    lab.wait_writer(&[first, second]).await;
                    lab[old].signal(Signal::CONT);
                }
                assert!(commit.await.expect("no panic").is_err());
            }
            Incident::StaysFrozen => {
                lab[old].signal(Signal::STOP);
                lab.set_silence(1000).await;
                let port = lab[old].port();
                lab.cluster.wait_role(port, "offline writer_down 1").await;
                lab.set_silence(20_000).await;
                let is_killed = async || !lab.servers[old].runs();
                eventually("the end of the frozen server", LIMIT * 2, is_killed).await;
            }
            Incident::Rebooted => lab.servers[old].shut_down(),
            Incident::SwitchedOver => lab.command(lab.switchover_to(first)).await,
        }
        self.lab.wait_writer(&[first, second]).await;
        if matches!(incident, Incident::Rebooted) {
            let text = "stays so until it is started; another server has replaced it";
            self.wait_logged(old, from, text).await;
            assert!(!self.lab.servers[old].runs());
            self.services[old].boot(&mut self.lab.servers[old]);
        }
        self.wait_back(old).await;
        self.lab.check(ledger).await;
        self.lab.wait_whole().await;
        if matches!(incident, Incident::Crashed | Incident::Frozen) {
            self.assert_kept(old, from);
        }
    }

    /// The server's own tool finds a commit in what the service's log names.
    fn assert_kept(&self, server: usize, from: usize) {
        let log = self.services[server].process.output();
        let line = log[from..].lines().find(|line| line.contains("; kept in "));
        let (_, kept) = line
            .expect("a copy")
            .split_once("; kept in ")
            .expect("its place");
        let files = self.services[server].kept_files();
        let file = files.iter().filter(|file| file.starts_with(kept)).min();
        let file = file.expect("a kept file").display().to_string();
        let (_, position) = kept.split_once("-from-").expect("a position");
        let script = match &self.lab[server] {
            ManagedServer::Postgres(server) => {
                let dump = server.program("pg_waldump");
                let lsn = position.replace('-', "/");
                format!("{dump} --start={lsn} {file} | grep -c COMMIT")
            }
            _ => format!(
                "mariadb-binlog --no-defaults --start-position={position} {file} | grep -c COMMIT"
            ),
        };
        let _count = run_program(&["sh", "-c", &script]);
    }

    async fn survive_in_turn(&mut self, incidents: &[Incident], rounds: usize) {
        for (incident, id) in incidents.iter().cycle().take(rounds).zip(1..) {
            self.survive(*incident, -id).await;
        }
    }
}

impl Hosts {
    /// Waits until the service wants to start its copy, and leaves the service waiting.
    async fn await_copy(&self, replica: usize) {
        let is_copied = async || self.services[replica].wants_start();
        eventually("the copy", LIMIT * 2, is_copied).await;
    }

    /// Makes the writer remove all WAL that neither a slot nor a connected standby needs.
    async fn recycle_wal(&self) {
        let writer = &self.lab[self.lab.writer];
        let ManagedServer::Postgres(server) = writer else {
            panic!("only PostgreSQL has WAL");
        };
        server.set("wal_keep_size", "16MB");
        for _ in 0..3 {
            fill_segment(server);
        }
        let end = writer.query("SELECT pg_current_wal_lsn()");
        let sql = format!("SELECT bool_and(flush_lsn >= '{end}') FROM pg_stat_replication");
        eventually("the other standby", LIMIT, async || {
            writer.query(&sql) == "t"
        })
        .await;
        writer.query("CHECKPOINT");
    }

    /// The server's options name a time zone, and the writer has a persisted character set.
    async fn clone_mysql() {
        let mut hosts = Self::start(Product::Mysql, 1).await;
        let [writer, replica, _] = hosts.lab.roles();
        hosts.lab[writer].query(
            "INSTALL PLUGIN clone SONAME 'mysql_clone.so'; SET PERSIST character_set_server = latin1; \
             CREATE USER cloner IDENTIFIED BY 'cloner'; GRANT BACKUP_ADMIN, PROCESS, SELECT ON *.* TO cloner",
        );
        let data = hosts.lab[replica].data();
        let password = data.with_file_name("clone-password");
        std::fs::write(&password, "cloner").expect("the server's directory");
        let [_, _, program] = Mysql9::program("mysqld");
        hosts.services[replica].add_section(&format!(
            "mysqld = [{program:?}, '--no-defaults', {:?}, '--default-time-zone=Test/Zone']\n\
             [rebuild]\nuser = 'cloner'\npassword_file = {password:?}\n",
            Mysql9::plugin_dir()
        ));
        shell("root", &data, "touch stray");

        let order = format!("FAILOVER REBUILD '{}'", hosts.lab[replica].address());
        hosts.lab.command(order.clone()).await;
        hosts.lab.wait_alert(&["stage ordered", "Test/Zone"]).await;
        assert!(hosts.lab.servers[replica].runs());

        hosts.lab[writer].query(
            "INSERT INTO mysql.time_zone VALUES (1, 'N'); \
             INSERT INTO mysql.time_zone_transition_type VALUES (1, 0, 3600, 0, 'TZ'); \
             INSERT INTO mysql.time_zone_name VALUES ('Test/Zone', 1)",
        );
        hosts.lab.command(order).await;
        hosts.await_copy(replica).await;
        assert!(!data.join("stray").exists());
        hosts.wait_back(replica).await;
        hosts.lab.check(hosts.lab.start_ledger().await).await;
        hosts.lab.wait_whole().await;
    }

    /// Lets a service copy the present writer with the example `rebuild-mariadb`.
    fn install_example_command(&mut self, replica: usize) {
        let ManagedServer::MariaDb(server) = &self.lab[replica] else {
            panic!("the example is for MariaDB");
        };
        let host = self.lab[replica].data().with_file_name("");
        let socket = self.lab[self.lab.writer].data().with_file_name("s");
        let options = server.argv.iter().filter(|word| word.contains('='));
        let options: Vec<_> = options.filter_map(|word| word.strip_prefix("--")).collect();
        // Both servers are on this host, so this script takes the place of ssh.
        let ssh = format!(
            "#!/bin/sh\n[ -e {host:?}locked-out ] && echo Permission denied >&2 && exit 255\n\
             exec mariadb-backup --no-defaults --backup --stream=xbstream --user=root \
             --socket={socket:?} --target-dir={host:?}\n"
        );
        for (name, text) in [
            ("my.cnf", format!("[mysqld]\n{}\n", options.join("\n"))),
            ("ssh", ssh),
            ("rebuild", EXAMPLE_COMMAND.to_owned()),
        ] {
            std::fs::write(host.join(name), text).expect("the server's directory");
        }
        shell("root", &host, "chmod 755 ssh");
        let [path, libraries] = ["PATH", "LD_LIBRARY_PATH"].map(|name| var(name).expect(name));
        let host = host.display();
        self.services[replica].add_section(&format!(
            "[rebuild]\ncommand = ['env', 'PATH={host}:{path}', 'LD_LIBRARY_PATH={libraries}', \
             'bash', '{host}rebuild', '--defaults-file={host}my.cnf']\n"
        ));
    }

    /// Orders a rebuild of the former primary, and expects its data to stay.
    async fn rebuild_and_keep(&mut self, old: usize) -> PathBuf {
        let address = self.lab[old].address();
        self.lab
            .command(format!("FAILOVER REBUILD '{address}'"))
            .await;
        self.wait_back(old).await;
        let alert = ["rebuild_kept_data", "may have taken writes"];
        self.lab.wait_alert(&alert).await;
        self.lab
            .command(format!("FAILOVER RELEASE '{address}'"))
            .await;
        self.lab.wait_whole().await;
        let host = self.lab[old].data().with_file_name("");
        let mut paths = host
            .read_dir()
            .expect("a directory")
            .flatten()
            .map(|entry| entry.path());
        let kept = paths.find(|path| path.to_string_lossy().contains(".quorumsql-old-"));
        kept.expect("the old data")
    }
}

/// Broken replicas.
impl Hosts {
    /// Leaves the third server with a commit that the next writer lacks, as in a zone that is cut
    /// off. A downtime keeps the executor from cutting that server off.
    async fn leave_standby_past_the_fork(&mut self, id: i64, promotion: Promotion) {
        let [old, next, standby] = self.lab.roles();
        let address = self.lab[standby].address();
        let lab = &mut self.lab;
        let downtime = format!("FAILOVER DOWNTIME '{address}' FOR 600 REASON 'zone'");
        lab.command(downtime).await;
        lab.wait_protected(&[next]).await;
        let block = lab.cut_off(&[next]);
        let commit = lab.begin_waiting_commit(id).await;
        let row = format!("SELECT count(*) FROM ledger WHERE id = {id}");
        let has_row = async || lab[standby].query(&row) == "1";
        eventually("the unconfirmed row", LIMIT, has_row).await;
        let domain = lab.domain();
        if promotion == Promotion::Forced {
            lab.command(format!("FAILOVER FREEZE {domain}")).await;
        }
        lab.servers[old].kill();
        if promotion == Promotion::Forced {
            lab.command(lab.promote(next) + " FORCE").await;
            lab.command(format!("FAILOVER UNFREEZE {domain}")).await;
        }
        lab.wait_writer(&[next]).await;
        assert!(commit.await.expect("no panic").is_err());
        drop(block);
        lab.command(format!("FAILOVER END DOWNTIME '{address}'"))
            .await;
    }

    /// Puts a `FORCE` into the history, after which both standbys follow the new writer.
    async fn promote_by_force(&mut self) {
        let [old, next, _] = self.lab.roles();
        let lab = &mut self.lab;
        lab.command(format!("FAILOVER FREEZE {}", lab.domain()))
            .await;
        lab.servers[old].shut_down();
        lab.command(lab.promote(next) + " FORCE").await;
        lab.command(format!("FAILOVER UNFREEZE {}", lab.domain()))
            .await;
        lab.wait_writer(&[next]).await;
        lab.rejoin(old).await;
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Promotion {
    Proven,
    Forced,
}

/// A switchover from the first server, whose archive is down and whose `wal_keep_size` is 0.
async fn nothing_needed_is_destroyed(hosts: &mut Hosts) {
    let data = hosts.lab[0].data();
    let ManagedServer::Postgres(server) = &hosts.lab[0] else {
        panic!("only PostgreSQL has an archive");
    };
    server.set("wal_keep_size", "0");
    let archived = data.join("../archive").join(fill_segment(server));
    eventually("the archiver", LIMIT, async || archived.exists()).await;
    shell("root", &data, "touch ../down");
    let waiting = data.join("../archive").join(fill_segment(server));
    for server in &hosts.lab.servers {
        shell("root", &server.data(), "mkdir -m 700 pg_wal/lost+found");
    }
    shell("root", &data, "touch pg_wal/lost+found/12");

    hosts.survive(Incident::SwitchedOver, 0).await;
    hosts.wait_logged(0, 0, "lost+found/12 to ").await;
    hosts
        .lab
        .wait_alert(&["the archive lacks WAL", "data.unarchived"])
        .await;
    shell("root", &data, "rm ../down");
    hosts.wait_logged(0, 0, "no kept WAL awaits").await;
    assert!(waiting.exists());
    let prepare = format!("FAILOVER PREPARE {}", hosts.lab.domain());
    hosts.lab[0].query("ALTER SYSTEM RESET wal_keep_size");
    hosts.lab[0].query("SELECT pg_reload_conf()");
    hosts.lab.cluster.wait(&prepare, "").await;
}

/// The writer and a synchronous replica crash together, so no other server can be promoted.
async fn crashed_servers_that_are_needed_are_started(hosts: &mut Hosts) {
    let [old, first, _] = hosts.lab.roles();
    let from = hosts.log_length(first);
    let address = hosts.lab[first].address();
    let domain = hosts.lab.domain();
    hosts.lab.command(format!("FAILOVER FREEZE {domain}")).await;
    hosts.lab.servers[old].kill();
    hosts.lab.servers[first].kill();
    hosts
        .wait_logged(first, from, "is down; its domain is frozen")
        .await;
    hosts
        .lab
        .command(format!(
            "FAILOVER DOWNTIME '{address}' FOR 600 REASON 'repair'"
        ))
        .await;
    hosts
        .lab
        .command(format!("FAILOVER UNFREEZE {domain}"))
        .await;
    let start = async || hosts.services[old].wants_start();
    eventually("the start of the writer", LIMIT, start).await;
    hosts.services[old].boot(&mut hosts.lab.servers[old]);
    hosts.lab.wait_writer(&[old]).await;
    assert!(!hosts.services[first].wants_start());

    hosts
        .lab
        .command(format!("FAILOVER END DOWNTIME '{address}'"))
        .await;
    let start = async || hosts.services[first].wants_start();
    eventually("the start of the replica", LIMIT, start).await;
    hosts.services[first].boot(&mut hosts.lab.servers[first]);
    hosts.lab.check(hosts.lab.start_ledger().await).await;
    hosts.lab.wait_whole().await;
}

/// A node that knows the new writer is no quorum, and a downtime is an operator's wish. A
/// service that is killed halfway goes on.
async fn nothing_happens_without_a_quorum_or_in_a_downtime(hosts: &mut Hosts) {
    let [old, first, second] = hosts.lab.roles();
    let address = hosts.lab[old].address();
    hosts.services[old].process.signal(Signal::STOP);
    hosts.lab.servers[old].kill();
    hosts.lab.wait_writer(&[first, second]).await;
    // An archive command that hangs outlives its server.
    let orphan = "setsid -w sh -c 'PGSYSCONFDIR=/ sleep 600 &' >/dev/null 2>&1";
    shell(SERVER_ACCOUNT, &hosts.lab[old].data(), orphan);
    let signal_two = |lab: &Lab, signal| [2, 3].map(|it| lab.cluster.demo.signal(it, signal));
    signal_two(&hosts.lab, Signal::STOP);
    let from = hosts.log_length(old);
    hosts.services[old].restart();
    hosts
        .wait_logged(old, from, "is down; no quorum answers")
        .await;

    hosts.services[old].process.signal(Signal::STOP);
    signal_two(&hosts.lab, Signal::CONT);
    let downtime = format!("FAILOVER DOWNTIME '{address}' FOR 600 REASON 'repair'");
    // The resumed nodes may begin an election, which fails a command.
    let cluster = &hosts.lab.cluster;
    let done = "committed";
    cluster
        .wait_node(1, &downtime, done, |answer| answer.contains(done))
        .await;
    hosts.services[old].restart();
    hosts
        .wait_logged(old, from, "is down; it is in maintenance mode (downtime)")
        .await;
    assert!(!hosts.services[old].process.output()[from..].contains("discarding"));

    hosts
        .lab
        .command(format!("FAILOVER END DOWNTIME '{address}'"))
        .await;
    eventually("the rewind", LIMIT, async || {
        hosts.services[old].wants_start()
    })
    .await;
    hosts.services[old].restart();
    hosts.wait_back(old).await;
}

/// The agent never sees the server between its write and its shutdown.
async fn a_rebuild_keeps_a_direct_write_on_a_former_primary(hosts: &mut Hosts) {
    let [old, first, second] = hosts.lab.roles();
    hosts.services[old].process.kill();
    hosts.lab.servers[old].shut_down();
    hosts.lab.wait_writer(&[first, second]).await;
    let address = hosts.lab[old].address();
    let downtime = format!("FAILOVER DOWNTIME '{address}' FOR 600 REASON 'repair'");
    hosts.lab.command(downtime).await;
    hosts.lab.servers[old].restart();
    let is_postgres = hosts.lab.product == Product::Postgres;
    let place = if is_postgres {
        hosts.lab[old].query("SET synchronous_commit = local; CREATE TABLE late ()");
        hosts.lab[old].query("SELECT pg_relation_filepath('late')")
    } else {
        hosts.lab[old].query("CREATE DATABASE late");
        "late".into()
    };
    hosts.lab.servers[old].shut_down();
    hosts
        .lab
        .command(format!("FAILOVER END DOWNTIME '{address}'"))
        .await;
    if is_postgres {
        hosts.services[old].restart();
    } else {
        hosts.install_example_command(old);
    }
    let kept = hosts.rebuild_and_keep(old).await;
    assert!(kept.join(place).exists());
}

async fn only_the_agents_account_may_report(hosts: &Hosts) {
    let node = format!("{}:6034", hosts.lab.cluster.demo.host(1));
    let report = RebuildReport {
        protocol: hosts.lab.cluster.protocol.into(),
        server: hosts.lab[hosts.lab.roles()[1]].address(),
        event: "ended".into(),
        ..RebuildReport::default()
    };
    for (account, refusal) in [
        ("stats", "may only read"),
        ("rejoin", "does not fit its order"),
    ] {
        let client = NodeClient::connect(&node, None, (account, account)).await;
        let answer = client.expect("a node").report(report.clone()).await;
        let error = format!("{:#}", answer.expect_err("no order is open"));
        assert!(error.contains(refusal), "{error}");
    }
}

async fn nothing_happens_after_force(hosts: &mut Hosts) {
    let [old, first, _] = hosts.lab.roles();
    let from = hosts.log_length(old);
    let lab = &mut hosts.lab;
    lab.command(format!("FAILOVER FREEZE {}", lab.domain()))
        .await;
    lab.servers[old].kill();
    lab.command(lab.promote(first) + " FORCE").await;
    lab.command(format!("FAILOVER UNFREEZE {}", lab.domain()))
        .await;
    hosts
        .wait_logged(old, from, "is down; FORCE was used")
        .await;
    hosts.services[old].boot(&mut hosts.lab.servers[old]);
    // The reason varies: a server without extra commits is soon a replica again.
    hosts
        .wait_logged(old, from, "the server starts as it is")
        .await;
    let log = hosts.services[old].process.output();
    let started = from + log[from..].find("starts as it is").expect("just seen");
    hosts.wait_logged(old, started, "the server runs;").await;
    let log = &hosts.services[old].process.output()[from..];
    assert!(!log.contains("discarding") && !log.contains("stopping the"));
}

/// A crash of the writer, and then a rebuild of the former writer from the new one.
#[has_steps]
async fn promote_and_rebuild(product: Product) {
    let mut hosts = Hosts::start(product, 3).await;
    let [old, first, second] = hosts.lab.roles();
    let ledger = hosts.lab.start_ledger().await;
    hosts.lab.servers[old].kill();
    hosts.lab.wait_writer(&[first, second]).await;
    hosts.lab.check(ledger).await;
    hosts.wait_back(old).await;
    if product == Product::MariaDb {
        hosts.install_example_command(old);
    }
    let stray = hosts.lab[old].data().join("stray");
    shell(SERVER_ACCOUNT, &hosts.lab[old].data(), "touch stray");
    let ledger = hosts.lab.start_ledger().await;
    let address = hosts.lab[old].address();
    let order = format!("FAILOVER REBUILD '{address}' DISCARD");
    if product == Product::MariaDb {
        step!(a_server_stays_in_use_while_ssh_fails(&mut hosts, old, order.clone()).await);
    }
    hosts.lab.command(order.clone()).await;
    if product == Product::Postgres {
        stage!(only_the_slot_keeps_the_wal_of_a_copy(&mut hosts, old, order).await);
    }
    let is_replaced = async |_: &Hosts| !stray.exists();
    hosts.serve_until("the old data to go", is_replaced).await;
    hosts.wait_back(old).await;
    hosts.lab.check(ledger).await;
    hosts.lab.wait_whole().await;
    assert!(!stray.exists());
    if product == Product::Postgres {
        let writer = &hosts.lab[hosts.lab.writer];
        let slots = "SELECT count(*) FROM pg_replication_slots";
        eventually("the end of the slot", LIMIT, async || {
            writer.query(slots) == "0"
        })
        .await;
    }
}

/// The writer recycles its WAL before each of two copies starts. The first copy has lost its
/// slot, as at the bound, and fails. `order` repeats the order, which ends the pause.
async fn only_the_slot_keeps_the_wal_of_a_copy(hosts: &mut Hosts, replica: usize, order: String) {
    let from = hosts.log_length(replica);
    hosts.await_copy(replica).await;
    let drop_slots = "SELECT count(pg_drop_replication_slot(slot_name)) FROM pg_replication_slots";
    assert_eq!(hosts.lab[hosts.lab.writer].query(drop_slots), "1");
    hosts.recycle_wal().await;
    hosts.services[replica].boot(&mut hosts.lab.servers[replica]);
    hosts
        .wait_logged(replica, from, "can no longer catch up")
        .await;
    hosts.lab.wait_alert(&["already removed the WAL"]).await;

    hosts.lab.command(order).await;
    hosts.await_copy(replica).await;
    hosts.recycle_wal().await;
}

async fn a_server_stays_in_use_while_ssh_fails(hosts: &mut Hosts, replica: usize, order: String) {
    let host = hosts.lab[replica].data().with_file_name("");
    shell("root", &host, "touch locked-out");
    hosts.lab.command(order).await;
    hosts
        .lab
        .wait_alert(&["stage ordered", "Permission denied", "by ssh"])
        .await;
    assert!(hosts.lab.servers[replica].runs());
    // The order would go on by itself as soon as ssh works.
    hosts
        .lab
        .command(format!(
            "FAILOVER RELEASE '{}'",
            hosts.lab[replica].address()
        ))
        .await;
    shell("root", &host, "rm locked-out");
}

async fn a_standby_past_the_fork_is_rewound(hosts: &mut Hosts) {
    let [old, _, standby] = hosts.lab.roles();
    let from = hosts.log_length(standby);
    hosts
        .leave_standby_past_the_fork(-1, Promotion::Proven)
        .await;
    let address = hosts.lab[standby].address();
    let sql = format!("SELECT instr(ackers, '{address}') > 0 FROM failover_state");
    let is_acker = async |hosts: &Hosts| hosts.lab.cluster.ask(&sql).await == "1";
    hosts
        .serve_until("the standby to be an acker", is_acker)
        .await;
    hosts.wait_back(old).await;
    hosts.lab.check(hosts.lab.start_ledger().await).await;
    hosts.lab.wait_whole().await;
    hosts.assert_kept(standby, from);
}

async fn a_standby_that_lacks_wal_is_rebuilt_where_the_host_has_opted_in(hosts: &mut Hosts) {
    let [_, other, standby] = hosts.lab.roles();
    let address = hosts.lab[standby].address();
    let downtime = format!("FAILOVER DOWNTIME '{address}' FOR 600 REASON 'repair'");
    hosts.lab.command(downtime).await;
    hosts.lab.wait_protected(&[other]).await;
    hosts.lab.servers[standby].shut_down();
    hosts.recycle_wal().await;
    hosts.services[standby].boot(&mut hosts.lab.servers[standby]);
    let end = format!("FAILOVER END DOWNTIME '{address}'");
    hosts.lab.command(end).await;
    let remedy = format!("quorumsql ctl failover rebuild {address}");
    let alert = ["diverged", "is quarantined: it lacks the WAL", &remedy];
    hosts.lab.wait_alert(&alert).await;

    hosts.services[standby].add_section("[rebuild]\nautomatic_per_day = 1\n");
    hosts.wait_back(standby).await;
    hosts.lab.wait_whole().await;
}

async fn a_standby_past_a_forced_fork_keeps_its_rows(hosts: &mut Hosts) {
    let standby = hosts.lab.roles()[2];
    let from = hosts.log_length(standby);
    hosts
        .leave_standby_past_the_fork(-2, Promotion::Forced)
        .await;
    hosts
        .lab
        .wait_alert(&["diverged", "it is past the fork"])
        .await;
    hosts
        .wait_logged(standby, from, "FORCE may have made")
        .await;
    let row = "SELECT count(*) FROM ledger WHERE id = -2";
    assert_eq!(hosts.lab[standby].query(row), "1");
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn broken_standbys_return_without_a_person() {
    let mut hosts = Hosts::start(Product::Postgres, 1).await;
    step!(host_setup::one_command_writes_the_files_of_a_working_service(&hosts.lab).await);
    hosts.lab.set_policy("min_copies = 1").await;
    step!(a_standby_past_the_fork_is_rewound(&mut hosts).await);
    hosts.promote_by_force().await;
    stage!(a_standby_that_lacks_wal_is_rebuilt_where_the_host_has_opted_in(&mut hosts).await);
    step!(a_standby_past_a_forced_fork_keeps_its_rows(&mut hosts).await);
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_former_postgresql_primary_returns_from_a_freeze_and_keeps_its_writes() {
    let mut hosts = Hosts::start(Product::Postgres, 1).await;
    step!(a_frozen_primary_is_killed = hosts.survive(Incident::StaysFrozen, 0).await);
    step!(a_rebuild_keeps_a_direct_write_on_a_former_primary(&mut hosts).await);
}

impl Drop for Hosts {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for (service, server) in self.services.iter().zip(&self.lab.servers) {
                println!("-- {}\n{}", server.address(), service.process.output());
            }
        }
    }
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_and_a_rebuild_lose_no_write_on_postgresql() {
    steps!(rebuild = promote_and_rebuild(Product::Postgres).await);
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_and_a_rebuild_lose_no_write_on_mariadb() {
    steps!(rebuild = promote_and_rebuild(Product::MariaDb).await);
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn mysql_is_cloned_despite_a_named_time_zone_and_a_persisted_character_set() {
    assert!(
        Mysql9::chroot() == std::path::Path::new("/"),
        "the service cannot run the MySQL of a chroot; install micromamba"
    );
    Hosts::clone_mysql().await;
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn postgresql_returns_without_a_person() {
    use Incident::{Frozen, Killed, Rebooted, SwitchedOver};
    let mut hosts = Hosts::start(Product::Postgres, 3).await;
    step!(nothing_needed_is_destroyed(&mut hosts).await);
    step!(crashed_servers_that_are_needed_are_started(&mut hosts).await);
    // `promote_and_rebuild` has a killed primary too.
    let incidents = [Frozen, Killed, Rebooted, SwitchedOver];
    step!(each_incident_is_survived = hosts.survive_in_turn(&incidents, depth(1, 10)).await);
    step!(nothing_happens_without_a_quorum_or_in_a_downtime(&mut hosts).await);
    step!(nothing_happens_after_force(&mut hosts).await);
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn mariadb_returns_without_a_person() {
    use Incident::{Crashed, Frozen, Killed, Rebooted, SwitchedOver};
    let mut hosts = Hosts::start(Product::MariaDb, depth(1, 3)).await;
    let incidents = [Crashed, Frozen, Killed, Rebooted, SwitchedOver];
    step!(each_incident_is_survived = hosts.survive_in_turn(&incidents, depth(2, 10)).await);
    step!(crashed_servers_that_are_needed_are_started(&mut hosts).await);
    step!(only_the_agents_account_may_report(&hosts).await);
    step!(a_rebuild_keeps_a_direct_write_on_a_former_primary(&mut hosts).await);
    step!(a_frozen_primary_is_killed = hosts.survive(Incident::StaysFrozen, 0).await);
    step!(nothing_happens_after_force(&mut hosts).await);
}

mod long {
    use super::{Hosts, Product, crashed_servers_that_are_needed_are_started};

    #[test(flavor = "multi_thread", worker_threads = 2)]
    async fn an_idle_mysql_returns_without_a_person() {
        let mut hosts = Hosts::start(Product::Mysql, 1).await;
        step!(crashed_servers_that_are_needed_are_started(&mut hosts).await);
        step!(each_killed_writer_returns(&mut hosts).await);
    }

    async fn each_killed_writer_returns(hosts: &mut Hosts) {
        for _ in 0..3 {
            let old = hosts.lab.writer;
            let replicas = hosts.lab.replicas();
            hosts.lab.servers[old].kill();
            hosts.lab.wait_writer(&replicas).await;
            hosts.wait_back(old).await;
            hosts.lab.check(hosts.lab.start_ledger().await).await;
            hosts.lab.wait_whole().await;
        }
    }
}
