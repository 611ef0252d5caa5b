//! Runs the guide to a database upgrade as printed: on a managed domain under the load of
//! [`Drivers`], and on Debian's layout. `by_hand.txt` shows that a cutover needs none of the scripts.
//! Each database host is an address and a home directory in the test's sandbox.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::PathBuf;
use std::process::Command;

use quorumsql_harness::cluster::binary;
use quorumsql_harness::depth;
use quorumsql_harness::installed::{SERVER_ACCOUNT, debian_path, give_to_server, upgrade_programs};
use quorumsql_harness::process::{self, Process};
use quorumsql_harness::servers::POSTGRES_ACCOUNT;
use tempfile::TempDir;

use super::drivers::{Drivers, SCHEMA};
use super::lab::{manage, patient_cluster};
use crate::pages::{Block, Page};
use crate::sandbox::sandboxed;
use crate::support::{Cluster, LIMIT, run};

const PAGES: [&str; 2] = [
    "docs/operate/database-upgrade.md",
    "node/tests/failover/cutover/by_hand.txt",
];
const HOSTS: [&str; 4] = ["db1", "db2", "new1", "new2"];
const SITE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/tests/failover/cutover/site.sql"
);

/// Makes the files that the page expects on a database host. Each side has a WAL archive, which
/// keeps only the files' names. The socket is in the home directory, above the data directory.
const HOME: &str = r#"mkdir conf etc
printf '*:*:*:mover:secret\n*:*:*:executor:executor\n' > .pgpass; chmod 600 .pgpass
printf "listen_addresses = '${PWD##*/}'\nunix_socket_directories = '..'\n" > host.conf
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=db \
    -keyout server.key -out server.crt
cat > conf/postgresql.conf <<END
include '../host.conf'
shared_buffers = 16MB
max_wal_senders = 20
wal_level = logical
wal_log_hints = on
wal_keep_size = 256MB
max_slot_wal_keep_size = 1GB
wal_retrieve_retry_interval = 500ms
archive_mode = on
archive_command = 'echo %f >> $PWD/archive'
ssl = on
ssl_cert_file = '../server.crt'
ssl_key_file = '../server.key'
END
cat > conf/pg_hba.conf <<END
local all all peer
host all,replication all all scram-sha-256
END"#;

/// Follows `initdb`.
const PRIMARY: &str = "cp conf/* data; $OLD/pg_ctl -D data -l server.log start";

const ACCOUNTS: &str = r#"psql postgres -c "CREATE ROLE app LOGIN PASSWORD 'secret'" -c 'CREATE DATABASE shop OWNER app' \
    -c "CREATE ROLE monitor LOGIN PASSWORD 'monitor' IN ROLE pg_monitor" \
    -c "CREATE ROLE demo LOGIN PASSWORD 'demo'" -c 'CREATE DATABASE demo'"#;

const STANDBY: &str = "$OLD/pg_basebackup -h db1 -U executor -D data -c fast -NR";

/// Shows postgresql-common from `$ROOT` and both versions where the packages install them.
const DEBIAN: &str = r#"mount -t tmpfs none /run; mount -t tmpfs none /var/log
mkdir -p /{run,var/log}/postgresql /run/usr/{bin,lib/postgresql,share/perl5}
cp "$ROOT"/usr/bin/pg_{{create,ctl,drop}cluster,lsclusters} /run/usr/bin
cp "$ROOT"/usr/share/perl5/PgCommon.pm /run/usr/share/perl5
ln -s $OLD/.. /run/usr/lib/postgresql/15; ln -s $NEW/.. /run/usr/lib/postgresql/18
mount -t overlay -o lowerdir=/run/usr:/usr overlay /usr
touch ../debian"#;

/// A stopped cluster, with the site's settings in `conf.d`.
const DEBIAN_CLUSTER: &str = r#"pg_createcluster 15 main -d $PWD/data -p 5432 -o add_include_dir=conf.d -- --no-sync
cp conf/pg_hba.conf etc/15/main
{ grep listen host.conf; grep -v ^include conf/postgresql.conf; echo "log_line_prefix = 'site '"; } \
    > etc/15/main/conf.d/site.conf"#;

