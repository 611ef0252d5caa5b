//! The commands of the README's cluster chapters and of the manuals, in one shell, as they are printed.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;

use quorumsql_harness::cluster::binary;
use quorumsql_harness::process::{Process, run};
use quorumsql_harness::servers::{MariaDb, Postgres};

use super::SLOW_TIMINGS;
use super::sandbox::sandboxed;

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const CHAPTERS: [&str; 3] = [
    "Put three nodes in front of your own servers\n",
    "Members\n",
    "Upgrade\n",
];
const MANUALS: [&str; 4] = [
    "docs/members.md",
    "docs/certificates.md",
    "docs/backup.md",
    "docs/force-new-cluster.md",
];

/// The binary is built already, data goes to memory, and no balancer needs time to notice a drain.
const BEFORE: &str = r#"cd "$(dirname "$0")"; PATH=$PWD:$PATH; cargo() { :; }; install() { :; }
mount -t tmpfs tmpfs /var/lib; export QUORUMSQL_DRAIN__INITIAL_WAIT=0s
"#;
/// The last node, which joined after both disasters, has the first configuration.
const AFTER: &str = r#"ready 127.0.0.3
[ "$(mariadb -h 127.0.0.3 -P 6033 -uapp -papp-password -Ne 'SELECT @@server_id FOR UPDATE')" = 1 ]
[ "$(PGPASSWORD=app-password psql -h 127.0.0.3 -p 6133 -U app -d postgres -Atc 'SELECT 42')" = 42 ]
"#;

fn commands(text: &str) -> String {
    let blocks: String = text
        .split("```sh\n")
        .skip(1)
        .filter_map(|rest| rest.split("```").next())
        .collect();
    assert!(blocks.contains("quorumsql "), "no commands in {text}");
    blocks
}

fn script() -> String {
    let read = |file| fs::read_to_string(Path::new(REPOSITORY).join(file)).expect(file);
    let readme = read("README.md");
    let chapters = CHAPTERS.map(|title| {
        commands(
            readme
                .split("\n## ")
                .find(|chapter| chapter.starts_with(title))
                .expect(title),
        )
    });
    let timings: String = SLOW_TIMINGS
        .iter()
        .map(|(name, value)| format!("export {name}={value}\n"))
        .collect();
    [
        BEFORE,
        &timings,
        &chapters.concat(),
        &MANUALS.map(|file| commands(&read(file))).concat(),
        AFTER,
    ]
    .concat()
}

#[test]
fn the_cluster_chapters_and_manuals_work_as_printed() {
    sandboxed(|| {
        let ([source, replica], primary) = (MariaDb::replicated(), Postgres::start(&[]));
        let _created = source.root("CREATE USER app@'%' IDENTIFIED BY 'app-password'");
        let _created = primary.root("postgres", "CREATE ROLE app LOGIN PASSWORD 'app-password'");
        replica.catch_up(&source);
        let standby = primary.standby();

        let directory = tempfile::tempdir().expect("a directory");
        let path = |name: &str| directory.path().join(name).display().to_string();
        let _copied = run(&["cp", "-r", &format!("{REPOSITORY}/deploy"), &path("deploy")]);
        // "Put your servers there before you load them."
        let ports = format!(
            "s/13306/{}/; s/13307/{}/; s/15432/{}/; s/15433/{}/",
            source.port, replica.port, primary.port, standby.port
        );
        for file in ["first-config.sql", "first-config-pgsql.sql"] {
            let _edited = run(&[
                "sed",
                "-i",
                &ports,
                &path(&format!("deploy/three-nodes/{file}")),
            ]);
        }
        symlink(binary(), path("quorumsql")).expect("a link");
        symlink(
            std::env::var("QUORUMSQL_GRPCURL").expect("deploy/test sets it"),
            path("grpcurl"),
        )
        .expect("a link");
        fs::write(path("script"), script()).expect("a script");

        let mut shell = Process::start(
            "the manuals",
            None,
            &["bash".into(), "-ex".into(), path("script")],
            path("log").as_ref(),
        );
        assert_eq!(
            shell.wait_exit(Duration::from_secs(400)),
            Some(0),
            "{}",
            shell.output()
        );
    });
}
