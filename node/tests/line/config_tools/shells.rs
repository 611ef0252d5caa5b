//! The interactive clients on the admin ports.

use quorumsql_harness::servers::Mysql9;

use super::{output, python};

const COMPLETION: &str = include_str!("completion.py");

pub(super) fn psql(host: &str) {
    let psql = ["psql", "-X", "-h", host, "-p", "6132", "-U", "admin"];
    let ask = |command: &str| output(&[&psql[..], &["-At", "-c", command]].concat());
    for (command, expected) in [
        (r"\d", "monitor|mysql_server_ping_log|table|admin"),
        (r"\dt+", "stats|stats_mysql_global|table|admin"),
        (r"\d scheduler", "active|bigint||not null|1"),
        (r"\d+ disk.proxysql_servers", "port|bigint||not null|6032"),
        (r"\d stats_mysql_connection_pool", "srv_host|text"),
        (r"\l", "main|admin|UTF8"),
        (r"\l+", "main|admin|UTF8"),
        (r"\dn", "disk|admin"),
        (r"\df", "main|mysql_native_password|text|password text|func"),
    ] {
        let found = ask(command);
        assert!(found.contains(expected), "{command}: {found}");
    }
    assert_eq!(
        ask(r"\dt global_variables"),
        "main|global_variables|table|admin\n"
    );
    // Every table answers under the schema with which it is listed.
    let select = |line: &str| {
        format!(
            "SELECT 1 FROM {} LIMIT 0;",
            line.split('|').take(2).collect::<Vec<_>>().join(".")
        )
    };
    ask(&ask(r"\dt *.*").lines().map(select).collect::<String>());
    let cases = [
        "=# ",
        "SELECT * FROM runtime_sch=eduler",
        r"\d monitor.mysql_server_pi=ng_log",
        "UPDATE scheduler SET inte=rval_ms",
        "--",
    ];
    python(COMPLETION, &[&cases[..], &psql].concat());
}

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
