use super::*;

/// A table from `column=value` texts: numbers become integers, `NULL` NULL.
pub(crate) fn table(name: &str, rows: &[&str]) -> TableRows {
    let pairs = |row: &str| -> Vec<(String, String)> {
        row.split(';')
            .map(|pair| pair.split_once('=').unwrap())
            .map(|(k, v)| (k.trim().to_owned(), v.trim().to_owned()))
            .collect()
    };
    let value = |text: String| match text.as_str() {
        "NULL" => Value::Null,
        number if number.parse::<i64>().is_ok() => Value::Integer(number.parse().unwrap()),
        _ => Value::Text(text),
    };
    TableRows {
        table: name.into(),
        columns: rows
            .first()
            .map(|row| pairs(row).into_iter().map(|(column, _)| column).collect())
            .unwrap_or_default(),
        rows: rows
            .iter()
            .map(|row| {
                pairs(row)
                    .into_iter()
                    .map(|(_, text)| value(text))
                    .collect()
            })
            .collect(),
    }
}

/// A `mysql_servers` row with the columns that matter.
pub(crate) fn server(hostgroup: u32, host: &str, status: &str) -> String {
    format!(
        "hostgroup_id={hostgroup};hostname={host};port=3306;status={status};weight=1;max_connections=100;max_latency_ms=0;use_ssl=0"
    )
}

const RULE: &str = "rule_id=7;active=1;username=NULL;schemaname=NULL;flagIN=0;client_addr=NULL;proxy_addr=NULL;proxy_port=NULL;digest=NULL;\
    match_digest=^SELECT;match_pattern=NULL;negate_match_pattern=0;re_modifiers=CASELESS;flagOUT=NULL;destination_hostgroup=20;\
    error_msg=NULL;OK_msg=NULL;multiplex=NULL;timeout=NULL;cache_ttl=NULL;apply=1";

const USER: &str = "username=demo;password=demo;active=1;use_ssl=0;default_hostgroup=10;default_schema=NULL;transaction_persistent=1;\
    frontend=1;max_connections=10;attributes=";

#[test]
fn good_rows_become_values() {
    let servers = servers(&table(
        "mysql_servers",
        &[&server(10, "a", "online"), &server(20, "b", "OFFLINE_SOFT")],
    ))
    .unwrap();
    assert_eq!(servers[0].hostgroup, HostgroupId(10));
    assert_eq!(
        (servers[0].status, servers[1].status),
        (ServerStatus::Online, ServerStatus::OfflineSoft)
    );
    let (rules, warnings) = rules(
        &table(
            "mysql_query_rules",
            &[&RULE.replace("rule_id=7", "rule_id=9"), RULE],
        ),
        Protocol::Mysql,
    )
    .unwrap();
    assert_eq!(
        rules.iter().map(|rule| rule.rule_id).collect::<Vec<_>>(),
        [7, 9]
    );
    assert!(rules[0].apply && rules[0].caseless && warnings.is_empty());
    let with_password = USER.replace(
        "attributes=",
        r#"attributes={"additional_password":"6F6C64"}"#,
    );
    let users = users(&table(
        "mysql_users",
        &[USER, &with_password, &USER.replace("active=1", "active=0")],
    ))
    .unwrap();
    assert_eq!(users.len(), 2);
    assert_eq!(
        (
            users[0].default_schema.as_deref(),
            users[1].additional_password.as_deref()
        ),
        (None, Some("old"))
    );
}

#[test]
fn an_empty_additional_password_is_none() {
    let row = USER.replace("attributes=", r#"attributes={"additional_password":""}"#);
    let users = users(&table("mysql_users", &[&row])).unwrap();
    assert_eq!(users[0].additional_password, None);
}

#[test]
fn bad_rules_are_refused_by_row_and_column() {
    for (change, expected) in [
        (
            ("digest=NULL", "digest=0x12"),
            "mysql_query_rules (7): digest must be 0x and 16 hexadecimal digits",
        ),
        (
            ("client_addr=NULL", "client_addr=10.%.1"),
            "mysql_query_rules (7): client_addr may contain `%` only at its end",
        ),
        (
            ("flagIN=0", "flagIN=-1"),
            "mysql_query_rules (7): flagIN is no number in range",
        ),
        (
            ("proxy_port=NULL", "proxy_port=70000"),
            "mysql_query_rules (7): proxy_port is no number in range",
        ),
        (
            ("multiplex=NULL", "multiplex=x"),
            "mysql_query_rules (7): multiplex is no number in range",
        ),
        (
            ("flagIN=0", "flagIN=NULL"),
            "mysql_query_rules (7): flagIN must not be NULL",
        ),
    ] {
        let row = RULE.replace(change.0, change.1);
        assert_eq!(
            rules(&table("mysql_query_rules", &[&row]), Protocol::Mysql).unwrap_err(),
            expected
        );
    }
}

#[test]
fn users_and_rules_override_the_read_consistency() {
    let user = |json: &str| table("mysql_users", &[&format!("{USER}{json}")]);
    let rule = |json: &str| table("mysql_query_rules", &[&format!("{RULE};attributes={json}")]);
    let strong = Some(ReadConsistency::Strong);
    for (json, level, warnings, is_loaded) in [
        ("", None, 0, true),
        (r#"{"read_consistency": "strong"}"#, strong, 0, true),
        (
            r#"{"read_consistency": "STRONG", "flagOUTs": [], "other": 1}"#,
            strong,
            1,
            true,
        ),
        (r#"{"read_consistency": "strict"}"#, None, 0, false),
        (r#"{"read_consistency": 1}"#, None, 0, false),
    ] {
        let (rules, told) = rules(&rule(json), Protocol::Mysql).unwrap();
        assert_eq!(
            (rules[0].read_consistency, told.len()),
            (level, warnings),
            "{json}"
        );
        assert_eq!(
            users(&user(json)).unwrap()[0].read_consistency,
            level,
            "{json}"
        );
        for table in [user(json), rule(json)] {
            assert_eq!(check_read_consistency(&table).is_ok(), is_loaded, "{json}");
        }
    }
}

#[test]
fn bad_servers_and_users_are_refused() {
    let wrong = servers(&table("mysql_servers", &[&server(10, "a", "UP")])).unwrap_err();
    assert_eq!(
        wrong,
        "mysql_servers (10, a, 3306): status `UP` is no status"
    );
    let wrong = users(&table(
        "mysql_users",
        &[&USER.replace("attributes=", "attributes=[1]")],
    ))
    .unwrap_err();
    assert_eq!(
        wrong,
        "mysql_users (demo): attributes must be a JSON object"
    );
}
