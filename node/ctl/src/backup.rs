//! `ctl backup create` and `verify`.

use std::io::Write as _;
use std::path::Path;

use anyhow::Context as _;
use quorumsql_host::own_file;
use quorumsql_proto::admin::BackupRequest;
use quorumsql_raft::recovery::{self, BackupManifest};
use tempfile::NamedTempFile;

use super::{CALL_TIME, cluster_admin, refused};
use crate::args::GrpcArgs;
use crate::args::members::BackupVerb;
use crate::output::Format;

pub(super) async fn run(
    connection: &GrpcArgs,
    verb: &BackupVerb,
    format: Format,
) -> anyhow::Result<()> {
    let BackupManifest {
        cluster_id,
        term,
        index,
        revision,
        feature_level,
        created,
        has_client_authority,
    } = match verb {
        BackupVerb::Create { file, local } => {
            create(connection, file, BackupRequest { local: *local })
                .await
                .with_context(|| format!("{} is not written", file.display()))?
        }
        BackupVerb::Verify { file } => recovery::verify(file)?,
    };
    if !has_client_authority {
        eprintln!(
            "warning: this backup lacks the key of the CA that clients trust, so a restore makes a new CA. \
             Create backups on a voter"
        );
    }
    let answer = serde_json::json!({
        "cluster_id": cluster_id, "created": created, "term": term, "index": index,
        "revision": revision, "feature_level": feature_level,
        "has_client_authority": has_client_authority,
    });
    format.print(&answer, |_| {
        format!(
            "verified backup of cluster {cluster_id}, made {created}
\
             term {term}, index {index}, revision {revision}, feature level {feature_level}
"
        )
    })
}

async fn create(
    connection: &GrpcArgs,
    file: &Path,
    request: BackupRequest,
) -> anyhow::Result<BackupManifest> {
    anyhow::ensure!(file.is_file() || !file.exists(), "it is not a regular file");
    let directory = file
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty())
        .unwrap_or(Path::new("."));
    // The temporary file has mode 0600, because a backup contains passwords and keys.
    let mut received = NamedTempFile::new_in(directory)?;
    let mut chunks = cluster_admin(connection)
        .await?
        .backup(request)
        .await
        .map_err(refused)?
        .into_inner();
    while let Some(chunk) = tokio::time::timeout(CALL_TIME, chunks.message())
        .await
        .context("the node stopped sending")?
        .map_err(refused)?
    {
        received.write_all(&chunk.data)?;
    }
    received.as_file().sync_all()?;
    let manifest = recovery::verify(received.path())?;
    received.persist(file)?;
    own_file::open(directory)?.sync_all()?;
    Ok(manifest)
}
