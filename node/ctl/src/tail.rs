//! `ctl tail`: prints the statements of all nodes as they finish.

use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use quorumsql_proto::admin::{ReadTailRequest, TailFilter, TailStatement};

use crate::args::GrpcArgs;
use crate::args::traffic::TailArgs;
use crate::exit::ExitError;
use crate::output::Format;
use crate::{line, traffic, warn};

const INTERVAL: Duration = Duration::from_millis(250);

pub(super) async fn run(
    connection: &GrpcArgs,
    args: &TailArgs,
    format: Format,
) -> anyhow::Result<()> {
    let text = |given: &Option<String>| given.clone().unwrap_or_default();
    let request = ReadTailRequest {
        reader: RandomState::new().hash_one(std::process::id()),
        filter: Some(TailFilter {
            protocol: text(&args.protocol),
            user: text(&args.username),
            schema: text(&args.schema),
            hostgroup: args.hostgroup,
            digest: text(&args.digest),
            text: text(&args.contains),
            min_duration_us: u64::from(args.min_ms) * 1000,
            errors_only: args.errors,
        }),
    };
    let mut client = traffic(connection).await?;
    let mut printed = 0;
    let mut warned = Vec::new();
    loop {
        let page = client.read_tail(request.clone()).await;
        let page = page.map_err(ExitError::from)?.into_inner();
        // Warn about a silent node once, not at every poll.
        if page.warnings != warned {
            warned = page.warnings;
            warn(&warned);
        }
        for statement in &page.statements {
            format.print(statement, describe)?;
            printed += 1;
            if args.count == Some(printed) {
                return Ok(());
            }
        }
        if page.dropped > 0 {
            warn(&[format!(
                "{} statements were left out: narrow the filter",
                page.dropped
            )]);
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

fn describe(statement: &TailStatement) -> String {
    let TailStatement {
        time,
        node,
        protocol,
        user,
        schema,
        client,
        server,
        text,
        rows,
        error,
        ..
    } = statement;
    let place = match statement.hostgroup {
        Some(hostgroup) => format!("{hostgroup}/{server}"),
        None => "no server".into(),
    };
    let outcome = match error.as_str() {
        "" => format!("rows {rows}"),
        code => format!("ERROR {code}"),
    };
    let millis = statement.duration_us as f64 / 1000.0;
    line(&format!(
        "{time} {node} {protocol} {user}@{client} {schema} -> {place} {millis:.2} ms {outcome}  {text}"
    ))
}
