//! Compiles the .proto files with a pure Rust compiler: the build needs no `protoc`.

use std::{env, fs, path::PathBuf};

use prost::Message;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let all = protox::compile(
        [
            "log.proto",
            "peer.proto",
            "admin.proto",
            "config.proto",
            "traffic.proto",
            "setup.proto",
            "binlog.proto",
            "ai.proto",
            "feed.proto",
        ],
        ["proto"],
    )?;
    tonic_prost_build::configure()
        .bytes(".quorumsql.log.v1")
        .bytes(".quorumsql.peer.v1")
        // The leader's answers to operators travel between nodes as JSON.
        .message_attribute(
            ".quorumsql.admin.v1",
            "#[derive(serde::Serialize, serde::Deserialize)] #[serde(default)]",
        )
        .compile_fds(all)?;
    // Reflection shows people the admin package only; log and peers are internal.
    let admin = protox::compile(
        [
            "admin.proto",
            "config.proto",
            "traffic.proto",
            "setup.proto",
        ],
        ["proto"],
    )?;
    fs::write(out.join("admin_descriptor.bin"), admin.encode_to_vec())?;
    Ok(())
}
