//! How the programs under `drivers/` are started.

use std::path::{Path, PathBuf};

use crate::driver::Program;

/// A driver of `drivers/python`.
pub(crate) fn python(file: &str) -> Program {
    Program::Process(script(file).to_vec())
}

/// The command line of a file of `drivers/python`.
pub(crate) fn script(file: &str) -> [String; 2] {
    [
        variable("QUORUMSQL_PYTHON"),
        directory("python").join(file).display().to_string(),
    ]
}

/// A command-line client, installed under `root` and fed by `drivers/python`.
pub(crate) fn command_line(client: &str, root: &Path) -> Program {
    let arguments = [client.into(), root.display().to_string()];
    Program::Process([script("command_line.py"), arguments].concat())
}

/// A driver of `drivers/go`, which is one program.
pub(crate) fn go(driver: &str) -> Program {
    Program::Process(vec![variable("QUORUMSQL_CORPUS_GO"), driver.into()])
}

/// The tests of a Go package, which `deploy/testing/install.sh` builds beside the drivers.
pub(crate) fn go_tests(package: &str) -> PathBuf {
    Path::new(&variable("QUORUMSQL_CORPUS_GO")).with_file_name(format!("{package}.test"))
}

/// A driver of `drivers/java`, which is one program for all of JDBC.
pub(crate) fn java(scheme: &str) -> Program {
    let classes = variable("QUORUMSQL_CORPUS_JAVA");
    let argv = [
        "java",
        "-XX:TieredStopAtLevel=1",
        "-Dfile.encoding=UTF-8",
        "-cp",
        &classes,
        "Corpus",
        scheme,
    ];
    Program::Process(argv.map(str::to_owned).to_vec())
}

/// A driver of `drivers/node`, with packages from `NODE_PATH`.
pub(crate) fn node_js(file: &str) -> Program {
    let packages = variable("QUORUMSQL_NODE_MODULES");
    let script = directory("node").join(file).display().to_string();
    Program::Process(vec![
        "env".into(),
        format!("NODE_PATH={packages}"),
        "node".into(),
        script,
    ])
}

/// An environment variable by which `deploy/testing/install.sh` names an installed program.
pub(crate) fn variable(name: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| panic!("{name} is not set; deploy/test sets it"))
}

fn directory(language: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/compatibility/drivers")
        .join(language)
}
