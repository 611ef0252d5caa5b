//! Formats, files, and a disk that takes nothing.

use std::sync::mpsc::sync_channel;
use std::time::Duration;

use quorumsql_config::HostgroupId;
use quorumsql_config::logs::{Format, file_name};
use quorumsql_harness::own_file;

use super::files::{LogFile, has_room};
use super::writer::{Batch, MAX_QUEUED_BYTES};
use super::*;

fn event() -> QueryEvent {
    QueryEvent {
        kind: EventKind::Execute,
        session: 7,
        user: "app".into(),
        schema: "shop".into(),
        client: "10.0.0.1:5".into(),
        server: Some((HostgroupId(10), "db:3306".into())),
        start_time: 1_709_251_199_999_999,
        end_time: 1_709_251_200_000_001,
        statement_id: Some(3),
        rows_affected: Some(0),
        insert_id: 300,
        digest: 0xAB,
        text: b"DO \"\xff\n\"".to_vec(),
        ..QueryEvent::default()
    }
}

fn settings(name: &str) -> FileSettings {
    FileSettings {
        name: name.into(),
        format: Format::Json,
        max_bytes: 10,
        flush_bytes: 0,
        flush_after: Duration::ZERO,
    }
}

#[test]
fn json_has_the_keys_of_proxysql_in_its_order_and_is_always_valid() {
    let mut line = Vec::new();
    json::encode(&event(), Protocol::Mysql, false, &mut line);
    let expected = concat!(
        r#"{"hostgroup_id":10,"thread_id":7,"event":"COM_STMT_EXECUTE","username":"app","#,
        r#""schemaname":"shop","client":"10.0.0.1:5","server":"db:3306","rows_affected":0,"#,
        r#""last_insert_id":300,"rows_sent":0,"query":"DO \"�\n\"","#,
        r#""starttime_timestamp_us":1709251199999999,"starttime":"2024-02-29 23:59:59.999999","#,
        r#""endtime_timestamp_us":1709251200000001,"endtime":"2024-03-01 00:00:00.000001","#,
        r#""duration_us":2,"digest":"0x00000000000000AB","client_stmt_id":3}"#,
        "\n"
    );
    assert_eq!(String::from_utf8(line).unwrap(), expected);
    assert_eq!(event::timestamp(0), "1970-01-01 00:00:00.000000");
}

#[test]
fn binary_events_have_the_fields_of_proxysql_and_are_read_whatever_their_length_says() {
    let mut file = Vec::new();
    let plain = QueryEvent {
        user: "u".into(),
        rows_affected: Some(1),
        rows_sent: 2,
        text: b"DO 1".to_vec(),
        ..QueryEvent::default()
    };
    binary::encode(&plain, &mut file);
    let fields = b"\0\0\x01u\0\0\xfe\xff\xff\xff\xff\xff\xff\xff\xff\0\0\x01\0\x02\0\x04DO 1";
    assert_eq!(file, [&26_u64.to_le_bytes()[..], fields].concat());
    file[0] += 1;
    binary::encode(&event(), &mut file);
    let mut rest = &file[..];
    for expected in [Some(plain), Some(event()), None] {
        assert_eq!(binary::read(&mut rest).unwrap(), expected);
    }
    for cut in 1..34 {
        assert!(binary::read(&mut &file[..cut]).is_err(), "{cut}");
    }
}

#[test]
fn a_name_never_leads_out_of_the_directory() {
    for (value, expected) in [
        ("queries.log", Some("queries.log")),
        ("/etc/cron.d/job", Some("job")),
        ("raft/log", Some("log")),
        ("../up", None),
        ("..", None),
        ("/var/log/", None),
        ("a\0b", None),
        (&"x".repeat(201), None),
    ] {
        assert_eq!(file_name(value).ok(), expected, "{value}");
    }
}

