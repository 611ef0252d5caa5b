use quorumsql_config::Protocol;

use super::rows::{BREAKERS, LIMITS, ROUTES, TENANTS};
use super::*;
use crate::rows::tests::{server, table};

const ALLOWANCE: &str =
    "max_concurrency=2;max_rps=0;max_queue=9;queue_timeout_ms=50;scope=node;active=1";

/// A valid row of the table `name`, with the `column=value` pairs in `changes` replaced.
fn row(name: &str, changes: &str) -> String {
    let good = match name {
        ROUTES => "protocol=mysql;class=vector;source_hostgroup=10;destination_hostgroup=20;fallback=source;active=1".into(),
        LIMITS => format!(
            "protocol=mysql;class=vector;hostgroup=10;tenant=;username=;digest=;max_connections_pct=100;\
             over_action=queue;divert_hostgroup=NULL;adaptive=0;{ALLOWANCE}"
        ),
        TENANTS => format!("protocol=mysql;username=ann;schemaname=*;tenant=a;weight=1;priority=0;vector_enabled=1;{ALLOWANCE}"),
        _ => "breaker_id=b;active=1;protocol=mysql;protected_hostgroups=10, 20;classes=vector,mcp;p99_limit_ms=0;\
              p99_factor=3;lag_limit_ms=0;queue_limit_ms=0;error_rate_limit=0.05;window_ms=100;min_samples=1;\
              open_windows=1;close_windows=1;close_ratio=0.8;step_ms=0;max_level=3;half_open_pct=10"
            .to_owned(),
    };
    let column = |pair: &str| pair.split('=').next().map(str::to_owned);
    let changed = |pair| {
        changes
            .split(';')
            .find(|new| column(new) == column(pair))
            .unwrap_or(pair)
    };
    good.split(';').map(changed).collect::<Vec<_>>().join(";")
}

fn load(name: &str, changes: &[&str]) -> Result<Vec<String>, String> {
    let rows: Vec<_> = changes.iter().map(|changes| row(name, changes)).collect();
    let tables = [table(
        name,
        &rows.iter().map(String::as_str).collect::<Vec<_>>(),
    )];
    let servers = [
        table(
            "mysql_servers",
            &[&server(10, "a", "ONLINE"), &server(30, "b", "ONLINE")],
        ),
        table(
            "mysql_replication_hostgroups",
            &["writer_hostgroup=10;reader_hostgroup=20"],
        ),
        table("pgsql_servers", &[&server(40, "a", "ONLINE")]),
    ];
    let warnings = check(&tables)?;
    check_hostgroups(&tables, &servers).map(|()| warnings)
}

#[test]
fn good_rows_belong_to_their_protocol() {
    for name in [ROUTES, LIMITS, TENANTS, BREAKERS] {
        assert_eq!(load(name, &[""]), Ok(Vec::new()));
        let tables = [table(name, &[&row(name, "")])];
        assert!(parse(&tables, Protocol::Mysql).unwrap().is_some());
        assert_eq!(parse(&tables, Protocol::Pgsql), Ok(None));
    }
    assert_eq!(load(ROUTES, &["class=nothing;active=0"]), Ok(Vec::new()));
    assert_eq!(load(LIMITS, &["tenant=nobody"]).unwrap().len(), 1);
}

#[test]
fn bad_rows_are_refused_with_row_and_reason() {
    let circle = [
        "",
        "source_hostgroup=20;destination_hostgroup=30",
        "source_hostgroup=30;destination_hostgroup=10",
    ];
    for (name, rows, expected) in [
        (
            ROUTES,
            &circle[..],
            "(mysql, vector, 10): destination_hostgroup leads in a circle: 10 -> 20 -> 30 -> 10",
        ),
        (ROUTES, &["destination_hostgroup=10"], "circle: 10 -> 10"),
        (
            ROUTES,
            &["destination_hostgroup=40"],
            "destination_hostgroup names hostgroup 40, which does not exist",
        ),
        (
            ROUTES,
            &["class=vektor"],
            "class names \"vektor\", which is none of oltp,",
        ),
        (
            ROUTES,
            &["class=vector_write"],
            "goes where the rules send it",
        ),
        (ROUTES, &["", "class=VECTOR"], "stands in another row"),
        (LIMITS, &["", "class=VECTOR"], "are those of another row"),
        (LIMITS, &["hostgroup=7"], "hostgroup names hostgroup 7"),
        (
            LIMITS,
            &["hostgroup=-1;adaptive=1"],
            "adaptive needs a hostgroup",
        ),
        (
            LIMITS,
            &["adaptive=1", "class=;adaptive=1"],
            "is set in another row",
        ),
        (LIMITS, &["digest=0x1"], "digest must be 0x"),
        (
            LIMITS,
            &["over_action=divert"],
            "divert_hostgroup must not be NULL",
        ),
        (
            LIMITS,
            &["over_action=divert;divert_hostgroup=10"],
            "circle: 10 -> 10",
        ),
        (TENANTS, &["tenant="], "tenant must not be empty"),
        (
            TENANTS,
            &["", "username=bob;weight=2"],
            "(mysql, ann, *): tenant has another row",
        ),
        (
            BREAKERS,
            &["classes=vector,oltp"],
            "(b): classes names oltp, which is never shed",
        ),
        (
            BREAKERS,
            &["protected_hostgroups="],
            "must be a list such as 10,20",
        ),
        (
            BREAKERS,
            &["protected_hostgroups=10,11"],
            "names hostgroup 11",
        ),
        (BREAKERS, &[""; 101], "more than 100 active rows"),
    ] {
        let error = load(name, rows).unwrap_err();
        assert!(
            error.starts_with(name) && error.contains(expected),
            "{error}"
        );
    }
}
