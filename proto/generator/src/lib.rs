//! Generates the files in `proto/generated` from the .proto files, with a pure Rust compiler.
//!
//! The files are committed, so that no build of the program waits for this crate's dependencies.
//! `./deploy/test proto` checks them, and writes them anew if they are outdated.
#![forbid(unsafe_code)]

use std::error::Error;
use std::fs;
use std::path::Path;

use prost::Message as _;

const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../proto");
/// The package `quorumsql.admin.v1`, which is all that reflection shows to people.
const ADMIN_FILES: [&str; 4] = [
    "admin.proto",
    "config.proto",
    "traffic.proto",
    "setup.proto",
];
const INTERNAL_FILES: [&str; 5] = [
    "log.proto",
    "peer.proto",
    "binlog.proto",
    "ai.proto",
    "feed.proto",
];

/// Writes the code of each package, and the descriptors of the admin package, into the empty
/// directory `out`.
///
/// # Errors
/// When a .proto file has a mistake, or `out` cannot be written.
pub fn generate(out: &Path) -> Result<(), Box<dyn Error>> {
    let all = protox::compile(ADMIN_FILES.iter().chain(&INTERNAL_FILES), [SOURCES])?;
    tonic_prost_build::configure()
        .out_dir(out)
        .emit_rerun_if_changed(false)
        .bytes(".quorumsql.log.v1")
        .bytes(".quorumsql.peer.v1")
        // The leader's answers to operators travel between nodes as JSON.
        .message_attribute(
            ".quorumsql.admin.v1",
            "#[derive(serde::Serialize, serde::Deserialize)] #[serde(default)]",
        )
        .compile_fds(all)?;
    // The files are included, and are no modules. Their names keep them out of searches in `*.rs`.
    for file in fs::read_dir(out)?.collect::<Result<Vec<_>, _>>()? {
        #[expect(clippy::disallowed_methods, reason = "a file that was just generated")]
        let code = fs::read_to_string(file.path())?;
        let code = without_async_trait(&code).ok_or("tonic declares its services in a new way")?;
        fs::write(file.path().with_extension("inc"), code)?;
        fs::remove_file(file.path())?;
    }
    let admin = protox::compile(ADMIN_FILES, [SOURCES])?;
    fs::write(out.join("admin_descriptor.bin"), admin.encode_to_vec())?;
    Ok(())
}

/// Rewrites the services' traits, so that a plain `async fn` implements a method.
///
/// `#[async_trait]` gives each method lifetime bounds, under which rustc caches no proof of `Send`.
/// rustc then proves it again for every type that the service reaches, for seconds in each method.
fn without_async_trait(code: &str) -> Option<String> {
    let code = code.replace("    #[async_trait]\n", "");
    // The methods of clients begin with `pub`.
    let mut parts = code.split("\n        async fn ");
    let mut rewritten = parts.next()?.to_owned();
    for part in parts {
        let (signature, rest) = part.split_once(';')?;
        let (parameters, output) = signature.split_once(" -> ")?;
        rewritten += &format!(
            "\n        fn {parameters} -> impl Future<Output = {output}> + std::marker::Send;{rest}"
        );
    }
    Some(rewritten)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::ffi::OsString;

    use super::*;

    #[expect(clippy::disallowed_methods, reason = "the repository's own files")]
    fn files_in(directory: &Path) -> BTreeMap<OsString, Vec<u8>> {
        let entries = fs::read_dir(directory).unwrap().map(Result::unwrap);
        entries
            .map(|entry| (entry.file_name(), fs::read(entry.path()).unwrap()))
            .collect()
    }

    #[test]
    fn the_committed_code_is_current() {
        let committed = Path::new(SOURCES).with_file_name("generated");
        let current = tempfile::tempdir().unwrap();
        generate(current.path()).unwrap();
        if files_in(&committed) != files_in(current.path()) {
            fs::remove_dir_all(&committed).unwrap();
            fs::create_dir(&committed).unwrap();
            generate(&committed).unwrap();
            panic!("proto/generated was outdated, and has been written anew: commit the files");
        }
    }
}