#[test]
fn each_file_is_new_and_follows_the_highest_number() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    std::fs::write(path("q.00000007.gz"), "").unwrap();
    std::fs::write(path("other.00000020"), "").unwrap();
    std::os::unix::fs::symlink(path("target"), path("q.00000008")).unwrap();
    let mut file = LogFile::create(directory.path(), &settings("q")).unwrap();
    file.append(b"123456789").unwrap();
    assert_eq!(own_file::read(path("q.00000009")).unwrap(), b"123456789");
    assert!(!path("target").exists());
    let binary = FileSettings {
        format: Format::Binary,
        ..settings("q")
    };
    assert!(file.takes(&settings("q")) && !file.takes(&settings("r")) && !file.takes(&binary));
    file.append(b"0").unwrap();
    assert!(!file.takes(&settings("q")), "it is full");
    let file = LogFile::create(directory.path(), &settings("q")).unwrap();
    std::fs::remove_file(path("q.00000010")).unwrap();
    assert!(!file.takes(&settings("q")), "it is deleted");
}

#[test]
fn logs_leave_room_for_the_raft_log() {
    const GIB: u64 = 1 << 30;
    assert!(has_room(100 * GIB, GIB + 10, 10) && !has_room(100 * GIB, GIB + 9, 10));
    assert!(has_room(1000, 110, 10) && !has_room(1000, 109, 10));
}

fn batch(bytes: usize) -> Batch {
    Batch {
        bytes: vec![0; bytes],
        records: 2,
        ..Batch::new(&Arc::new(settings("q")))
    }
}

#[test]
fn a_disk_that_hangs_costs_records_and_no_wait() {
    for (places, bytes) in [(2, 1), (100, MAX_QUEUED_BYTES / 2)] {
        let writer = LogWriter::default();
        let (queue, _never_read) = sync_channel(places);
        writer.queue.set(queue).unwrap();
        (0..5).for_each(|_| writer.send(&Arc::default(), batch(bytes)));
        assert_eq!(writer.counts().dropped, 6);
    }
}

#[test]
fn a_disk_that_fails_costs_records_until_it_is_mended() {
    let parent = tempfile::tempdir().unwrap();
    let directory = Arc::new(OnceLock::from(parent.path().join("logs")));
    let writer = LogWriter::default();
    let write = || {
        writer.send(&directory, batch(1));
        writer.close_file().unwrap().blocking_recv().unwrap();
        (writer.counts().written, writer.counts().dropped)
    };
    assert_eq!(write(), (0, 2));
    std::fs::create_dir(parent.path().join("logs")).unwrap();
    assert_eq!(write(), (2, 2));
    assert!(parent.path().join("logs/q.00000001").exists() && writer.is_idle());
}

#[test]
fn the_ring_and_the_slow_log_have_their_limits() {
    let logs = ProtocolLogs::default();
    let admitted =
        [5, 5, 5, 6, 5, 6].map(|second| super::within_rate(&logs.slow_log_rate, second, 2));
    assert_eq!(admitted, [true, true, false, true, true, false]);
    let of_size = |bytes| QueryEvent {
        text: vec![0; bytes],
        ..QueryEvent::default()
    };
    let mut ring = logs.ring.lock();
    ring.extend([1, 2, 3].map(of_size), 2);
    assert_eq!(ring.take(), [2, 3].map(of_size));
    ring.extend([MAX_EVENT_BYTES / 2; 2].map(of_size), 100);
    assert_eq!((ring.len(), ring.overwritten()), (1, 2));
}

#[test]
fn parameters_are_bounded_json() {
    let mut parameters = Parameters::default();
    parameters.text(b"it's \"x\"");
    parameters.null();
    parameters.text(b"\xff\0");
    assert_eq!(
        parameters.finish().unwrap(),
        r#"["it's \"x\"",null,"0xff00"]"#
    );
    let mut parameters = Parameters::default();
    (0..1000).for_each(|_| parameters.text("€".repeat(1000).as_bytes()));
    let values: Vec<String> = serde_json::from_str(&parameters.finish().unwrap()).unwrap();
    assert!(values.len() < 70 && values[0].starts_with('€') && values[0].ends_with("..."));
}
