//! `allowed_networks`, and the addresses that are blocked after failed logins.

use std::io::{self, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;

use mysql_async::{ChangeUserOpts, Conn, OptsBuilder};

use crate::lab::{Lab, Login};

pub(crate) fn check_networks(lab: &Lab) {
    lab.set(&[("proxy_protocol_networks", "127.0.0.0/8")]);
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

pub(crate) fn check_host_cache(lab: &Lab) {
    let warning = lab.set(&[("client_host_error_counts", "2")]);
    assert!(warning.contains("blocks nobody"), "{warning}");
    lab.set(&[("client_host_cache_size", "10")]);
    let direct = lab.login("demo", "demo");
    let [one, other] = ["192.0.2.1", "192.0.2.2"].map(|from| balanced(&direct, from));
    let rows = |end: &str| {
        let table = format!("stats_{{p}}_client_host_cache{end}");
        let recent = "last_updated > strftime('%s') - 3600";
        lab.admin(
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
    assert_eq!(lab.admin(lab.node, refused), "1");
    lab.admin(1, "PROXYSQL FLUSH {p} CLIENT HOSTS");
    lab.admits(&one);

    lab.denies(&wrong(&other));
    assert_eq!([rows("_reset"), rows("")], ["192.0.2.2\t1", ""]);
    lab.set(&[
        ("client_host_cache_size", "0"),
        ("client_host_error_counts", "0"),
    ]);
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
    let options = OptsBuilder::default().ip_or_hostname(host).tcp_port(port);
    let options = options
        .prefer_socket(false)
        .user(Some("other"))
        .pass(Some("other"));
    let mut client = Conn::new(options).await.unwrap();
    let demo = || Some("demo".to_owned());
    let change = ChangeUserOpts::default()
        .with_user(demo())
        .with_pass(demo());
    client.change_user(change).await.is_ok()
}

/// The same login through a balancer whose PROXY header says that the client is at `from`.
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
