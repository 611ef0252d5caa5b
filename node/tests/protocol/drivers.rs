//! Drivers with compression, local files and batches.

use mysql_async::prelude::Queryable as _;
use mysql_async::{Compression, Conn, WhiteListFsHandler};
use quorumsql_harness::client::mysql_login;
use quorumsql_harness::depth;
use quorumsql_harness::process::run;

use crate::lab::{Lab, PASSWORD, PHP, ROWS, Target, load_data, program};

/// mysqli and PDO, which check the numbers of frames.
pub(crate) fn php(lab: &Lab) {
    for mode in ["plain", "compressed"] {
        let output = lab.same(mode, |target| {
            target.script(PHP, "drivers.php", &[mode, lab.file()])
        });
        let loaded = format!("loaded {ROWS}\n");
        assert_eq!(output.matches(&loaded).count(), 3, "{output}");
        assert!(output.ends_with("done\n"), "{output}");
    }
}

/// Connector/Python, which reads no row that is spread over more than two frames.
pub(crate) fn python(lab: &Lab) {
    let output = lab.same("Connector/Python", |target| {
        target.python("connector.py", &[])
    });
    assert_eq!(output, "300000 1 70000\n");
}

/// mysql_async, which also checks the ids of the packets in the frames.
pub(crate) fn rust(lab: &Lab) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let output = lab.same("mysql_async", |target| {
        runtime.block_on(rust_dialogue(target, lab.file())).unwrap()
    });
    assert!(output.starts_with(&format!("{ROWS} ")), "{output:.100}");
}

async fn rust_dialogue(target: &Target, file: &str) -> mysql_async::Result<String> {
    let options = mysql_login((&target.host, target.port), (target.user, target.password))
        .db_name(Some("demo"))
        .compression(Compression::fast())
        .local_infile_handler(Some(WhiteListFsHandler::new([file.to_owned()])));
    let mut conn = Conn::new(options).await?;
    conn.query_drop("TRUNCATE loaded").await?;
    conn.query_drop(load_data(file)).await?;
    let mut output = format!("{} ", conn.affected_rows());
    // The pause ends a frame between two results.
    let several =
        "SELECT v FROM loaded ORDER BY id LIMIT 300; SELECT SLEEP(0.02); DO 1; SELECT 'last'";
    let mut results = conn.query_iter(several).await?;
    while !results.is_empty() {
        output += &results.collect::<String>().await?.concat();
    }
    drop(results);
    // With --long, a command and a row of two parts each.
    let long = "x".repeat(depth(200_000, 17 << 20));
    let echo: Option<String> = conn.exec_first("SELECT ?", (&long,)).await?;
    assert!(echo == Some(long));
    conn.disconnect().await?;
    Ok(output)
}

/// MariaDB's drivers verify the node's certificate by the password.
pub(crate) fn plain_url(lab: &Lab) {
    let jar = std::env::var("QUORUMSQL_MARIADB_JDBC").expect("deploy/test sets it");
    let java = ["java", "-XX:TieredStopAtLevel=1", "-cp", &jar];
    for target in [lab.node(), lab.admin_port()] {
        assert_eq!(target.script(&java, "PlainUrl.java", &[]), "42\n");
    }
}

/// Connector/J and MariaDB Connector/J, in one process for both targets.
pub(crate) fn java(lab: &Lab) {
    let variable = |name| std::env::var(name).expect("deploy/test sets it");
    let jars = ["QUORUMSQL_CORPUS_JAVA", "QUORUMSQL_MARIADB_JDBC"]
        .map(variable)
        .join(":");
    let targets = [lab.direct(), lab.node()];
    let addresses = targets
        .each_ref()
        .map(|it| format!("{}:{}", it.host, it.port));
    let source = program("Drivers.java");
    let mut argv = vec!["java", "-XX:TieredStopAtLevel=1", "-cp", &jars, &source];
    argv.extend([targets[0].user, PASSWORD, lab.file()]);
    argv.extend(addresses.iter().map(String::as_str));
    let output = run(&argv);
    let lines: Vec<_> = output.lines().collect();
    assert_eq!(lines, [lines[0]; 2]);
    assert_eq!(
        lines[0].matches(&format!("loaded {ROWS},")).count(),
        3,
        "{output}"
    );
    // Only a bulk execution is all or nothing.
    let whole = if lab.is_mariadb() { 2 } else { 0 };
    assert_eq!(
        lines[0].matches("failed batch left 0,").count(),
        whole,
        "{output}"
    );
}
