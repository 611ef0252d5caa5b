//! Operators' commands through SQL, gRPC and `ctl`.

mod demo;
mod galera;
mod pair;

use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorumsql_harness::cluster::binary;
use quorumsql_proto::admin::failover_client::FailoverClient;
use tonic::transport::Channel;

use crate::support::Cluster;

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "expected `{part}` in:\n{text}");
}

/// What `quorumsql ctl` prints against a node, or its error.
fn ctl(cluster: &Cluster, node: usize, arguments: &str) -> Result<String, String> {
    let endpoint = format!("{}:6034", cluster.demo.host(node));
    let output = Command::new(binary())
        .arg("ctl")
        .args(arguments.split(' '))
        .args(["--endpoint", &endpoint])
        .output()
        .expect("ctl runs");
    let text = |bytes| String::from_utf8(bytes).expect("UTF-8");
    if output.status.success() {
        Ok(text(output.stdout))
    } else {
        Err(text(output.stderr))
    }
}

async fn grpc(cluster: &Cluster, node: usize) -> FailoverClient<Channel> {
    FailoverClient::connect(format!("http://{}:6034", cluster.demo.host(node)))
        .await
        .expect("the gRPC port")
}

/// A call by an account whose password is its name.
fn by<T>(user: &str, message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    let header = format!("Basic {}", STANDARD.encode(format!("{user}:{user}")));
    request
        .metadata_mut()
        .insert("authorization", header.parse().expect("ASCII"));
    request
}
