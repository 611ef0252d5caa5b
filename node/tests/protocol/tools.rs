//! The command-line programs of both products.

use quorumsql_harness::servers::Mysql9;

use crate::lab::{Lab, PHP, ROWS, load_data};

const ZSTD: &str = "--compression-algorithms=zstd";

pub(crate) fn command_lines(lab: &Lab) {
    let sql = |file| {
        let select = "SELECT COUNT(*) FROM loaded; SELECT * FROM loaded ORDER BY id LIMIT 600";
        format!("TRUNCATE loaded; {}; {select}", load_data(file))
    };
    let outside = sql(lab.file());
    let expected = lab.same("mariadb --compress", |target| {
        target.mariadb(&["--compress", "-e", &outside]).unwrap()
    });
    assert!(expected.starts_with(&format!("{ROWS}\n")));
    // MariaDB has no zstd, but a node in front of MariaDB still offers zstd.
    let inside = sql(&lab.file()[lab.file().rfind("/tmp/").unwrap()..]);
    let options = [ZSTD, "--local-infile", "-N", "demo", "-e", &inside];
    let mysql = Mysql9::program("mysql");
    assert!(lab.node().run(&mysql, &options).unwrap() == expected);
    if !lab.is_mariadb() {
        assert!(lab.direct().run(&mysql, &options).unwrap() == expected);
    }
}

/// COM_REFRESH.
pub(crate) fn flush_logs(lab: &Lab) {
    lab.root("TRUNCATE loaded; INSERT INTO loaded SELECT seq, 'dumped' FROM seq_1_to_100");
    let logs = || lab.root("SHOW BINARY LOGS").lines().count();
    for extra in ["--lock-tables", "--single-transaction"] {
        let dump = lab.same(extra, |target| {
            let before = logs();
            let options = [
                "--flush-logs",
                "--compress",
                "--compact",
                extra,
                "demo",
                "loaded",
            ];
            let dump = target.run(&["mariadb-dump"], &options).unwrap();
            format!("{} new\n{dump}", logs() - before)
        });
        assert!(
            dump.starts_with("1 new") && dump.contains("(100,'dumped')"),
            "{dump:.500}"
        );
    }
    let before = logs();
    lab.node().run(&["mariadb-admin"], &["refresh"]).unwrap();
    assert_eq!(logs(), before + 1);
    let refusal = lab.node().run(&["mariadb-admin"], &["debug"]).unwrap_err();
    assert!(refusal.contains("COM_DEBUG"), "{refusal}");
}

pub(crate) fn admin_port(lab: &Lab) {
    let admin = lab.admin_port();
    let sql = "SELECT * FROM global_variables ORDER BY 1";
    let expected = admin.run(&["mariadb"], &["-Ne", sql]).unwrap();
    assert!(expected.contains("mysql-enable_load_data_local_infile\ttrue"));
    for (program, option) in [
        (&["mariadb"][..], "--compress"),
        (&Mysql9::program("mysql"), ZSTD),
    ] {
        assert!(admin.run(program, &[option, "-Ne", sql]).unwrap() == expected);
    }
    assert_eq!(admin.script(PHP, "select.php", &[]), "42\n");
    let jars = std::env::var("QUORUMSQL_CORPUS_JAVA").expect("deploy/test sets it");
    let java = ["java", "-XX:TieredStopAtLevel=1", "-cp", &jars];
    assert_eq!(admin.script(&java, "AdminPort.java", &[]), "");
}
