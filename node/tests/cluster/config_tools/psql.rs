//! The meta-commands and the completion of each installed psql on the admin port.

use quorumsql_harness::cluster::Demo;
use quorumsql_harness::depth;

use super::super::support::{admin, execute, run};
use super::shells::COMPLETION;
use super::{output, python};

/// Commands that list something here, each with a part of the output.
const LISTINGS: &[(&str, &str)] = &[
    (r"\d", "monitor|mysql_server_ping_log|table|admin"),
    (r"\d+", "main|scheduler|table|admin|permanent|heap"),
    (r"\dt", "main|pgsql_servers|table|admin"),
    (r"\dt+", "stats|stats_mysql_global|table|admin"),
    (r"\d scheduler", "active|bigint||not null|1"),
    (r"\d+ disk.proxysql_servers", "port|bigint||not null|6032"),
    (r"\d stats_mysql_connection_pool", "srv_host|text"),
    (r"\l", "main|admin|UTF8"),
    (r"\l+", "|pg_default|"),
    (r"\dn", "disk|admin"),
    (r"\dn+ stats", "stats|admin||"),
    (r"\df", "main|mysql_native_password|text|password text|func"),
    (r"\df+", "main|from_unixtime|text|seconds bigint|func"),
    (r"\du", "admin|Superuser"),
    (r"\dg+", "admin|Superuser"),
    (r"\dp", "main|scheduler|table|||"),
    (r"\z scheduler", "main|scheduler|table|||"),
    (r"\db", "pg_default|admin|"),
    (r"\db+", "pg_default|admin|"),
    (r"\dA+", "heap|Table"),
    (r"\conninfo", "6132"),
];

/// Commands for kinds of objects that the admin port does not have. `\dF+`, `\dFp+`, `\dRp+` and
/// `\dx+` are left out: psql itself fails them when it finds nothing.
const EMPTY_LISTINGS: &str = "\
    da dAc dAc+ dAf dAf+ dAo dAo+ dAp dAp+ dc dc+ dconfig dconfig+ dC dC+ dd dD dD+ ddp dE dE+ \
    des des+ det det+ deu deu+ dew dew+ dF dFd dFd+ dFp dFt dFt+ di di+ dl dl+ dL dL+ dm dm+ do \
    do+ dO dO+ dP dP+ drds dRp dRs dRs+ ds ds+ dT dT+ dv dv+ dx dX dy dy+";

fn programs() -> Vec<String> {
    let directories =
        std::env::var("QUORUMSQL_PSQL_DIRS").expect("deploy/test sets QUORUMSQL_PSQL_DIRS");
    directories
        .split(':')
        .map(|directory| format!("{directory}/psql"))
        .collect()
}

fn connect<'a>(psql: &'a str, host: &'a str, user: &'a str) -> [&'a str; 8] {
    [psql, "-X", "-h", host, "-p", "6132", "-U", user]
}

fn ask(psql: &[&str], command: &str) -> String {
    output(&[psql, &["-At", "-c", command]].concat())
}

#[test]
fn every_psql_lists_and_describes() {
    let demo = Demo::start_with(1, &[], &[]);
    let host = demo.host(1);
    // psql chooses queries by the server's version.
    for (version, most_programs) in [("16.1", depth(1, usize::MAX)), ("18.0", usize::MAX)] {
        let set = format!("SET pgsql-server_version = '{version}'");
        run(async {
            execute(
                &mut admin(&host).await,
                &[&set, "LOAD PGSQL VARIABLES TO RUNTIME"],
            )
            .await
        });
        for program in programs().into_iter().rev().take(most_programs) {
            let psql = connect(&program, &host, "admin");
            for (command, expected) in LISTINGS {
                let found = ask(&psql, command);
                assert!(
                    found.contains(expected),
                    "{program}, {version}, {command}: {found}"
                );
            }
            let commands: Vec<String> = EMPTY_LISTINGS
                .split(' ')
                .map(|name| format!(r"-c\{name}"))
                .collect();
            let mut arguments = [&psql[..], &["-Atq", "-vON_ERROR_STOP=1"]].concat();
            arguments.extend(commands.iter().map(String::as_str));
            assert_eq!(output(&arguments), "", "{program}, {version}");
        }
    }
}

#[test]
fn every_listed_table_answers_under_its_schema() {
    let demo = Demo::start_with(1, &[], &[]);
    let host = demo.host(1);
    let psql = connect("psql", &host, "admin");
    assert_eq!(
        ask(&psql, r"\dt global_variables"),
        "main|global_variables|table|admin\n"
    );
    let select = |line: &str| {
        let name: Vec<&str> = line.split('|').take(2).collect();
        format!("SELECT 1 FROM {} LIMIT 0;", name.join("."))
    };
    ask(
        &psql,
        &ask(&psql, r"\dt *.*")
            .lines()
            .map(select)
            .collect::<String>(),
    );
}

#[test]
fn a_stats_account_lists_only_its_own_tables() {
    let demo = Demo::start_with(1, &[], &[]);
    let host = demo.host(1);
    let account = [
        "SET admin-stats_credentials = 'watcher:admin'",
        "LOAD ADMIN VARIABLES TO RUNTIME",
    ];
    run(async { execute(&mut admin(&host).await, &account).await });
    for program in programs() {
        let psql = connect(&program, &host, "watcher");
        let found = ask(&psql, r"\dp");
        assert!(
            found.contains("stats|stats_mysql_global|table") && !found.contains("|mysql_users|"),
            "{program}: {found}"
        );
        assert_eq!(ask(&psql, r"\dx"), "", "{program}");
    }
}

#[test]
fn every_psql_completes_tables_and_columns() {
    let demo = Demo::start_with(1, &[], &[]);
    let host = demo.host(1);
    let cases = [
        "=# ",
        "SELECT * FROM runtime_sch=eduler",
        r"\d monitor.mysql_server_pi=ng_log",
        "UPDATE scheduler SET inte=rval_ms",
        "--",
    ];
    for program in programs() {
        python(
            COMPLETION,
            &[&cases[..], &connect(&program, &host, "admin")].concat(),
        );
    }
}
