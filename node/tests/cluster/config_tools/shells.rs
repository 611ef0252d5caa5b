//! MySQL's interactive client on the admin port.

use quorumsql_harness::servers::Mysql9;

use super::{output, python};

pub(super) const COMPLETION: &str = include_str!("completion.py");

pub(super) fn mysql_9(host: &str) {
    let options = ["--no-defaults", "-h", host, "-P6032", "-uadmin", "main"];
    let client = |program| [&Mysql9::program(program)[..], &options].concat();
    let status = output(
        &[
            &client("mysql")[..],
            &["--commands", "-N", "-e", "\\s\nSELECT version()"],
        ]
        .concat(),
    );
    assert!(
        status.contains("(ProxySQL Admin Module) quorumsql ")
            && status.ends_with("3.0.10-quorumsql\n"),
        "{status}"
    );
    let dump = output(
        &[
            &client("mysqldump")[..],
            &[
                "--no-tablespaces",
                "--skip-triggers",
                "-t",
                "proxysql_servers",
            ],
        ]
        .concat(),
    );
    assert!(
        dump.contains(&format!("('{host}','6032','0','')")),
        "{dump}"
    );
    python(
        COMPLETION,
        &[
            &["mysql> ", "SELECT * FROM runtime_sch=eduler", "--"][..],
            &client("mysql"),
        ]
        .concat(),
    );
}
