//! The bootstrap file of a node that `quorumsql run FILE` makes.
//!
//! The served file may be in git or in `/etc`, so nothing is written beside it. Each served file has a
//! directory among the user's state, with `quorumsql.toml` and `data`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder};
use std::net::TcpListener;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, symlink};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use rustix::fs::Access;

use super::{ConfigError, NodeConfig, environment, given};
use crate::{own_file, process, toml_file, user_file};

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
/// `XDG_STATE_HOME` by default, below the home.
const STATE_HOME: &str = ".local/state";
const STATE_NAME: &str = "quorumsql";
/// The lowest id of a person's account, as `UID_MIN` in `login.defs` has it by default.
const FIRST_PERSON: u32 = 1000;
/// The package's user, whose id in the image is above [`FIRST_PERSON`].
const PACKAGE_USER: &str = "quorumsql";

/// The directory of the user's served files; `None` if the user has no home to write to.
fn state_root() -> Option<PathBuf> {
    let of = |name| {
        std::env::var_os(name)
            .map(PathBuf::from)
            .filter(|it| it.is_absolute())
    };
    let home = of("HOME").filter(|home| rustix::fs::access(home, Access::WRITE_OK).is_ok());
    let state = of("XDG_STATE_HOME").or(home.map(|home| home.join(STATE_HOME)))?;
    Some(state.join(STATE_NAME))
}

/// For root, the [`state_root`] of each system account. People's accounts are left out, because `ctl`
/// may send passwords to the node that it finds.
fn service_roots() -> Vec<PathBuf> {
    if !process::is_root() {
        return Vec::new();
    }
    let root_of = |account: &str| {
        let fields = Vec::from_iter(account.split(':'));
        let [name, _, id, _, _, home, _] = fields[..] else {
            return None;
        };
        let is_service = name == PACKAGE_USER || (1..FIRST_PERSON).contains(&id.parse().ok()?);
        (is_service && home.starts_with('/'))
            .then(|| Path::new(home).join(STATE_HOME).join(STATE_NAME))
    };
    let accounts = own_file::read_to_string("/etc/passwd").unwrap_or_default();
    accounts.lines().filter_map(root_of).collect()
}

/// The two names that the directory of a served file can have.
struct Directories {
    /// Named after the path as it was given, which stays the same when a link such as `current`
    /// moves to the next release.
    as_given: PathBuf,
    /// Named after the path without links to directories, which all spellings of a path share.
    resolved: PathBuf,
}

impl Directories {
    fn of(file: &Path, root: Option<&Path>) -> std::io::Result<Self> {
        let given = std::path::absolute(shell_directory().join(file))?;
        // Only the directory is resolved: the file may be a link that each deployment points elsewhere.
        let name = given.file_name().unwrap_or_default();
        let resolved = given.with_file_name("").canonicalize()?.join(name);
        let has_link = given.ancestors().skip(1).any(Path::is_symlink);
        Ok(Self {
            as_given: directory_of(if has_link { &given } else { &resolved }, root),
            resolved: directory_of(&resolved, root),
        })
    }

    fn in_use(&self) -> &Path {
        if self.as_given.join(BOOTSTRAP_NAME).exists() {
            &self.as_given
        } else {
            &self.resolved
        }
    }
}

/// The working directory with its links, as the shell knows it; empty if `PWD` is not that directory.
fn shell_directory() -> PathBuf {
    let is_current = |path: &PathBuf| path.canonicalize().ok() == std::env::current_dir().ok();
    let named = std::env::var_os("PWD").map(PathBuf::from);
    named.filter(is_current).unwrap_or_default()
}

fn directory_of(file: &Path, root: Option<&Path>) -> PathBuf {
    let name = file.file_name().unwrap_or_default().display();
    let Some(root) = root else {
        return file.with_file_name(format!("{name}.state"));
    };
    // FNV-1a, because the name must be the same in every later build.
    let hash = (file.as_os_str().as_bytes().iter())
        .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
        });
    root.join(format!("{name}-{hash:016x}"))
}

/// The path of the bootstrap file for the served `file`, whether it exists or not.
pub fn bootstrap_of(file: &Path) -> std::io::Result<PathBuf> {
    let directories = Directories::of(file, state_root().as_deref())?;
    Ok(directories.in_use().join(BOOTSTRAP_NAME))
}

/// For root, the bootstrap file with which a system account has served `file`.
pub fn bootstrap_of_service(file: &Path) -> Option<PathBuf> {
    service_roots().iter().find_map(|root| {
        let directories = Directories::of(file, Some(root)).ok()?;
        Some(directories.in_use().join(BOOTSTRAP_NAME)).filter(|path| path.exists())
    })
}

/// Like [`bootstrap_of`], and makes sure that the same path finds the same node after a link in it has
/// moved.
pub fn claim_bootstrap(file: &Path) -> anyhow::Result<PathBuf> {
    let directories = Directories::of(file, state_root().as_deref())
        .with_context(|| format!("cannot read {}", file.display()))?;
    let Directories { as_given, resolved } = &directories;
    let bootstrap = directories.in_use().join(BOOTSTRAP_NAME);
    if as_given == resolved || as_given.join(BOOTSTRAP_NAME).exists() {
        return Ok(bootstrap);
    }
    anyhow::ensure!(
        state_root().is_some(),
        "{} is reached by a link, and this user has no home in which the node's data could outlast \
         a change of that link; name a place with --config DIRECTORY/quorumsql.toml",
        file.display()
    );
    // The link of a directory that has been deleted.
    let _absent = fs::remove_file(as_given);
    create_private_directory(resolved)
        .and_then(|()| symlink(resolved.file_name().unwrap_or_default(), as_given))
        .with_context(|| cannot_write(as_given))?;
    Ok(bootstrap)
}

/// The bootstrap file that `--config file` means: that of a served file, or else `file` itself.
pub fn resolve(file: &Path) -> PathBuf {
    let own = bootstrap_of(file).ok().filter(|own| own.exists());
    own.unwrap_or_else(|| file.to_owned())
}

/// The bootstrap files of all files that this user has served; for root, also those of system accounts.
pub fn all_bootstraps() -> Vec<PathBuf> {
    let roots = BTreeSet::from_iter(state_root().into_iter().chain(service_roots()));
    let directories = roots.iter().flat_map(fs::read_dir).flatten().flatten();
    directories
        // A link is the second name of another entry.
        .filter(|entry| !entry.path().is_symlink())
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
        // The node's log has not been opened yet.
        eprintln!(
            "warning: another program has one of the ports 6032, 6034, 6035, 6070 and 6132, so this \
             node's admin, gRPC, peer and health ports are {offset} higher; {} has them",
            path.display()
        );
    }
    create_private_directory(&path.with_file_name(""))
        .and_then(|()| fs::write(&path, text))
        .with_context(|| cannot_write(&path))
}

fn create_private_directory(path: &Path) -> std::io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

fn cannot_write(path: &Path) -> String {
    let path = path.display();
    format!("cannot write {path}; name another place with --config")
}

/// What `error` says of the value that a served file has given to `section.key`. `None` if the error
/// is about another key, or if the environment has overridden the file.
pub fn mistake_in<'a>(error: &'a ConfigError, key: &str) -> Option<&'a str> {
    let variable = environment::name_of(key);
    match error {
        _ if std::env::var_os(&variable).is_some() => None,
        ConfigError::Value {
            key: wrong,
            message,
        } if *wrong == key => Some(message),
        ConfigError::Environment { name, message } if *name == variable => Some(message),
        _ => None,
    }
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
