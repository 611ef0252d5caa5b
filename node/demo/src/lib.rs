//! `quorumsql demo`: starts a whole cluster on this machine, with the same commands that an
//! operator types.
//!
//! Each node is a process (`run --config`). Node i listens at NET.i on the standard ports, in front
//! of the embedded database or of real servers. The demo starts the nodes, loads the configuration
//! through the admin port of node 1, and stops the nodes at the end.
#![forbid(unsafe_code)]

mod advice;
mod args;
mod embedded;
mod layout;
mod load;
mod managed;
mod mcp;
mod nodes;
mod rag;
mod ready;
mod rules;
mod traffic;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use quorumsql_tasks::LocalBoxFuture;
use tempfile::TempDir;
use tokio::signal::unix::{SignalKind, signal};

pub use self::args::DemoArgs;
use self::embedded::Embedded;
use self::layout::{Backends, Layout};
use self::nodes::{Ended, Nodes};

/// Runs until Ctrl-C or SIGTERM.
pub fn run(args: &DemoArgs) -> LocalBoxFuture<'_, anyhow::Result<()>> {
    Box::pin(async move {
        anyhow::ensure!(
            args.model.model.is_none() || !args.no_mcp,
            "--model needs retrieval, which --no-mcp leaves off"
        );
        // Install the handlers before starting any child, so that an early Ctrl-C leaves no process
        // behind.
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        let (root, temporary) = directory(args)?;
        let layout = Layout::new(root, args.net, args.nodes);
        let mut nodes = Nodes::new(layout.clone())?;
        let stopped = async {
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
            }
        };
        tokio::pin!(stopped);

        let embedded = if args.mysql.is_empty() || args.pgsql.is_empty() {
            Some(Embedded::start(std::slice::from_ref(&args.user)).await?)
        } else {
            None
        };
        let mut backends = backends(args, embedded.as_ref());
        if args.managed {
            backends.pgsql = managed::addresses(&layout);
        }
        layout.write(&backends)?;
        let launch = || managed::Servers::launch(nodes.program(), &layout, &args.user);
        let mut servers = args.managed.then(launch).transpose()?;
        let outcome = tokio::select! {
            outcome = serve(args, &layout, &backends, &mut nodes, servers.as_mut()) => outcome,
            () = &mut stopped => Ok(()),
        };
        if outcome.is_ok() {
            println!("stopping");
        }
        nodes.stop().await;
        if let Some(servers) = servers {
            servers.stop().await;
        }
        drop((embedded, temporary));
        outcome
    })
}

/// Forms and configures the cluster, prints `ready`, and reports nodes that exit. Returns only with
/// an error.
async fn serve(
    args: &DemoArgs,
    layout: &Layout,
    backends: &Backends,
    nodes: &mut Nodes,
    mut servers: Option<&mut managed::Servers>,
) -> anyhow::Result<()> {
    println!(
        "starting {} in {}",
        if args.nodes == 1 {
            "one node".to_owned()
        } else {
            format!("{} nodes", args.nodes)
        },
        layout.root.display()
    );
    nodes.form().await?;
    if let Some(servers) = &mut servers {
        servers.started().await?;
    }
    load::load(layout, backends, &args.user)
        .await
        .context("loading the demo's configuration through the admin port of node 1")?;
    ready::wait(layout, &args.user, nodes).await?;
    if let Some(servers) = servers {
        managed::hand_over(layout).await?;
        let script = servers.script_file();
        let tour = managed::tour(nodes.program(), &script, layout);
        layout::write_private(&layout.tour_file(), &tour)?;
        print!("{}", managed::first_steps(&script, layout, &args.user));
    } else {
        let mut tour = advice::tour(nodes.program(), layout, args);
        // Never expose a user's real database to agents unasked.
        if args.mysql.is_empty() && args.pgsql.is_empty() && !args.no_mcp {
            let token = mcp::enable(layout, &args.model)
                .await
                .context("enabling the MCP server")?;
            tour += &mcp::advice(nodes.program(), layout, &token);
            tour += &rag::advice(nodes.program(), layout, &args.model);
        }
        layout::write_private(&layout.tour_file(), &tour)?;
        print!("{}", advice::first_steps(layout, args));
    }
    let _clients = args.traffic.then(|| traffic::start(layout, args));
    println!("ready");
    loop {
        let Ended { node, how } = nodes.next_end().await;
        println!(
            "node{node} has ended ({how}); start it again with\n  {}",
            nodes.restart_command(node)
        );
    }
}

/// Returns the demo's directory. Dropping the second value removes a temporary directory.
fn directory(args: &DemoArgs) -> anyhow::Result<(PathBuf, Option<TempDir>)> {
    let Some(given) = &args.data else {
        let temporary = TempDir::with_prefix("quorumsql-demo-")?;
        return Ok((temporary.path().to_owned(), Some(temporary)));
    };
    std::fs::create_dir_all(given).with_context(|| format!("cannot make {}", given.display()))?;
    let mut entries =
        std::fs::read_dir(given).with_context(|| format!("cannot read {}", given.display()))?;
    anyhow::ensure!(
        entries.next().is_none(),
        "{} is not empty: the demo starts with a new cluster each time; remove it or name another",
        given.display()
    );
    Ok((std::path::absolute(given)?, None))
}

fn backends(args: &DemoArgs, embedded: Option<&Embedded>) -> Backends {
    let own = |addresses: &[std::net::SocketAddr]| {
        addresses
            .iter()
            .map(|address| (address.ip().to_string(), address.port()))
            .collect()
    };
    let choose =
        |given: &[(String, u16)], faces: fn(&Embedded) -> &[std::net::SocketAddr]| match embedded {
            Some(embedded) if given.is_empty() => own(faces(embedded)),
            _ => given.to_vec(),
        };
    Backends {
        mysql: choose(&args.mysql, |embedded| &embedded.mysql),
        pgsql: choose(&args.pgsql, |embedded| &embedded.pgsql),
    }
}

/// The time limit for each step of forming and configuring the cluster.
const STEP: Duration = Duration::from_secs(60);
