//! Compares the outcomes of a run with `differences.txt`.

use std::collections::BTreeSet;
use std::env::{self, temp_dir};
use std::fs;
use std::path::{Path, PathBuf};

use quorumsql_harness::own_file;

/// The tests that `QUORUMSQL_SUITE_TESTS` names, if the run is limited to some.
pub(crate) fn selection() -> Option<Vec<String>> {
    let names = env::var("QUORUMSQL_SUITE_TESTS").ok()?;
    Some(names.split(',').map(str::to_owned).collect())
}

/// The outcomes of one suite in one protocol.
pub(crate) struct Report {
    listed: BTreeSet<String>,
    /// Keeps the output of each test that fails through the node.
    folder: PathBuf,
    equal: usize,
    known: usize,
    excluded: usize,
    new: Vec<String>,
}

impl Report {
    /// `labels` mark the lines of `differences.txt` that hold for this run. The last one names it.
    pub(crate) fn new(labels: &[&str]) -> Self {
        let list =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/server_suites/differences.txt");
        let list = own_file::read_to_string(list).expect("the list of differences");
        let listed = list
            .lines()
            .filter_map(|line| line.strip_prefix("    ")?.split_once(':'))
            .filter(|(label, _)| labels.contains(label))
            .flat_map(|(_, tests)| tests.split_whitespace().map(str::to_owned))
            .collect();
        let name = labels.last().expect("a label");
        let folder = temp_dir().join("quorumsql-suites").join(name);
        fs::create_dir_all(&folder).expect("a folder for the outputs");
        Self {
            listed,
            folder,
            equal: 0,
            known: 0,
            excluded: 0,
            new: Vec::new(),
        }
    }

    /// Records a test that has passed through the node.
    pub(crate) fn passed(&mut self, test: &str) {
        self.equal += 1;
        let _absent = fs::remove_file(self.output_path(test));
        if self.listed.contains(test) {
            println!("{test}: passes, although it is listed");
        } else {
            println!("{test}: passes");
        }
    }

    /// Records a test that has not passed through the node. `passes_directly` is called only for a
    /// test that is not listed.
    pub(crate) fn failed(
        &mut self,
        test: &str,
        output: &[u8],
        passes_directly: impl FnOnce() -> bool,
    ) {
        fs::write(self.output_path(test), output).expect("the folder is ours");
        if self.listed.contains(test) {
            self.known += 1;
            println!("{test}: differs as listed");
        } else if passes_directly() {
            self.new.push(test.to_owned());
            println!("{test}: DIFFERS");
        } else {
            self.excluded += 1;
            println!("{test}: does not pass directly");
        }
    }

    fn output_path(&self, test: &str) -> PathBuf {
        self.folder.join(format!("{test}.txt"))
    }

    /// Fails at a new difference, or if a broken set-up has excluded most tests.
    pub(crate) fn finish(self) {
        let equal = self.equal;
        let known = self.known;
        let excluded = self.excluded;
        println!("{equal} pass, {known} differ as listed, {excluded} do not pass directly");
        assert!(
            self.new.is_empty(),
            "these tests pass directly, but not through a node; see {}: {}",
            self.folder.display(),
            self.new.join(",")
        );
        assert!(equal + known > excluded, "most tests fail directly");
    }
}
