//! The bootstrap file of a node that `quorumsql run FILE` makes.
//!
//! The served file may be in git or in `/etc`, so nothing is written beside it. Each served file has a
//! directory among the user's state, with `quorumsql.toml` and `data`.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::net::TcpListener;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use rustix::fs::Access;

use super::{NodeConfig, environment, given};
use crate::toml_file;
use crate::user_file;

const BOOTSTRAP_NAME: &str = "quorumsql.toml";
/// The ports that a node opens whatever it serves.
const CONTROL_PORTS: [(&str, u16); 5] = [
    ("admin_mysql", 6032),
    ("admin_pgsql", 6132),
    ("grpc", 6034),
    ("peer", 6035),
    ("http", 6070),
];
/// If one of [`CONTROL_PORTS`] is taken, they all move up by this much, at most [`MAX_MOVES`] times.
const PORT_STEP: u16 = 1000;
const MAX_MOVES: u16 = 20;

/// The directory of the user's served files; `None` if the user has no home to write to.
fn state_root() -> Option<PathBuf> {
    let of = |name| {
        std::env::var_os(name)
            .map(PathBuf::from)
            .filter(|it| it.is_absolute())
    };
    let home = of("HOME").filter(|home| rustix::fs::access(home, Access::WRITE_OK).is_ok());
    let state = of("XDG_STATE_HOME").or(home.map(|home| home.join(".local/state")))?;
    Some(state.join("quorumsql"))
}

/// The path of the bootstrap file for the served `file`, whether it exists or not.
pub fn bootstrap_of(file: &Path) -> std::io::Result<PathBuf> {
    // Only the directory is resolved: the file may be a link that each deployment points elsewhere.
    let file = std::path::absolute(file)?;
    let name = file.file_name().unwrap_or_default();
    let file = file.with_file_name("").canonicalize()?.join(name);
    let directory = match state_root() {
        Some(root) => {
            // FNV-1a, because the name must be the same in every later build.
            let hash = (file.as_os_str().as_bytes().iter())
                .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
                    (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
                });
            root.join(format!("{}-{hash:016x}", name.display()))
        }
        None => file.with_file_name(format!("{}.state", name.display())),
    };
    Ok(directory.join(BOOTSTRAP_NAME))
}

/// The bootstrap file that `--config file` means: that of a served file, or else `file` itself.
pub fn resolve(file: &Path) -> PathBuf {
    let own = bootstrap_of(file).ok().filter(|own| own.exists());
    own.unwrap_or_else(|| file.to_owned())
}

/// The bootstrap files of all files that this user has served.
pub fn all_bootstraps() -> Vec<PathBuf> {
    let directories = state_root().and_then(|root| fs::read_dir(root).ok());
    let directories = directories.into_iter().flatten().flatten();
    directories
        .map(|it| it.path().join(BOOTSTRAP_NAME))
        .collect()
}

/// Writes the bootstrap file of a new node, with control ports that are free.
pub fn create_bootstrap(path: &Path) -> anyhow::Result<()> {
    let path = std::path::absolute(path)?;
    let data_dir = path.with_file_name("data");
    let data_dir = toml::Value::from(data_dir.to_str().context("the path is not UTF-8")?);
    let mut text =
        format!("# `quorumsql check-config` prints all keys.\n[node]\ndata_dir = {data_dir}\n");
    let is_free = |offset: &u16| {
        let can_bind =
            |(_, port): &(_, u16)| TcpListener::bind(("127.0.0.1", port + offset)).is_ok();
        CONTROL_PORTS.iter().all(can_bind)
    };
    let offset = (0..=MAX_MOVES).map(|moves| moves * PORT_STEP).find(is_free);
    if let Some(offset) = offset.filter(|offset| *offset > 0) {
        text += "\n# Another program had the usual ports.\n[listen]\n";
        for (key, port) in CONTROL_PORTS {
            text += &format!("{key} = \"127.0.0.1:{}\"\n", port + offset);
        }
    }
    let directory = path.with_file_name("");
    let made = DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory);
    made.and_then(|()| fs::write(&path, text)).with_context(|| {
        format!(
            "cannot write {}; name another place with --config",
            path.display()
        )
    })
}

impl NodeConfig {
    /// Reads the bootstrap file of a served file. Each source overrides the one before: `defaults`,
    /// the bootstrap file, the `served` file's own keys, and the environment. Keys are `section.key`.
    pub fn load_served(
        bootstrap: Option<&Path>,
        defaults: &[(&str, &str)],
        served: &BTreeMap<&str, String>,
    ) -> anyhow::Result<Self> {
        let text = match bootstrap {
            Some(path) => user_file::read(path, toml_file::MAX_BYTES)
                .with_context(|| format!("cannot read {}", path.display()))?,
            None => String::new(),
        };
        // `parse` reports a mistake in the text.
        let lowered = toml_file::lower_names(&toml_file::lower_booleans(&text));
        let table = toml::from_str(&lowered).unwrap_or_default();
        let defaults = defaults
            .iter()
            .filter(|(key, _)| given(&table, key).is_none());
        let keys = (defaults.copied()).chain(served.iter().map(|(key, value)| (*key, &**value)));
        let overrides = keys.map(|(key, value)| (environment::name_of(key), value.to_owned()));
        let path = bootstrap.unwrap_or(Path::new(BOOTSTRAP_NAME));
        Ok(Self::parse(
            path,
            &text,
            overrides.chain(environment::of_process()),
        )?)
    }
}
