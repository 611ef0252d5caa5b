//! `allowed_networks`, and the addresses that are blocked after failed logins.

use std::io::{self, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;

use mysql_async::{ChangeUserOpts, Conn};
use quorumsql_harness::client::mysql_login;

use crate::lab::{Lab, Login};

pub(crate) fn allowed_networks(lab: &Lab) {
    let direct = lab.login("demo", "demo");
    let [inside, outside] = ["192.0.2.7", "198.51.100.7"].map(|from| balanced(&direct, from));
    lab.user(
        "demo",
        "demo",
        r#"{"allowed_networks": ["192.0.2.0/24", "local"]}"#,
    );
    lab.admits(&inside);
    lab.denies(&direct);
    assert_eq!(lab.denies(&outside), lab.denies(&wrong(&outside)));
    lab.awaits_log("user 'demo': the client is outside allowed_networks");
    if lab.pick(true, false) {
        lab.root("CREATE USER other IDENTIFIED BY 'other'");
        lab.user("other", "other", "");
        assert_eq!([&inside, &outside].map(changes_to_demo), [true, false]);
        lab.load(
            "USERS",
            "UPDATE mysql_users SET use_ssl = 1 WHERE username = 'demo'",
        );
        assert!(!changes_to_demo(&inside));
        lab.awaits_log("user 'demo': use_ssl requires TLS");
    }

    let refusal = lab.try_user("demo", "demo", r#"{"allowed_networks": ["10.%"]}"#);
    assert!(
        refusal
            .unwrap_err()
            .contains(r#"(demo): attributes has "10.%" in allowed_networks"#)
    );
    let warning = lab.user("demo", "demo", r#"{"allowed_network": []}"#);
    assert!(
        warning.contains("did you mean allowed_networks?"),
        "{warning}"
    );
    let warning = lab.user("demo", "demo", r#"{"allowed_networks": ["127.0.0.0/8"]}"#);
    assert!(!warning.contains("did you mean"), "{warning}");
    lab.admits(&direct);
    lab.user("demo", "demo", "");
}

pub(crate) fn host_cache(lab: &Lab) {
    let warning = lab.set(&[("client_host_error_counts", "2")]);
    assert!(warning.contains("blocks nobody"), "{warning}");
    lab.set(&[("client_host_cache_size", "10")]);
    let direct = lab.login("demo", "demo");
    let [one, other] = ["192.0.2.1", "192.0.2.2"].map(|from| balanced(&direct, from));
    let rows = |end: &str| {
        let table = format!("stats_{{p}}_client_host_cache{end}");
        let recent = "last_updated > strftime('%s') - 3600";
        lab.ask(
            lab.node,
            &format!("SELECT client_address, error_count FROM {table} WHERE {recent}"),
        )
    };
    lab.denies(&wrong(&one));
    assert_eq!(rows(""), "192.0.2.1\t1");
    lab.admits(&one);
    assert_eq!(rows(""), "");

    lab.denies(&wrong(&one));
    lab.denies(&Login {
        user: "unknown",
        ..one.clone()
    });
    let error = lab.query(&one, "SELECT 1").unwrap_err();
    assert!(error.contains("Host '192.0.2.1' is blocked"), "{error}");
    lab.admits(&other);
    let refused = "SELECT variable_value FROM stats_{p}_global \
                   WHERE variable_name = 'client_host_error_killed_connections'";
    assert_eq!(lab.ask(lab.node, refused), "1");
    lab.ask(1, "PROXYSQL FLUSH {p} CLIENT HOSTS");
    lab.admits(&one);

    lab.denies(&wrong(&other));
    assert_eq!([rows("_reset"), rows("")], ["192.0.2.2\t1", ""]);
    let ann = Login {
        user: "ann",
        password: "hers",
        ..balanced(&direct, "192.0.2.3")
    };
    lab.pick::<fn(&Lab, &Login)>(break_pass_through, break_auth_query)(lab, &ann);
    assert_eq!(rows(""), "");
    lab.denies(&wrong(&ann));
    assert_eq!(rows(""), "192.0.2.3\t1");
    lab.set(&[lab.pick(("passthrough_auth_enabled", "false"), ("auth_user", ""))]);
    lab.load("USERS", "DELETE FROM {p}_users WHERE username = '*'");
    lab.set(&[
        ("client_host_cache_size", "0"),
        ("client_host_error_counts", "0"),
    ]);
}

const TEMPLATE: &str = "INSERT INTO {p}_users (username, default_hostgroup) VALUES ('*', 10)";

#[track_caller]
fn cannot_check(lab: &Lab, login: &Login) {
    let error = lab.query(login, "SELECT 1").unwrap_err();
    assert!(error.contains("cannot be checked now"), "{error}");
}

/// More failures of the node than would block the address.
fn break_auth_query(lab: &Lab, ann: &Login) {
    lab.root(
        "CREATE ROLE ann LOGIN PASSWORD 'old'; CREATE VIEW logins AS SELECT rolname, rolpassword FROM pg_authid; \
         GRANT SELECT ON logins TO demo",
    );
    lab.load("USERS", TEMPLATE);
    let good = "SELECT * FROM logins WHERE rolname = $1";
    for (user, query) in [
        ("without_row", good),
        ("demo", "SELECT * FROM gone WHERE rolname = $1"),
        ("demo", "SELECT * FROM logins WHERE rolname != $1"),
        (
            "demo",
            "SELECT rolpassword, rolname FROM logins WHERE rolname = $1",
        ),
    ] {
        lab.set(&[("auth_user", user), ("auth_query", query)]);
        cannot_check(lab, ann);
    }
    lab.set(&[("auth_query", good), ("auth_cache_ttl_ms", "3600000")]);
    lab.admits(&Login {
        password: "old",
        ..ann.clone()
    });
    lab.root("ALTER ROLE ann PASSWORD 'hers'");
    cannot_check(lab, ann);
    lab.awaits_log("hostgroup 10 does not confirm the user");
    lab.admits(ann);
}

/// More failures of the server than would block the address.
fn break_pass_through(lab: &Lab, ann: &Login) {
    lab.root("CREATE USER ann IDENTIFIED BY 'hers'; SET GLOBAL init_connect = 'CALL gone()'");
    lab.load("USERS", TEMPLATE);
    lab.set(&[("passthrough_auth_enabled", "true")]);
    (0..3).for_each(|_| cannot_check(lab, ann));
    lab.root("SET GLOBAL init_connect = ''");
}

fn wrong(login: &Login) -> Login {
    Login {
        password: "wrong",
        ..login.clone()
    }
}

/// Logs in as `other`, and sends COM_CHANGE_USER.
#[tokio::main(flavor = "current_thread")]
async fn changes_to_demo(login: &Login) -> bool {
    let (host, port) = login.address.clone();
    let options = mysql_login((&host, port), ("other", "other"));
    let mut client = Conn::new(options).await.unwrap();
    let demo = || Some("demo".to_owned());
    let change = ChangeUserOpts::default()
        .with_user(demo())
        .with_pass(demo());
    client.change_user(change).await.is_ok()
}

/// Routes a login through a balancer whose PROXY header says that the client is at `from`.
fn balanced(login: &Login, from: &'static str) -> Login {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = ("127.0.0.1".into(), listener.local_addr().unwrap().port());
    let node = login.address.clone();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let mut far = TcpStream::connect(node.clone()).unwrap();
            write!(far, "PROXY TCP4 {from} {} 40000 {}\r\n", node.0, node.1).unwrap();
            for ends in [[&client, &far], [&far, &client]] {
                let [mut source, mut sink] = ends.map(|end| end.try_clone().unwrap());
                thread::spawn(move || {
                    let _cut = io::copy(&mut source, &mut sink);
                    sink.shutdown(Shutdown::Write)
                });
            }
        }
    });
    Login {
        address,
        ..login.clone()
    }
}
