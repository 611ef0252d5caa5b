//! Sessions that move between workers.

use std::sync::Arc;

use mysql_async::prelude::Queryable;
use mysql_async::{Compression, Conn, SslOpts};
use quorumsql_config::tls::{ClientTls, TlsIdentity};
use quorumsql_config::{Protocol, RuntimeState};
use quorumsql_harness::certificates::{Authority, Validity};
use quorumsql_harness::servers::MariaDb;

use crate::fixtures::block_on;
use crate::support::{Proxy, Setup, error, run, text};

fn offer_tls(proxy: &Proxy) {
    let certified = Authority::new("ca").issue(&["localhost"], Validity::Long);
    let identity =
        TlsIdentity::from_pem(certified.certificate.as_bytes(), certified.key.as_bytes());
    let tls = ClientTls::new(
        Protocol::Mysql,
        &identity.unwrap(),
        Arc::new(rustls::NoKeyLog),
    );
    let mut config = (*proxy.plane.config()).clone();
    Arc::make_mut(&mut config.mysql).client_tls = Some(Arc::new(tls.unwrap()));
    config.index += 1;
    proxy.plane.swap(RuntimeState {
        config: Arc::new(config),
        placement: proxy.plane.placement(),
    });
}

#[test]
fn a_session_moves_with_tls_compression_settings_statements_and_its_id() {
    let server = MariaDb::start(1, &[]);
    let proxy = Setup {
        threads: 2,
        ..Setup::pool(server.port, 10)
    }
    .start();
    offer_tls(&proxy);
    block_on(async {
        proxy.plane.rotate_sessions().await;
        let options = (proxy.quiet_options("demo"))
            .ssl_opts(SslOpts::default().with_danger_accept_invalid_certs(true))
            .compression(Compression::fast());
        let mut client = Conn::new(options).await.unwrap();
        run(&mut client, &["SET time_zone = '+09:00'"]).await;
        let statement = client.prep("SELECT CONCAT(FROM_UNIXTIME(1), ?)").await;
        let statement = statement.unwrap();
        for worker in [1, 0, 1] {
            while proxy.plane.stats().workers[1 - worker] > 0 {
                assert_eq!(text(&mut client, "SELECT 1").await, "1");
            }
            let row: Option<String> = client.exec_first(&statement, ("!",)).await.unwrap();
            assert_eq!(row.unwrap(), "1970-01-01 09:00:01!");
        }
        assert_eq!(
            proxy.plane.stats().pool[0].ok,
            1,
            "its connection has come along"
        );

        let id = client.id();
        let mut killer = proxy.client().await;
        let sql = "SELECT SLEEP(60) FROM seq_1_to_2";
        let sleeping = tokio::spawn(async move { error(&mut client, sql).await });
        while !server.root("SHOW PROCESSLIST").contains(sql) {
            tokio::task::yield_now().await;
        }
        run(&mut killer, &[&format!("KILL QUERY {id}")]).await;
        assert_eq!(sleeping.await.unwrap(), 1317);
    });
}
