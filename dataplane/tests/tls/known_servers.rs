//! Servers that are given a password: the one that was there before, or one that an authority vouches for.

use mysql_async::{Conn, Error, prelude::Queryable as _};
use quorumsql_config::tls::ServerTls;
use quorumsql_config::{Protocol, TlsMode};
use quorumsql_harness::certificates::{Authority, Files};
use quorumsql_harness::own_file;
use quorumsql_harness::servers::Mysql9;
use quorumsql_servers::known_servers::{Fingerprint, accept};

use super::servers::mysql_9;
use super::support::{Plane, start, towards};
use crate::fixtures::{block_on, mysql_login};

/// The first answer of a client that needs a full authentication at the server.
async fn first_answer(plane: &Plane) -> Result<Option<u32>, u16> {
    let options = mysql_login(plane.port, "demo", "demo")
        .max_allowed_packet(Some(1 << 24))
        .wait_timeout(Some(1000));
    let mut client = Conn::new(options).await.expect("the node lets demo in");
    client
        .query_first("SELECT 1")
        .await
        .map_err(|error| match error {
            Error::Server(error) => error.code,
            other => panic!("{other}"),
        })
}

#[test]
fn a_server_with_another_key_gets_no_password() {
    let authority = Authority::new("ca");
    let files = Files::in_chroot(&Mysql9::chroot());
    let (server, _) = mysql_9(&authority, &files);
    let directory = tempfile::tempdir().expect("a directory");
    let known = directory.path().join("known-servers");
    let name = format!("localhost:{}", server.port);
    let another = format!("{name} {}\n", Fingerprint::of_certificate(b"another"));
    let plane = |tls: ServerTls| {
        let plane = start(Protocol::Mysql, None, ("localhost", server.port), tls);
        plane
            .plane
            .keep_known_servers(known.clone())
            .expect("the file can be read");
        plane
    };
    // Flushing privileges empties the server's cache, so that each login is a full one.
    let forget = || drop(server.root("FLUSH PRIVILEGES"));
    block_on(async {
        for (mode, what) in [(TlsMode::Disable, "key"), (TlsMode::Require, "certificate")] {
            let tls = || {
                if mode == TlsMode::Disable {
                    ServerTls::DISABLE
                } else {
                    towards(mode, &authority.pem, None)
                }
            };
            std::fs::write(&known, "").expect("it is ours");
            forget();
            assert_eq!(
                first_answer(&plane(tls())).await,
                Ok(Some(1)),
                "{what}: the first one is remembered"
            );
            let remembered = own_file::read_to_string(&known).expect("it is there");
            let remembered = remembered
                .lines()
                .find_map(|line| line.strip_prefix(&format!("{name} ")))
                .expect("the server's name")
                .to_owned();
            forget();
            assert_eq!(
                first_answer(&plane(tls())).await,
                Ok(Some(1)),
                "{what}: it is the same"
            );

            // Somebody else is at the address.
            std::fs::write(&known, &another).expect("it is ours");
            forget();
            let plane = plane(tls());
            assert_eq!(
                first_answer(&plane).await,
                Err(9002),
                "{what}: another one gets nothing"
            );
            accept(&known, &name, remembered.parse().expect("a fingerprint"))
                .expect("it can be written");
            assert_eq!(
                first_answer(&plane).await,
                Ok(Some(1)),
                "{what}: accepted, without a restart"
            );
        }
        // The operator switches TLS off and on again.
        std::fs::write(&known, "").expect("it is ours");
        let encrypted = || towards(TlsMode::Require, &authority.pem, None);
        for tls in [encrypted(), ServerTls::DISABLE, encrypted()] {
            forget();
            assert_eq!(first_answer(&plane(tls)).await, Ok(Some(1)));
        }
        // For a server that is known by its key, a login from the server's cache records the
        // certificate.
        std::fs::write(&known, "").expect("it is ours");
        forget();
        for tls in [ServerTls::DISABLE, encrypted()] {
            assert_eq!(first_answer(&plane(tls)).await, Ok(Some(1)));
        }
        let recorded = own_file::read_to_string(&known).expect("it is there");
        assert!(recorded.contains("# certificate"), "{recorded}");
        std::fs::write(&known, &another).expect("it is ours");
        forget();
        let answer = first_answer(&plane(towards(TlsMode::VerifyFull, &authority.pem, None))).await;
        assert_eq!(answer, Ok(Some(1)), "an authority vouches for it");
    });
}
