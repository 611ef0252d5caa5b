//! The `identity` file and the layout of the data directory.
//!
//! `init` or `join` writes the file once, and nothing changes the file later. A data directory without the file belongs
//! to no cluster.

use std::{
    fs,
    io::{self, Write},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use data_encoding::HEXLOWER;

use crate::error::StartError;
use crate::own_file;

/// The cluster and node that a data directory belongs to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    /// UUID of the cluster.
    pub cluster_id: String,
    /// The log index of the entry that added the node (1 for the first node). Ids are never reused.
    pub node_id: u64,
    /// A number from 1 to 127 that identifies the node inside connection ids. A removed node's slot is reused.
    pub slot: u8,
    /// Name from the bootstrap file.
    pub name: String,
    /// A random id of the data directory, which exposes a node that comes back with another disk.
    pub incarnation: String,
    /// Whether the node has joined as a satellite. The node must know that before it has any tables.
    pub is_satellite: bool,
}

/// The paths inside a data directory.
#[derive(Clone, Debug)]
pub(crate) struct Layout {
    root: PathBuf,
}

impl Layout {
    pub(crate) fn new(root: &Path) -> Self {
        Self {
            root: root.to_owned(),
        }
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    pub(crate) fn identity(&self) -> PathBuf {
        self.root.join("identity")
    }

    /// The directory of the log store, whether sled or SQLite.
    pub(crate) fn raft(&self) -> PathBuf {
        self.root.join("raft")
    }

    /// Whether a log of either kind exists.
    fn has_log(&self) -> bool {
        ["log", "log.sqlite"]
            .iter()
            .any(|name| self.raft().join(name).exists())
    }

    /// The file that records why this node is no longer a member.
    pub(crate) fn removed(&self) -> PathBuf {
        self.root.join("removed")
    }

    /// The marker file that exists while the node creates or joins a cluster through the seeds.
    pub(crate) fn forming(&self) -> PathBuf {
        self.root.join("forming")
    }

    /// The file that lists the members from the answer to this node's join.
    pub(crate) fn introductions(&self) -> PathBuf {
        self.root.join("introductions")
    }

    /// The file with the IP addresses at which the voters last answered.
    pub(crate) fn locations(&self) -> PathBuf {
        self.root.join("locations")
    }

    pub(crate) fn state(&self) -> PathBuf {
        self.root.join("state.db")
    }

    pub(crate) fn snapshots(&self) -> PathBuf {
        self.root.join("snapshots")
    }

    pub(crate) fn tls(&self) -> PathBuf {
        self.root.join("tls")
    }

    /// Creates the node's directories, accessible only to the node's user, because accounts and keys are stored there.
    pub(crate) fn create(&self) -> io::Result<()> {
        let new = !self.root.exists();
        for directory in [self.root.clone(), self.raft(), self.snapshots(), self.tls()] {
            fs::create_dir_all(directory)?;
        }
        // The directory entries must be durable too, or a crash could lose synced files.
        own_file::open(self.root())?.sync_all()?;
        if let Some(parent) = self
            .root
            .parent()
            .filter(|parent| new && !parent.as_os_str().is_empty())
        {
            own_file::open(parent)?.sync_all()?;
        }
        self.make_private().map(drop)
    }

    /// Restricts the directory to its owner, because tables, log and snapshots hold passwords. Returns whether other
    /// users had access.
    pub(crate) fn make_private(&self) -> io::Result<bool> {
        let others = fs::metadata(&self.root)?.permissions().mode() & 0o077 != 0;
        if others {
            fs::set_permissions(&self.root, fs::Permissions::from_mode(0o700))?;
        }
        Ok(others)
    }

    /// Deletes the log, the snapshots, the tables, and what is known of other members.
    pub(crate) fn discard_state(&self) -> io::Result<()> {
        let absent_is_fine = |result: io::Result<()>| match result {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        };
        for directory in [self.raft(), self.snapshots()] {
            absent_is_fine(fs::remove_dir_all(directory))?;
        }
        let state = ["db", "db-wal", "db-shm"].map(|end| self.state().with_extension(end));
        for file in state
            .into_iter()
            .chain([self.introductions(), self.locations()])
        {
            absent_is_fine(fs::remove_file(file))?;
        }
        own_file::open(self.root())?.sync_all()
    }

    /// Whether the directory has no identity, log or state yet.
    pub(crate) fn is_empty(&self) -> bool {
        !self.identity().exists() && !self.has_log() && !self.state().exists()
    }
}

impl Identity {
    pub(crate) fn read(layout: &Layout) -> Result<Self, StartError> {
        let text = match own_file::read_to_string(layout.identity()) {
            Ok(text) => text,
            Err(e) if e.kind() == io::ErrorKind::NotFound && layout.is_empty() => {
                return Err(StartError::Empty);
            }
            Err(e) if e.kind() == io::ErrorKind::NotFound => {
                let remedy = "set the data directory aside and take the node's place with quorumsql join --replace ID";
                return Err(StartError::Identity(format!(
                    "{} is missing: {remedy}",
                    layout.identity().display()
                )));
            }
            Err(e) => {
                return Err(StartError::Identity(format!(
                    "{}: {e}",
                    layout.identity().display()
                )));
            }
        };
        Self::parse(&text).ok_or_else(|| {
            StartError::Identity(format!("{} is damaged", layout.identity().display()))
        })
    }