/// Stands in for `ssh postgres@HOST COMMAND` on `node1`.
const SSH: &str = r#"#!/usr/bin/env -S unshare --mount bash -e
cd "$HOME/../${1#*@}"; shift
if [ -e ../debian ]; then mount --bind . /run/postgresql; mount --bind . /var/log/postgresql; fi
exec runuser -u "$ACCOUNT" -- env HOME="$PWD" PGHOST="$PWD" PG_CLUSTER_CONF_ROOT="$PWD/etc" "$@""#;

/// Prints all that an upgrade changes and its clean-up must restore, in a form that is equal on
/// both versions.
const STATE: &str = r#"psql postgres -Atc 'SELECT rolname FROM pg_roles WHERE oid >= 16384 ORDER BY 1' \
    -c 'SELECT roleid::regrole, member::regrole FROM pg_auth_members WHERE member >= 16384 ORDER BY member, roleid::regrole::text' \
    -c "SELECT slot_name FROM pg_replication_slots WHERE slot_type = 'logical'" \
    -c 'SELECT subname FROM pg_subscription' -c 'SELECT roname FROM pg_replication_origin' \
    -c "SELECT has_table_privilege('executor', 'pg_replication_origin_status', 'SELECT')"
grep -c mover "$(psql postgres -Atc 'SHOW hba_file')" || true
psql postgres -Atc 'SELECT datname FROM pg_database WHERE datallowconn ORDER BY 1' | while read -r name; do
    PGDATABASE=$name psql -Atc 'SELECT current_database()' -c 'SELECT pubname FROM pg_publication' \
        -c "SELECT nspname FROM pg_namespace WHERE nspname !~ '^pg_' ORDER BY 1" \
        -c "SELECT relname, relowner::regrole, relreplident, ARRAY(SELECT DISTINCT grantee::regrole::text
            FROM aclexplode(relacl) WHERE grantee <> relowner) FROM pg_class
            WHERE oid >= 16384 AND relkind IN ('r', 'S') ORDER BY 1"
done"#;

/// Changes every row of `collation.sql`. Each test does so once, after the copy.
const USE_TAGS: &str = "UPDATE tags SET uses = 1";

const ROWS: &str =
    "SELECT DISTINCT hostname, use_ssl, max_connections FROM pgsql_servers ORDER BY 1";

#[test]
fn drivers_keep_their_sessions_through_the_scripts_upgrade_and_rollback() {
    sandboxed(|| run(async { steps!(scripts = with_scripts().await) }));
}

#[test]
fn the_steps_by_hand_upgrade_and_leave_nothing_behind() {
    sandboxed(|| run(by_hand()));
}

#[test]
fn debians_service_starts_the_upgraded_servers_with_their_settings() {
    sandboxed(|| run(on_debian()));
}

