//! A call has the same settings as a direct connection of the account.

use serde_json::json;

use super::Servers;

#[has_steps]
pub(super) fn check(servers: &Servers<'_>, target: &str) {
    if target == "pg" {
        add_role_abroad(servers);
        step!(defaults_of_a_role(servers));
        step!(search_path(servers));
        step!(zone_of_a_profile(
            servers,
            target,
            "SELECT to_timestamp(1)::timestamp"
        ));
    } else {
        let zone = servers.root(target, "SELECT @@global.time_zone");
        move_server_abroad(servers, target);
        step!(defaults_of_a_server(servers, target));
        step!(zone_of_a_profile(
            servers,
            target,
            "SELECT FROM_UNIXTIME(1)"
        ));
        let reset = format!("SET GLOBAL time_zone = '{zone}'; SET GLOBAL sql_mode = DEFAULT");
        servers.root(target, &reset);
    }
}

fn move_server_abroad(servers: &Servers<'_>, target: &str) {
    servers.root(
        target,
        "CREATE USER abroad@'%' IDENTIFIED BY 'abroad'; GRANT SELECT ON *.* TO abroad@'%'; \
         SET GLOBAL time_zone = '-08:00'; \
         SET GLOBAL sql_mode = 'ANSI,ONLY_FULL_GROUP_BY,NO_BACKSLASH_ESCAPES'",
    );
    servers.add_target("abroad", target, "abroad", "comment = ''");
}

fn defaults_of_a_server(servers: &Servers<'_>, target: &str) {
    let collation = servers.root(target, "SET NAMES utf8mb4; SELECT COLLATION('a')");
    let sql = r#"SELECT FROM_UNIXTIME(1), "a" || '\'', COLLATION('a')"#;
    assert_eq!(
        servers.rows("abroad", sql),
        json!([["1969-12-31 16:00:01", "a'", collation]])
    );
    assert_told(servers, "-08:00");
    // The tools' own statements run under these modes too.
    servers.call("abroad", "describe_table", json!({"table": "sales"}));
    let cities = servers.call(
        "abroad",
        "sample_distinct",
        json!({"table": "sales", "column": "city"}),
    );
    assert_eq!(cities["scanned_rows"], 1000);
}

fn add_role_abroad(servers: &Servers<'_>) {
    servers.root(
        "pg",
        "CREATE SCHEMA extensions; CREATE EXTENSION citext SCHEMA extensions; \
         CREATE ROLE abroad LOGIN PASSWORD 'abroad' IN ROLE agent; \
         GRANT USAGE ON SCHEMA extensions TO abroad; \
         ALTER ROLE abroad SET TimeZone = 'America/Los_Angeles'; \
         ALTER ROLE abroad SET DateStyle = 'SQL, DMY'; \
         ALTER ROLE abroad SET statement_timeout = '25s'; \
         ALTER ROLE abroad SET search_path = public, extensions, shop",
    );
    servers.add_target("abroad", "pg", "abroad", "comment = ''");
}

fn defaults_of_a_role(servers: &Servers<'_>) {
    let sql = "SELECT to_timestamp(0), '01/02/2026'::date, current_setting('statement_timeout')";
    assert_eq!(
        servers.rows("abroad", sql),
        json!([["1969-12-31 16:00:00-08", "2026-02-01", "25s"]])
    );
    assert_told(servers, "America/Los_Angeles");
}

fn search_path(servers: &Servers<'_>) {
    let sql = "SELECT current_schemas(false), 'A'::extensions.citext = 'a'";
    assert_eq!(
        servers.rows("abroad", sql),
        json!([["{shop,public,extensions}", true]])
    );
    let found = servers.call(
        "abroad",
        "describe_table",
        json!({"schema": null, "table": "buyers"}),
    );
    assert_eq!(found["schema"], "shop");
    servers.add_target("abroad", "pg", "abroad", "schemas_allow = 'shop'");
    assert_eq!(
        servers.rows("abroad", sql),
        json!([["{shop,extensions}", true]])
    );
    servers.root(
        "pg",
        "CREATE FUNCTION extensions.payroll() RETURNS int LANGUAGE sql AS 'SELECT 1'",
    );
    assert_eq!(
        servers.rows("abroad", "SELECT current_schemas(false)"),
        json!([["{shop}"]])
    );
    servers.root("pg", "DROP SCHEMA extensions CASCADE");
}

/// The last shows that a zone does not stay on the server's connection.
fn zone_of_a_profile(servers: &Servers<'_>, like: &str, sql: &str) {
    let set = |zone| servers.add_target("abroad", like, "abroad", &format!("time_zone = '{zone}'"));
    set("Mars/Gale");
    let error = servers.lab.sql(1, "abroad", sql).unwrap_err();
    assert!(error.contains("Mars/Gale"), "{error}");
    for (zone, expected) in [
        ("UTC", "1970-01-01 00:00:01"),
        ("+05:30", "1970-01-01 05:30:01"),
        ("", "1969-12-31 16:00:01"),
    ] {
        set(zone);
        assert_eq!(servers.rows("abroad", sql), json!([[expected]]), "{zone}");
    }
}

fn assert_told(servers: &Servers<'_>, zone: &str) {
    assert_eq!(
        servers.run("abroad", json!({"sql": "SELECT 1"}))["time_zone"],
        zone
    );
    let listed = servers
        .lab
        .call(1, &servers.lab.ann, "list_targets", json!({}))
        .unwrap();
    assert_eq!(listed["targets"][0]["time_zone"], zone, "{listed}");
}