    /// Writes the `identity` file atomically, through a temporary file and a rename.
    pub(crate) fn write(&self, layout: &Layout) -> io::Result<()> {
        let target = layout.identity();
        let beside = target.with_extension("new");
        let mut file = fs::File::create(&beside)?;
        file.write_all(self.render().as_bytes())?;
        file.sync_all()?;
        fs::rename(&beside, &target)?;
        own_file::open(layout.root())?.sync_all()
    }

    fn render(&self) -> String {
        let Self {
            cluster_id,
            node_id,
            slot,
            name,
            incarnation,
            is_satellite,
        } = self;
        let role = if *is_satellite {
            "role = satellite\n"
        } else {
            ""
        };
        format!(
            "cluster_id = {cluster_id}\nnode_id = {node_id}\nslot = {slot}\nname = {name}\nincarnation = {incarnation}\n{role}"
        )
    }

    fn parse(text: &str) -> Option<Self> {
        let field = |key: &str| {
            text.lines().find_map(|line| {
                let (name, value) = line.split_once('=')?;
                (name.trim() == key).then(|| value.trim().to_owned())
            })
        };
        let identity = Self {
            cluster_id: field("cluster_id")?,
            node_id: field("node_id")?.parse().ok()?,
            slot: field("slot")?.parse().ok()?,
            name: field("name")?,
            incarnation: field("incarnation")?,
            is_satellite: field("role").is_some_and(|role| role == "satellite"),
        };
        (1..=127).contains(&identity.slot).then_some(identity)
    }
}

/// 16 random bytes as a version 4 UUID.
pub(crate) fn new_uuid() -> io::Result<String> {
    let mut bytes = [0_u8; 16];
    getrandom::fill(&mut bytes).map_err(io::Error::other)?;
    bytes[6] = (bytes[6] & 0x0f) | 0x40;
    bytes[8] = (bytes[8] & 0x3f) | 0x80;
    Ok(uuid_text(&bytes))
}

/// The usual text form of a UUID.
pub(crate) fn uuid_text(bytes: &[u8; 16]) -> String {
    let hex = HEXLOWER.encode(bytes);
    [0..8, 8..12, 12..16, 16..20, 20..32]
        .map(|part| &hex[part])
        .join("-")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Identity {
        Identity {
            cluster_id: "c".into(),
            node_id: 17,
            slot: 3,
            name: "node = three".into(),
            incarnation: "i".into(),
            is_satellite: true,
        }
    }

    #[test]
    fn identity_survives_a_round_trip() {
        let directory = tempfile::tempdir().unwrap();
        let layout = Layout::new(directory.path());
        layout.create().unwrap();
        sample().write(&layout).unwrap();
        assert_eq!(Identity::read(&layout).unwrap(), sample());
    }

    #[test]
    fn others_cannot_read_the_data_directory() {
        let directory = tempfile::tempdir().unwrap();
        for root in [directory.path().join("new"), directory.path().join("there")] {
            fs::create_dir_all(directory.path().join("there")).unwrap();
            fs::set_permissions(
                directory.path().join("there"),
                fs::Permissions::from_mode(0o755),
            )
            .unwrap();
            Layout::new(&root).create().unwrap();
            assert_eq!(
                fs::metadata(&root).unwrap().permissions().mode() & 0o777,
                0o700,
                "{}",
                root.display()
            );
        }
    }

    #[test]
    fn empty_directory_is_told_apart_from_a_damaged_one() {
        let directory = tempfile::tempdir().unwrap();
        let layout = Layout::new(directory.path());
        assert!(matches!(Identity::read(&layout), Err(StartError::Empty)));
        fs::write(layout.identity(), "node_id = x").unwrap();
        assert!(matches!(
            Identity::read(&layout),
            Err(StartError::Identity(_))
        ));
    }
}
