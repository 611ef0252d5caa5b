//! The requests that a node refuses, in front of MariaDB.

use quorumsql_harness::wait::{PATIENCE, equal, wait_for};

use crate::lab::{Lab, PHP, ROWS, Target, load_data};

#[has_steps]
pub(crate) fn check(lab: &Lab) {
    step!(false_lengths_end_the_connection(lab));
    step!(a_driver_can_show_the_refusal_of_a_long_statement(lab));
    step!(a_file_that_is_cut_off_loads_nothing(lab));
    step!(only_the_named_file_is_asked_for(lab));
    step!(bulk_executions_are_checked(lab));
    step!(variables_switch_features_off(lab));
}

fn false_lengths_end_the_connection(lab: &Lab) {
    for target in [lab.node(), lab.admin_port()] {
        assert_eq!(packets(&target, "lies"), "1157 closed\n".repeat(4));
    }
}

fn a_driver_can_show_the_refusal_of_a_long_statement(lab: &Lab) {
    assert_eq!(lab.node().python("too_large.py", &[]), "1153\n");
}

fn packets(target: &Target, case: &str) -> String {
    target.python("packets.py", &[case])
}

fn assert_refused(lab: &Lab, sql: &str, why: &str) {
    lab.root("TRUNCATE loaded");
    let error = lab
        .node()
        .mariadb(&["--delimiter=$", "-e", sql])
        .unwrap_err();
    assert!(error.contains(why), "{error}");
    assert_eq!(lab.root("SELECT COUNT(*) FROM loaded"), "0");
}

fn a_file_that_is_cut_off_loads_nothing(lab: &Lab) {
    for case in ["cut", "command-in-file"] {
        lab.root("TRUNCATE loaded");
        assert_eq!(packets(&lab.node(), case), "asked for rows\nclosed\n");
        wait_for("the end of the load", PATIENCE, || {
            let loads =
                "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE INFO LIKE 'LOAD%'";
            equal(lab.root(loads), "0")
        });
        assert_eq!(lab.root("SELECT COUNT(*) FROM loaded"), "0");
    }
}

fn only_the_named_file_is_asked_for(lab: &Lab) {
    // The server asks for a file whose name the text has only inside a string.
    let load = load_data(lab.file());
    let hidden = format!("EXECUTE IMMEDIATE \"{load}\"");
    for sql in [hidden.clone(), format!("{hidden}; {}", load_data("other"))] {
        assert_refused(lab, &sql, "a file that the statement does not name");
    }
    let rule = format!(
        "INSERT INTO mysql_query_rules (rule_id, active, match_pattern, replace_pattern) \
         VALUES (0, 1, '^DO 7$', '{}')",
        load.replace('\'', "''")
    );
    lab.load("QUERY RULES", &rule);
    assert_refused(lab, "DO 7", "a file that the client has not named");
    let update = "UPDATE mysql_query_rules SET match_pattern = 'TABLE gone', \
                  replace_pattern = 'TABLE loaded' WHERE rule_id = 0";
    lab.load("QUERY RULES", update);
    let renamed = load.replace("TABLE loaded", "TABLE gone");
    lab.node().mariadb(&["-e", &renamed]).unwrap();
    assert_eq!(lab.root("SELECT COUNT(*) FROM loaded"), ROWS.to_string());
}

fn bulk_executions_are_checked(lab: &Lab) {
    lab.root("TRUNCATE loaded");
    // Sends rows with types, without types, and half a row; then COM_REFRESH with REFRESH_MASTER.
    assert_eq!(packets(&lab.node(), "bulk"), "2 rows\n1 rows\n1210\n1235\n");
    assert_eq!(lab.root("SELECT * FROM loaded"), "1\ta\n2\tNULL\n3\tc");
}

fn variables_switch_features_off(lab: &Lab) {
    assert_eq!(packets(&lab.node(), "offered"), "zlib zstd files eof\n");
    let off = [
        "have_compress",
        "enable_load_data_local_infile",
        "enable_server_deprecate_eof",
    ];
    let off = off.map(|name| format!("SET mysql-{name} = false"));
    lab.load("VARIABLES", &off.join(";"));
    assert_eq!(packets(&lab.node(), "offered"), "\n");
    assert_refused(
        lab,
        &load_data(lab.file()),
        "mysql-enable_load_data_local_infile",
    );
    let told = lab.node().script(PHP, "select.php", &[]);
    assert!(told.contains("mysql-have_compress is false"), "{told}");
    assert_eq!(
        lab.node()
            .mariadb(&["--compress", "-e", "SELECT 1"])
            .unwrap(),
        "1\n"
    );
}
