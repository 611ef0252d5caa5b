//! The arguments of `demo`.

use std::path::PathBuf;

use clap::Args;
use quorumsql_ctl::args::parse_backend;

/// `demo`
#[derive(Args, Debug)]
pub struct DemoArgs {
    /// Number of nodes: 1, 3 or 5.
    #[arg(long, default_value_t = 3, value_parser = parse_node_count)]
    pub nodes: u8,
    /// Directory for configuration, data and logs; kept at the end [default: a temporary one, removed at the end].
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
    /// First three numbers of the nodes' addresses.
    #[arg(long, default_value = "127.0.0", value_name = "127.A.B", value_parser = parse_net)]
    pub net: [u8; 3],
    /// Real MySQL or MariaDB servers, the first one is the primary at the start.
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', value_parser = parse_backend)]
    pub mysql: Vec<(String, u16)>,
    /// Real PostgreSQL servers, the first one is the primary at the start.
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', value_parser = parse_backend)]
    pub pgsql: Vec<(String, u16)>,
    /// Starts three real PostgreSQL servers, of which the cluster promotes one when the primary fails.
    #[arg(long, conflicts_with_all = ["pgsql", "model"])]
    pub(crate) managed: bool,
    /// User that clients and nodes log in with; must exist on real servers.
    #[arg(long, value_name = "NAME:PASSWORD", default_value = "demo:demo", value_parser = parse_user)]
    pub user: (String, String),
    /// Sends a few statements a second through every node, to look at in the console and `ctl top`.
    #[arg(long)]
    pub(crate) traffic: bool,
    /// Leaves the MCP server and retrieval off, as they are anyway in front of real servers.
    #[arg(long, env = "QUORUMSQL_DEMO_NO_MCP")]
    pub(crate) no_mcp: bool,
    #[command(flatten)]
    pub(crate) model: ModelArgs,
}

/// The embedding model for the sample runbooks.
#[derive(Args, Debug, Default)]
pub(crate) struct ModelArgs {
    /// Searches the sample runbooks by meaning too: an OpenAI-compatible endpoint, or file:/folder with an ONNX model.
    #[arg(long, value_name = "URL", conflicts_with_all = ["mysql", "pgsql"])]
    pub(crate) model: Option<String>,
    /// The name by which the endpoint knows the model.
    #[arg(
        long,
        value_name = "NAME",
        default_value = "all-minilm",
        requires = "model"
    )]
    pub(crate) model_name: String,
    /// The length of its vectors.
    #[arg(long, value_name = "N", default_value_t = 384, requires = "model")]
    pub(crate) model_dim: u32,
}

fn parse_node_count(text: &str) -> Result<u8, String> {
    match text {
        "1" | "3" | "5" => Ok(text.as_bytes()[0] - b'0'),
        _ => Err("1, 3 or 5".into()),
    }
}

fn parse_net(text: &str) -> Result<[u8; 3], String> {
    let parts: Vec<u8> = text
        .split('.')
        .map(str::parse)
        .collect::<Result<_, _>>()
        .map_err(|_| "three numbers, 127.A.B")?;
    match parts[..] {
        [127, a, b] => Ok([127, a, b]),
        _ => Err("three numbers, 127.A.B".into()),
    }
}

fn parse_user(text: &str) -> Result<(String, String), String> {
    let (name, password) = text.split_once(':').ok_or("NAME:PASSWORD")?;
    if name.is_empty() {
        Err("NAME:PASSWORD".into())
    } else {
        Ok((name.to_owned(), password.to_owned()))
    }
}