async fn on_debian() {
    let hosts = Hosts::start_on_debian();
    hosts.query("db1", "SET ROLE app; CREATE UNLOGGED TABLE scratch ()");
    let cluster = start_cluster(1).await;
    let before = hosts.run("db1", STATE);
    hosts.run_block(&blocks("1. Check")[0], &cluster).await;
    hosts.follow("2. Publish", &cluster).await;

    // The packages have made clusters, which have the new server's port or directory.
    for (version, options) in [(15, "-p 5432 -d $PWD/main"), (18, "-p 5433 -d $PWD/data")] {
        hosts.run(
            "new1",
            &format!("pg_createcluster {version} main {options} -- --no-sync"),
        );
        let refusal = hosts.refusal("node1", "ssh postgres@new1 bash < upgrade/2-copy.sh");
        let (_, remedy) = refusal.split_once("sudo ").expect(&refusal);
        hosts.run("new1", remedy.lines().next().expect("a command"));
    }
    for _ in 0..2 {
        hosts.follow("3. Copy", &cluster).await;
    }
    let file = "SELECT pg_relation_filenode('tags_code_key')";
    assert_eq!(
        hosts.query("new1", file),
        hosts.query("db1", file),
        "a needless rebuild"
    );
    hosts.query("db1", USE_TAGS);

    let add = hosts.command(&blocks("4. Add")[0], &cluster);
    assert!(hosts.refusal("node1", &add).contains("accept (unlogged)"));
    hosts.run("node1", &add.replace(".sh", ".sh --accept unlogged"));
    let cutover = hosts.command(&blocks("5. Cut over")[0], &cluster);
    hosts.run(
        "node1",
        &cutover.replace("--hostgroup", "--accept unlogged --hostgroup"),
    );
    hosts.follow("6. Clean up", &cluster).await;

    let restart = "ssh postgres@db1 pg_ctlcluster 15 main restart & ssh postgres@db2 pg_ctlcluster 15 main restart &
        ssh postgres@new1 pg_ctlcluster 18 data restart & ssh postgres@new2 pg_ctlcluster 18 data restart &
        for job in $(jobs -p); do wait $job; done";
    hosts.run("node1", restart);
    for host in HOSTS {
        let settings = hosts.query(
            host,
            "SHOW wal_level; SHOW log_line_prefix; SHOW listen_addresses",
        );
        assert_eq!(settings, format!("logical\nsite \n{host}\n"));
    }
    hosts.run("new2", "until psql postgres -c 'TABLE pg_stat_wal_receiver' | grep -q streaming; do sleep 0.1; done");
    hosts.check_end(&before, "new", &cluster).await;
}

#[has_steps]
async fn with_scripts() {
    // The beginning of the names of the hosts that serve in the end.
    let kept = depth("new", "db");
    let hosts = Hosts::start("--wal-segsize=4 --encoding=UTF8 --locale=C");
    fs::copy(SITE, hosts.home("db1").join("site.sql")).expect("the directory is ours");
    hosts.run("db1", "psql shop -qv ON_ERROR_STOP=1 -f site.sql");
    // On a busy machine three nodes can lose their leader, and a command of the page then fails.
    let cluster = start_cluster(depth(1, 3)).await;
    cluster.set(&["read_consistency = 'session'"]).await;
    manage(&cluster).await;
    let mut drivers = Drivers::start(&cluster, hosts.0.path());
    drivers.wait_writes(&address("db1"));

    // The first block is refused, and the second mends the cause.
    let [write, mend] = &blocks("1. Check")[..] else {
        panic!("step 1 has two blocks");
    };
    let refusal = hosts.refusal("node1", &hosts.command(write, &cluster));
    assert!(refusal.contains("outbox"), "{refusal}");
    assert!(!hosts.home("node1").join("upgrade").exists());
    hosts.run_block(mend, &cluster).await;
    let before = hosts.run("db1", STATE);
    hosts.run_block(write, &cluster).await;
    assert_eq!(hosts.run("node1", "find upgrade -perm /077"), "");

    // Each script can run a second time.
    for (heading, runs) in [("2. Publish", 2), ("3. Copy", 2), ("4. Add", depth(1, 2))] {
        for _ in 0..runs {
            hosts.follow(heading, &cluster).await;
        }
    }
    hosts.query("db1", USE_TAGS);
    step!(guards = hosts.check_guards());
    let changed = "psql postgres -qAtc \"SET ROLE executor; \
        SELECT is_changed FROM quorumsql_cutover.passwords WHERE role = 'app'\"";
    assert_eq!(hosts.run("new1", changed), "f\n");
    let rows = "db1 1 35; db2 1 35; new1 1 35; new2 1 35";
    cluster.wait(ROWS, rows).await;
    let params =
        "SELECT hostname, ssl_protocol_version_range FROM pgsql_servers_ssl_params ORDER BY 1";
    cluster.wait(params, "db1 TLSv1.3; new1 TLSv1.3").await;
    let tls = "SELECT bool_and(subconninfo ~ 'sslmode=require') FROM pg_subscription";
    assert_eq!(
        [hosts.query("db1", tls), hosts.query("new1", tls)],
        ["t\n"; 2]
    );

    let mut moves = vec![("5. Cut over", "new"), ("Going back", "db")];
    if kept == "new" {
        moves.push(("5. Cut over", "new"));
    }
    for (heading, side) in &moves {
        hosts.follow(heading, &cluster).await;
        // A keyless table of a superuser changes on each side in turn.
        hosts.query(&format!("{side}1"), "UPDATE visits SET count = count + 1");
        drivers.wait_writes(&address(&format!("{side}1")));
        wait_protected(&cluster, side).await;
    }

    let mut clean_up = hosts.command(&blocks("6. Clean up")[0], &cluster);
    if kept == "db" {
        clean_up = clean_up.replace("servers.sh old", "servers.sh new");
    }
    println!("{}", hosts.run("node1", &clean_up));
    let primary = &format!("{kept}1");
    drivers.wait_writes(&address(primary));
    wait_protected(&cluster, kept).await;

    let mut lost = drivers.finish();
    for id in hosts.query(primary, "SELECT id FROM orders").lines() {
        lost.remove(&id.parse().expect("a number"));
    }
    assert!(lost.is_empty(), "acknowledged and lost: {lost:?}");
    let visits = hosts.query(primary, "SELECT count FROM visits");
    assert_eq!(visits.trim(), moves.len().to_string());
    hosts.check_end(&before, kept, &cluster).await;
}

