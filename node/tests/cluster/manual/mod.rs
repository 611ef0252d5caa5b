//! Runs the commands of the manual exactly as printed.
//!
//! Blocks fenced `sh` and `sql` are run; `console` and `text` are not. [`THREE_NODES`] runs on
//! separate hosts, and every page that is not for the package against a demo of its own.

mod hosts;
#[allow(dead_code, reason = "the runbooks for the package are run elsewhere")]
mod pages;
mod text;

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::thread;
use std::time::Duration;

use quorumsql_harness::cluster::{SLOW_TIMINGS, binary};
use quorumsql_harness::depth;
use quorumsql_harness::process::Process;
use quorumsql_harness::servers::{MariaDb, Postgres};
use tempfile::TempDir;

use self::hosts::Hosts;
use self::pages::{Page, RUNBOOKS, repository};
use crate::sandbox::sandboxed;

const THREE_NODES: &str = "docs/start/three-nodes.md";

const LIMIT: Duration = Duration::from_secs(200);

/// The start of a demo is mostly waiting.
const DEMOS_AT_ONCE: usize = 3;

/// Words of commands that involve more than one node.
const OF_CLUSTERS: [&str; 8] = [
    "127.0.0.2",
    "127.0.0.3",
    "node2",
    "node3",
    "cluster",
    "failover",
    "leader",
    "member",
];

const START_DEMO: &str = "ip link set lo up; touch demo.log
TMPDIR=$PWD quorumsql demo --nodes $NODES >> demo.log & set +x
until grep -qx ready demo.log; do kill -0 $!; sleep 0.1; done; set -x";
/// On a busy machine, a debug build needs more than the default of 5 s for a large change.
const ALLOW_SLOW_CHANGES: &str =
    "quorumsql ctl sql -e 'SET admin-write_timeout_ms = 60000; LOAD ADMIN VARIABLES TO RUNTIME'";

/// Stands in for the package and systemd, with which `node/tests/package` forms the same cluster.
const WITHOUT_PACKAGE: &str = "apt-get() { :; }
systemctl() {
    setsid -f quorumsql run 2>/var/log/quorumsql/quorumsql.log
    until curl -sf http://127.0.0.1:6070/readyz; do sleep 0.2; done
}";
/// The passwords that the reader types at prompts. The monitor gets that of the example files.
const PASSWORDS: &str = "export QUORUMSQL_APP_PASSWORD=app-password PGPASSWORD=app-password \
    QUORUMSQL_DBA_PASSWORD=dba-password QUORUMSQL_MONITOR_PASSWORD=monitor";
/// Where the package has the files of `deploy/three-nodes`.
const EXAMPLES: &str = "/usr/share/quorumsql/examples";
/// Forms a cluster on one host from the example files.
const USE_EXAMPLES: &str = r#"cd deploy/three-nodes
start() {
    setsid -f quorumsql run --config node$1.toml
    until curl -sf http://127.0.0.$1:6070/readyz; do sleep 0.2; done
}
quorumsql init --config node1.toml
start 1
password=$(cat /var/lib/quorumsql/node1/admin-password)
sed "s/'127.0.0.1', 13306/'db1', 3306/; s/'127.0.0.1', 13307/'db2', 3306/" first-config.sql |
    mariadb -h 127.0.0.1 -P 6032 -uadmin -p"$password"
sed "s/'127.0.0.1', 15432/'db1', 5432/; s/'127.0.0.1', 15433/'db2', 5432/" first-config-pgsql.sql |
    PGPASSWORD=$password psql -h 127.0.0.1 -p 6132 -U admin -d admin -v ON_ERROR_STOP=1
for n in 2 3; do
    quorumsql join --config node$n.toml --peer 127.0.0.1 --token "$(quorumsql token create --config node1.toml)"
    start $n
done
haproxy -D -f haproxy.cfg"#;
/// Queries both primaries through the load balancer on the same host.
const CHECK_LOAD_BALANCER: &str = r#"
[ "$(mariadb -h 127.0.0.1 -P 3306 -uapp -papp-password -Ne 'SELECT @@server_id FOR UPDATE')" = 1 ]
[ "$(PGPASSWORD=app-password psql -h 127.0.0.1 -p 5432 -U app -d postgres -Atc 'SELECT 42')" = 42 ]"#;

/// A working directory like a checkout, with the programs that the manual uses on the PATH.
struct Workspace(TempDir);

