//! Files as people save them, files without an end, and users' text in the output of `ctl`.

use std::fs;
use std::process::Command;

use quorumsql_harness::cluster::binary;

use super::{Cluster, assert_has, output};

pub(super) fn a_document_is_read_as_people_save_it(cluster: &Cluster) {
    let plan = |bytes: &[u8], exit_code| {
        fs::write(cluster.files.path().join("saved.yaml"), bytes).expect("a file");
        output(
            &mut cluster.command(1, "apply --dry-run -f saved.yaml"),
            exit_code,
        )
    };
    let clean = "mysql_variables: {routing_guard: reject}\nfailover_domains:\n\
                 - {protocol: mysql, writer_hostgroup: 10, fail_back: true}\n";
    let expected = plan(clean.as_bytes(), 0);
    for saved in [
        clean.to_ascii_uppercase().into_bytes(),
        format!("\u{feff}{}", clean.replace('\n', " # note\r\n")).into_bytes(),
        [b"# B\xfcro\r", clean.replace('\n', "\r").as_bytes()].concat(),
    ] {
        assert_eq!(plan(&saved, 0), expected, "{}", saved.escape_ascii());
    }
    let load = "LOAD MYSQL SERVERS TO RUNTIME";
    let respell = "UPDATE mysql_servers SET status";
    cluster.sql(1, &format!("{respell} = lower(status); {load}"));
    let exported = cluster.ctl(1, "config get");
    assert_has(&plan(exported.as_bytes(), 0), "no differences");
    cluster.sql(1, &format!("{respell} = upper(status); {load}"));
    for (bytes, cause) in [
        (
            &b"mysql_users:\n- username: B\xfcro"[..],
            "line 2: the text is not UTF-8",
        ),
        (
            b"mysql_users:\n- username: a\n- {username: b, active: yes}",
            "line 3: mysql_users, row 2: active",
        ),
        (
            b"mysql_variables:\n  have_ssl: true\n  routing_guard: on",
            "line 3: invalid value 'on'",
        ),
        (b"\nmysql_user: []", "line 2: no such configuration table"),
        (b"", "it is empty"),
    ] {
        assert_has(&plan(bytes, 1), cause);
    }
}

pub(super) fn warnings_name_what_will_not_happen(cluster: &Cluster) {
    for (document, expected) in [
        (
            "mysql_variables: {server_capabilities: 11}",
            Some("mysql-server_capabilities"),
        ),
        ("mysql_variables: {have_compress: false}", None),
        (
            "mysql_query_rules: [{rule_id: 1, active: 1, cache_ttl: 5}]",
            None,
        ),
        (
            "mysql_query_rules: [{rule_id: 1, active: 1, delay: 0, log: 0}]",
            None,
        ),
        (
            "pgsql_servers: [{hostname: '127.0.0.1:5432'}]",
            Some("the port belongs"),
        ),
        ("pgsql_servers: [{hostname: ' 127.0.0.1'}]", Some("a blank")),
    ] {
        cluster.write("warned.yaml", document);
        // The documents with servers remove the serving primary.
        let plan = cluster.json(1, "apply --dry-run --force -f warned.yaml");
        let warnings = plan["warnings"].to_string();
        match expected {
            Some(part) => assert_has(&warnings, part),
            None => assert_eq!(warnings, "[]", "{document}"),
        }
    }
}

pub(super) fn names_stay_in_their_lines(cluster: &Cluster) {
    let name = "'x' || char(10) || 'forged' || char(27, 155, 8238)";
    cluster.sql(
        1,
        &format!("INSERT INTO mysql_users (username, password) VALUES ({name}, 'p')"),
    );
    for text in [
        cluster.ctl(1, "config diff"),
        cluster.ctl(1, "config diff -o json"),
        cluster.ctl(1, "config get --from memory"),
        cluster.ctl(1, "config get --from memory -o json"),
        cluster.sql(1, "SELECT username FROM mysql_users"),
    ] {
        assert_has(&text, r"x\nforged\u001b\u009b\u202e");
    }
    cluster.sql(
        1,
        &format!("DELETE FROM mysql_users WHERE username = {name}"),
    );
}

#[test]
fn endless_files_are_refused_within_limits_of_memory_and_time() {
    let directory = tempfile::tempdir().expect("a directory");
    let write =
        |name: &str, text: String| fs::write(directory.path().join(name), text).expect("a file");
    for level in 0..9 {
        write(
            &format!("{level}.cnf"),
            format!("@include \"{}.cnf\"\n", level + 1).repeat(10),
        );
    }
    write("9.cnf", String::new());
    let rows = "{},".repeat(20_000_000);
    write("rows.cnf", format!("mysql_users=({rows})"));
    // The byte that is not UTF-8 makes `ctl` parse the document as a node does.
    for (name, start) in [
        ("rows.yaml", "a: ["),
        ("rows.json", "{\"a\": ["),
        ("key.yaml", "["),
    ] {
        let bytes = [b"# \xfc\n", start.as_bytes(), rows.as_bytes()].concat();
        fs::write(directory.path().join(name), bytes).expect("a file");
    }
    for (words, cause) in [
        ("check-config --config /dev/zero", "larger than 1 MiB"),
        ("ctl import pxc-handler /dev/zero", "larger than 1 MiB"),
        ("ctl import pgbouncer /dev/zero", "larger than 64 MiB"),
        ("ctl import proxysql-config /dev/zero", "larger than 64 MiB"),
        ("ctl import proxysql-db /dev/zero", "not a regular file"),
        ("ctl --password-file /dev/zero status", "larger than 1 MiB"),
        ("ctl sql < /dev/zero", "larger than 4 MiB"),
        ("ctl apply -f /dev/zero", "larger than 64 MiB"),
        (
            "ctl import proxysql-config 0.cnf",
            "more than 1000 includes",
        ),
        ("ctl import proxysql-config 9.cnf", "nothing to import"),
        (
            "ctl import proxysql-config rows.cnf",
            "line 1: more than 500000 rows",
        ),
        ("ctl apply -f rows.yaml", "line 2: more than 500000 rows"),
        ("ctl apply -f rows.json", "line 2: more than 500000 rows"),
        (
            "ctl apply -f key.yaml",
            "more than 1000000 punctuation marks",
        ),
    ] {
        let mut command = Command::new("bash");
        let script = format!("ulimit -d 600000 -t 30; exec \"$0\" {words}");
        command
            .current_dir(&directory)
            .args(["-c", &script])
            .arg(binary());
        assert_has(&output(&mut command, 1), cause);
    }
}