async fn wait_protected(cluster: &Cluster, side: &str) {
    let state = "SELECT protected, ackers FROM failover_state WHERE cutover IS NULL";
    cluster.wait(state, &format!("1 [\"{side}2:5432\"]")).await;
}

async fn by_hand() {
    let hosts = Hosts::start("--data-checksums");
    let cluster = start_cluster(1).await;
    let before = hosts.run("db1", STATE);
    hosts.follow("Publish by hand", &cluster).await;
    hosts.follow("Copy and upgrade by hand", &cluster).await;
    hosts.query("db1", "INSERT INTO orders DEFAULT VALUES");
    hosts.query("db1", USE_TAGS);
    for heading in ["Subscribe by hand", "5. Cut over", "Clean up by hand"] {
        hosts.follow(heading, &cluster).await;
    }
    let next = "INSERT INTO orders DEFAULT VALUES; SELECT string_agg(id::text, ' ') FROM orders";
    assert_eq!(hosts.query("new1", next), "1 2\n");
    hosts.check_end(&before, "new", &cluster).await;
}

/// Nodes in front of the old side, whose rows differ from the defaults.
async fn start_cluster(nodes: usize) -> Cluster {
    let cluster = patient_cluster(nodes, "db1:5432,db2:5432").await;
    let statements = [
        "UPDATE pgsql_users SET username = 'app', password = 'secret' WHERE username = 'demo'",
        "LOAD PGSQL USERS TO RUNTIME FORCE WAIT ALL 60000",
        "UPDATE pgsql_servers SET use_ssl = 1, max_connections = 35",
        "INSERT INTO pgsql_servers_ssl_params (hostname, ssl_protocol_version_range) \
         VALUES ('db1', 'TLSv1.3')",
        "LOAD PGSQL SERVERS TO RUNTIME WAIT ALL 60000",
    ];
    cluster.execute(&statements).await;
    cluster
}

/// The blocks under the page's heading that begins with `heading`.
fn blocks(heading: &str) -> Vec<Block> {
    let name = heading.to_owned();
    let text = PAGES.map(|page| Page::read(page).text).concat();
    let is_wanted = |section: &&str| section.trim_start_matches(['#', ' ']).starts_with(heading);
    let section = text.split("\n##").find(is_wanted);
    let text = section.expect(heading).to_owned();
    Page { name, text }.blocks()
}

