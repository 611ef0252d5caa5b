//! Core files and memory profiles of a node that serves on.

use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use mysql_async::Conn;
use mysql_async::prelude::Queryable;
use quorumsql_harness::cluster::{Demo, SmallDisk};
use quorumsql_harness::own_file;
use quorumsql_harness::process::run;

use crate::support::{admin, execute, mysql, one, refusal_of};

/// Runs `command`, and returns the file that the answer names.
async fn written(operator: &mut Conn, command: &str, kind: &str) -> PathBuf {
    execute(operator, &[command]).await;
    operator
        .info()
        .strip_prefix(kind)
        .unwrap_or_else(|| panic!("{command}: {}", operator.info()))
        .into()
}

pub(super) async fn a_memory_profile_has_what_was_allocated_meanwhile(demo: &Demo) {
    let operator = &mut admin(&demo.host(3)).await;
    let figures = "SELECT group_concat(substr(Variable_Name, 10) ORDER BY Variable_Name) \
                   FROM stats_memory_metrics WHERE Variable_Name LIKE 'jemalloc%'";
    assert_eq!(
        one(operator, figures).await,
        "active,allocated,mapped,metadata,resident,retained"
    );
    let refusal = refusal_of(operator, "PROXYSQL MEMPROFILE STOP").await;
    assert!(refusal.contains("no profile is being taken"), "{refusal}");
    execute(operator, &["PROXYSQL MEMPROFILE START"]).await;
    // The session keeps these texts, and jemalloc takes a sample about every 512 KiB.
    let mut client = mysql(&demo.host(3)).await;
    for number in 0..30 {
        client
            .prep(format!("SELECT {number}, '{}'", "x".repeat(500_000)))
            .await
            .expect("it is prepared");
    }
    let profile = own_file::read_to_string(
        written(operator, "PROXYSQL MEMPROFILE STOP", "Memory profile: ").await,
    )
    .expect("a text");
    assert!(
        profile.starts_with("heap_v2/") && profile.contains("\n@ 0x"),
        "{profile}"
    );
    let address = demo.host(3);
    let sql = "PROXYSQL MEMPROFILE START; PROXYSQL MEMPROFILE STOP";
    let told = run(&[
        "sh",
        "-c",
        &format!("PGPASSWORD=admin psql -X -h {address} -p 6132 -U admin -c '{sql}' 2>&1"),
    ]);
    assert!(told.contains("Memory profile: /"), "{told}");
}

pub(super) async fn gdb_reads_the_core_file(demo: &Demo) {
    let mut client = mysql(&demo.host(3)).await;
    let operator = &mut admin(&demo.host(3)).await;
    let directory = demo.node_dir(3).join("data/dumps");
    let small = SmallDisk::mount(directory.clone(), 100);
    let refused = operator
        .query_drop("PROXYSQL COREDUMP")
        .await
        .expect_err("it would fill the disk");
    assert!(
        refused.to_string().contains("and 100 are free"),
        "{refused}"
    );
    drop(small);
    let file = written(
        operator,
        "PROXYSQL COMPRESSEDCOREDUMP Night-1",
        "Coredump: ",
    )
    .await;
    assert_eq!(file, directory.join("Night-1.gz"));
    assert_eq!(
        file.metadata().expect("it exists").permissions().mode() & 0o777,
        0o600
    );
    let _printed = run(&["gunzip", &file.to_string_lossy()]);
    let threads = run(&[
        "gdb",
        "--nx",
        "--batch",
        "-c",
        &directory.join("Night-1").to_string_lossy(),
        "-ex",
        "info threads",
    ]);
    assert!(
        threads.contains(&format!("LWP {}", demo.pid(3))),
        "{threads}"
    );
    let again = operator
        .query_drop("PROXYSQL COREDUMP Night-1")
        .await
        .expect_err("the first one stays");
    assert!(again.to_string().contains("Night-1 exists"), "{again}");
    assert_eq!(one(&mut client, "SELECT count(*) FROM counted").await, "1");
}