impl Workspace {
    fn new() -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let grpcurl = std::env::var("QUORUMSQL_GRPCURL").expect("deploy/test sets it");
        fs::create_dir(directory.path().join("bin")).expect("a directory");
        for (target, name) in [
            (binary(), "bin/quorumsql"),
            (grpcurl.into(), "bin/grpcurl"),
            (repository().join("deploy"), "deploy"),
        ] {
            symlink(target, directory.path().join(name)).expect("a link");
        }
        Self(directory)
    }

    fn path(&self) -> &Path {
        self.0.path()
    }

    /// Starts `script` in a new shell. `enter` is the command that takes the shell to its host.
    fn start(&self, enter: &[String], script: &str) -> Process {
        let mut text = format!("cd {}; PATH=$PWD/bin:$PATH\n", self.path().display());
        // No balancer here needs time to notice a drain.
        let no_wait = ("QUORUMSQL_DRAIN__INITIAL_WAIT", "0s");
        for (name, value) in SLOW_TIMINGS.into_iter().chain([no_wait]) {
            text += &format!("export {name}={value}\n");
        }
        text += &format!("set -x\n{script}");
        let (_, log) = tempfile::NamedTempFile::new_in(self.path())
            .expect("a log file")
            .keep()
            .expect("a log file");
        let shell = ["bash".into(), "-ec".into(), text];
        Process::start("a shell", None, &[enter, &shell].concat(), &log)
    }

    /// Runs `script` to completion. The error has the output.
    fn run(&self, enter: &[String], script: &str) -> Result<(), String> {
        let mut shell = self.start(enter, script);
        match shell.wait_exit(LIMIT) {
            Some(0) => Ok(()),
            code => Err(format!("exit code {code:?}\n{}", shell.output())),
        }
    }
}

/// Each block runs in a new shell on the hosts that the block's first line names, and so can depend
/// on no variable or function. The hosts share the working directory, which stands in for copying
/// files.
#[test]
fn three_nodes_and_the_example_files_work_on_separate_hosts() {
    sandboxed(|| {
        let [source, replica] = MariaDb::replicated();
        let primary = Postgres::start(&[]);
        let _created = source.root(
            "CREATE USER app@'%' IDENTIFIED BY 'app-password'; \
             GRANT ALL ON *.* TO dba@'%' IDENTIFIED BY 'dba-password' WITH GRANT OPTION",
        );
        for server in [&source, &replica] {
            let _dropped = server.root("SET sql_log_bin = 0; DROP USER monitor@'%'");
        }
        let _created = primary.root(
            "postgres",
            "DROP ROLE monitor; ALTER ROLE postgres PASSWORD 'dba-password'; \
             CREATE ROLE app LOGIN PASSWORD 'app-password'",
        );
        replica.catch_up(&source);
        let standby = primary.standby();

        let workspace = Workspace::new();
        let databases = [(source.port, primary.port), (replica.port, standby.port)];
        let hosts = Hosts::start(&workspace, databases);
        for block in Page::read(THREE_NODES).blocks() {
            let commands = block
                .script("admin")
                .replace(EXAMPLES, "deploy/three-nodes");
            let commands = hosts::with_token_files(&commands);
            let script = format!("{WITHOUT_PACKAGE}\n{PASSWORDS}\n{commands}");
            for host in hosts::named_in(block.first_line()) {
                hosts.run(host, THREE_NODES, &script);
            }
        }
        hosts.run("lb", THREE_NODES, CHECK_LOAD_BALANCER);
        let examples = format!("{USE_EXAMPLES}{CHECK_LOAD_BALANCER}");
        hosts.run("laptop", "the example files", &examples);
    });
}

/// The demo gets a network of its own, and ends with the page's shell.
fn run_against_demo(page: &Page) -> Result<(), String> {
    let unshare = ["unshare", "--net", "--pid", "--kill-child", "--mount-proc"].map(String::from);
    let blocks: String = page
        .blocks()
        .iter()
        .map(|block| block.script("admin"))
        .collect();
    let commands = blocks.to_lowercase();
    // MCP costs each demo three processes. It also adds revisions, which commands name by number.
    let shows_mcp = page.name.starts_with("docs/ai/") || commands.contains("revision");
    let needs_cluster = OF_CLUSTERS.iter().any(|word| commands.contains(word));
    let nodes = if needs_cluster { 3 } else { depth(1, 3) };
    let start = format!(
        "NODES={nodes}\nexport QUORUMSQL_DEMO_NO_MCP={}\n{START_DEMO}\n{ALLOW_SLOW_CHANGES}",
        !shows_mcp
    );
    Workspace::new()
        .run(&unshare, &format!("{start}\n{blocks}"))
        .map_err(|output| format!("{}: {output}", page.name))
}

#[test]
fn all_other_pages_work_as_printed_against_the_demo() {
    let mut pages = Page::all();
    pages.retain(|page| page.name != THREE_NODES);
    // node/tests/package/runbooks.rs runs the runbooks, under systemd.
    pages.retain(|page| RUNBOOKS.iter().all(|(name, _)| page.name != *name));
    // node/tests/failover/cutover/manual.rs runs these pages, on real servers.
    pages.retain(|page| !page.name.starts_with("docs/operate/database-upgrade"));
    pages.retain(|page| !page.blocks().is_empty());
    assert!(pages.iter().any(|page| page.name == "README.md"));

    let failures: Vec<String> = thread::scope(|scope| {
        let run = |share: &[Page]| -> Vec<String> {
            share
                .iter()
                .filter_map(|page| run_against_demo(page).err())
                .collect()
        };
        let shares = pages.chunks(pages.len().div_ceil(DEMOS_AT_ONCE));
        let threads: Vec<_> = shares
            .map(|share| scope.spawn(move || run(share)))
            .collect();
        threads
            .into_iter()
            .flat_map(|thread| thread.join().expect("no panic"))
            .collect()
    });
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