fn address(host: &str) -> String {
    let index = HOSTS.iter().position(|it| *it == host).expect(host);
    format!("127.0.1.{}", index + 1)
}

struct Hosts(TempDir);

impl Hosts {
    /// Starts the old side with these options of `initdb`.
    fn start(initdb: &str) -> Self {
        let hosts = Self::new();
        hosts.run(
            "db1",
            &format!("$OLD/initdb -D data --no-sync {initdb}; {PRIMARY}"),
        );
        hosts.fill();
        hosts.run(
            "db2",
            &format!("{STANDBY}; $OLD/pg_ctl -D data -l server.log start"),
        );
        hosts
    }

    fn start_on_debian() -> Self {
        let hosts = Self::new();
        hosts.run("node1", &format!("ROOT={}; {DEBIAN}", debian_path("")));
        let start = "pg_ctlcluster 15 main start";
        hosts.run("db1", &format!("{DEBIAN_CLUSTER}; {start}"));
        hosts.fill();
        hosts.run(
            "db2",
            &format!("{DEBIAN_CLUSTER}; rm -r data; {STANDBY}; {start}"),
        );
        hosts
    }

    /// Names the hosts, and makes their home directories.
    fn new() -> Self {
        let hosts = Self(TempDir::with_prefix("quorumsql-hosts-").expect("a directory"));
        for host in HOSTS.into_iter().chain(["node1"]) {
            fs::create_dir(hosts.home(host)).expect("a directory");
        }
        let root = hosts.0.path().display().to_string();
        give_to_server(&root);
        symlink(binary(), hosts.home("node1").join("quorumsql")).expect("a link");
        let ssh = hosts.home("node1").join("ssh");
        fs::write(&ssh, SSH).expect("the directory is ours");
        fs::set_permissions(ssh, fs::Permissions::from_mode(0o755)).expect("the file is ours");
        let names = HOSTS.map(|host| format!("{} {host}\n", address(host)));
        let file = format!("{root}/hosts");
        fs::write(&file, names.concat() + "127.0.0.1 localhost\n").expect("the directory is ours");
        let _quiet = process::run(&["mount", "--bind", &file, "/etc/hosts"]);
        for host in HOSTS {
            hosts.run(host, HOME);
        }
        hosts
    }

    /// Creates the accounts and the tables.
    fn fill(&self) {
        let slots = "GRANT ALTER SYSTEM ON PARAMETER primary_slot_name TO executor";
        self.run(
            "db1",
            &format!("{ACCOUNTS} -c \"{POSTGRES_ACCOUNT}; {slots}\""),
        );
        self.query("db1", &format!("SET ROLE app; {SCHEMA}"));
        let tags = include_str!("collation.sql");
        self.run(
            "db1",
            &format!("psql shop -v ON_ERROR_STOP=1 <<'SQL'\n{tags}SQL"),
        );
    }

    fn home(&self, host: &str) -> PathBuf {
        self.0.path().join(host)
    }

    /// The scripts refuse the wrong server, a directory with other data, and the side that serves.
    fn check_guards(&self) {
        for (command, expected) in [
            ("ssh postgres@new1 bash < upgrade/1-*", "system identifier"),
            ("ssh postgres@db2 bash < upgrade/3-*", "it is a standby"),
            ("ssh postgres@db1 bash < upgrade/2-*", "is not empty"),
            ("ssh postgres@db1 bash < upgrade/7-*new.sh", "wrong server"),
            ("upgrade/6-remove-servers.sh old", "the old side serves"),
        ] {
            let refusal = self.refusal("node1", command);
            assert!(refusal.contains(expected), "{command}: {refusal}");
        }
    }

