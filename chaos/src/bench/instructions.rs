//! Instructions for one point select, counted by callgrind. Unlike time, they hardly depend on what
//! else the machine does, so they show changes of a per cent.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use quorumsql_harness::cluster::{Demo, binary};
use quorumsql_harness::process::{Process, run};
use tempfile::TempDir;

use super::load::{Load, Query};
use super::report::Table;
use super::rig::{Protocol, Rig, Way};

/// Long enough for the one login of a run to vanish among its queries.
const SECONDS: u64 = 5;

/// Prints the count for text and prepared statements, through this build and through `against`.
pub(super) fn point_selects(protocol: Protocol, against: Option<&Path>) -> anyhow::Result<()> {
    let mut rig = Rig::start(protocol, against)?;
    let ways: Vec<Way> = rig.nodes().cloned().collect();
    let programs = against.map(Path::to_owned).into_iter().chain([binary()]);
    let mut table = Table::new(
        format!(
            "### {} point selects: instructions of the worker thread for one query",
            protocol.name()
        ),
        &["way", "text", "prepared"],
    );
    for ((way, demo), program) in ways.iter().zip(&mut rig.demos).zip(programs) {
        let node = CountedNode::start(demo, &program)?;
        let mut cells = vec![way.name.to_owned()];
        for prepared in [false, true] {
            let load = Load {
                protocol,
                query: Query::PointSelect,
                prepared,
                clients: 1,
                seconds: SECONDS,
            };
            cells.push(format!("{:.0}", node.instructions_per_query(load, way)?));
        }
        table.row(cells);
    }
    println!("{table}");
    Ok(())
}

/// A node that runs under callgrind.
struct CountedNode {
    process: Process,
    dumps: TempDir,
}

impl CountedNode {
    /// Takes the place of the only node of `demo`.
    fn start(demo: &mut Demo, program: &Path) -> anyhow::Result<Self> {
        demo.kill(1);
        let dumps = TempDir::with_prefix("quorumsql-callgrind-")?;
        let argv = [
            "valgrind".to_owned(),
            "--tool=callgrind".to_owned(),
            "--separate-threads=yes".to_owned(),
            // The start of a node is not counted, and is quicker for it.
            "--instr-atstart=no".to_owned(),
            format!("--callgrind-out-file={}/out", dumps.path().display()),
            program.display().to_string(),
            "run".to_owned(),
            format!("--config={}/quorumsql.toml", demo.node_dir(1).display()),
        ];
        let mut process = Process::start(
            "callgrind",
            None,
            &argv,
            &demo.node_dir(1).join("log.callgrind"),
        );
        process.wait_ready(Duration::from_secs(120), || {
            demo.http(1, "/readyz")
                .is_some_and(|(status, _)| status == 200)
        });
        let node = Self { process, dumps };
        node.control("--instr=on");
        Ok(node)
    }

    fn control(&self, command: &str) {
        let _confirmation = run(&[
            "callgrind_control",
            command,
            &self.process.pid().to_string(),
        ]);
    }

    fn instructions_per_query(&self, load: Load, way: &Way) -> anyhow::Result<f64> {
        // The first run opens the server connection and fills the caches.
        Load { seconds: 1, ..load }.run(way)?;
        self.control("--zero");
        let done = load.run(way)?;
        let earlier = self.files()?;
        self.control("--dump");
        let dumps = self
            .files()?
            .into_iter()
            .filter(|file| !earlier.contains(file));
        // Each thread has a file. With one client, the busiest thread is its worker.
        let busiest = dumps
            .filter_map(|file| total(&fs::read_to_string(file).ok()?))
            .max();
        Ok(busiest.context("callgrind wrote no dump")? as f64 / done.queries)
    }

    fn files(&self) -> std::io::Result<Vec<PathBuf>> {
        fs::read_dir(self.dumps.path())?
            .map(|entry| Ok(entry?.path()))
            .collect()
    }
}

/// The instructions in one dump.
fn total(dump: &str) -> Option<u64> {
    dump.lines()
        .find_map(|line| line.strip_prefix("totals: "))?
        .trim()
        .parse()
        .ok()
}
