//! The variables that say what statistics count and show.

use quorumsql_harness::client::{Client, Protocol};
use quorumsql_harness::wait::{equal, eventually};

use crate::lab::{Lab, POLLING};

#[has_steps]
pub(crate) async fn check(lab: &Lab, protocol: Protocol) {
    let client = &mut lab.client(1, protocol).await;
    step!(counters(lab, client, protocol).await);
    step!(process_list(lab, client, protocol).await);
}

async fn counters(lab: &Lab, client: &mut Client, protocol: Protocol) {
    let sql = protocol.pick("SELECT SLEEP(0.01)", "SELECT pg_sleep(0.01)");
    client.query(sql).await.unwrap();
    // Each variable, with the default, the series, and the least increase by one statement.
    for (variable, default, series, least) in [
        (
            "commands_stats",
            true,
            "quorumsql_command_seconds_count{protocol='{p}',command='SELECT'}",
            1.0,
        ),
        (
            "stats_time_backend_query",
            false,
            "proxysql_backend_query_time_seconds_total{protocol='{p}'}",
            0.01,
        ),
        (
            "stats_time_query_processor",
            false,
            "proxysql_query_processor_time_seconds_total{protocol='{p}'}",
            1e-9,
        ),
    ] {
        let read = || lab.metric(&protocol.expand(series));
        eventually(series, POLLING, async || equal(read() > 0.0, default)).await;
        for is_on in [!default, default] {
            lab.set(protocol, variable, &is_on.to_string()).await;
            let before = read();
            client.query(sql).await.unwrap();
            if is_on {
                eventually(series, POLLING, async || read() - before >= least).await;
            } else {
                assert_eq!(read(), before, "{series}");
            }
        }
    }
}

async fn process_list(lab: &Lab, client: &mut Client, protocol: Protocol) {
    let sql = protocol.pick("SELECT SLEEP(300)", "SELECT pg_sleep(300)");
    let look = async {
        let list = "SELECT info, extended_info, SessionID FROM stats_{p}_processlist \
                    WHERE srv_host IS NOT NULL AND info LIKE 'SEL%'";
        let list = protocol.expand(list);
        eventually("the statement", POLLING, async || {
            !lab.sql(&list).await.is_empty()
        })
        .await;
        let row = lab.sql(&list).await.concat();
        assert_eq!(row[0], sql.replace("300", "?"));
        assert!(row[1].starts_with("{\""), "{row:?}");

        lab.set(protocol, "processlist_max_query_length", "4").await;
        lab.set(protocol, "show_processlist_extended", "2").await;
        let row = lab.sql(&list).await.concat();
        assert_eq!(row[0], "SELE");
        assert!(row[1].starts_with("{\n  \""), "{row:?}");
        lab.sql(&format!("KILL CONNECTION {}", row[2])).await;
    };
    let (killed, ()) = tokio::join!(client.query(sql), look);
    killed.unwrap_err();
}