    /// After the clean-up, both sides are as the old side was `before`, and only `kept` is listed.
    async fn check_end(&self, before: &str, kept: &str, cluster: &Cluster) {
        for host in ["db1", "new1"] {
            assert_eq!(self.run(host, STATE), before, "on {host}");
            assert_eq!(self.query(host, "SELECT sum(uses) FROM tags"), "400\n");
        }
        let rows = format!("{kept}1 1 35; {kept}2 1 35");
        cluster.wait(ROWS, &rows).await;
        let archive = self.run("db1", "cat archive");
        let is_own = |file: &str| file.starts_with("00000001");
        assert!(archive.lines().all(is_own), "the copy archived: {archive}");
    }

    /// Runs the blocks under a heading of the page.
    async fn follow(&self, heading: &str, cluster: &Cluster) {
        for block in blocks(heading) {
            self.run_block(&block, cluster).await;
        }
    }

    async fn run_block(&self, block: &Block, cluster: &Cluster) {
        if let Block::Sql(script) = block {
            let statements: Vec<_> = script.trim().split_terminator(';').collect();
            return cluster.execute(&statements).await;
        }
        let host = block.first_line().strip_prefix("# on ").expect("a host");
        println!("{}", self.run(host, &self.command(block, cluster)));
    }

    /// A shell block with this machine's paths.
    fn command(&self, block: &Block, cluster: &Cluster) -> String {
        let script = (block.script(""))
            .replace("/usr/lib/postgresql/15/bin", "$OLD")
            .replace("/usr/lib/postgresql/18/bin", "$NEW")
            .replace("/var/lib/postgresql/18/main", "data")
            .replace("pgbackrest", "true");
        // The page says to repeat `prepare` until the following side is ready.
        let repeated = |line: &str| match line.starts_with("quorumsql ctl failover prepare ") {
            true => format!("until {line}; do sleep 1; done\n"),
            false => format!("{line}\n"),
        };
        let script: String = script.lines().map(repeated).collect();
        let node = cluster.demo.host(1);
        format!("export QUORUMSQL_ENDPOINT={node}:6034; set -x\n{script}")
    }

    fn query(&self, host: &str, sql: &str) -> String {
        self.run(host, &format!("psql shop -qAtc \"{sql}\""))
    }

    /// Runs a script that must succeed, and returns its output.
    fn run(&self, host: &str, script: &str) -> String {
        let (code, output) = self.try_run(host, script);
        assert_eq!(code, Some(0), "on {host}: {output}");
        output
    }

    /// Runs a script that must refuse, and returns its output.
    fn refusal(&self, host: &str, script: &str) -> String {
        let (code, output) = self.try_run(host, script);
        assert_eq!(code, Some(1), "on {host}: {output}");
        println!("{output}");
        output
    }

    fn try_run(&self, host: &str, script: &str) -> (Option<i32>, String) {
        let [old, new] = upgrade_programs();
        let script = format!(
            "cd {}; OLD={old} NEW={new}\n\
             export HOME=$PWD PGHOST=$PWD PATH=$PWD:$PATH LC_ALL=C.UTF-8 ACCOUNT={SERVER_ACCOUNT}\n{script}",
            self.home(host).display()
        );
        let log = tempfile::NamedTempFile::new().expect("a log file");
        let mut argv = Vec::new();
        if HOSTS.contains(&host) {
            let node = self.home("node1").display().to_string();
            argv.extend([
                "env".into(),
                format!("HOME={node}"),
                format!("ACCOUNT={SERVER_ACCOUNT}"),
                format!("{node}/ssh"),
                host.into(),
            ]);
        }
        argv.extend(["bash".into(), "-ec".into(), script]);
        let mut shell = Process::start(host, None, &argv, log.path());
        (shell.wait_exit(LIMIT * 3), shell.output())
    }
}

/// The sandbox would kill the servers, which then leave their shared memory behind.
impl Drop for Hosts {
    fn drop(&mut self) {
        let [_, new] = upgrade_programs();
        for host in HOSTS {
            let _absent = Command::new("runuser")
                .args(["-u", SERVER_ACCOUNT, "--", &format!("{new}/pg_ctl")])
                .args(["stop", "-m", "immediate", "-D", "data"])
                .current_dir(self.home(host))
                .output();
        }
    }
}
