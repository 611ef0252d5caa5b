//! `--advertise` of `init` and `join`: adds the keys that a member of a cluster needs to the
//! bootstrap file. No line of the file is changed or removed. A plain `init` writes a missing file.

use std::fs;
use std::io::{ErrorKind, Write as _};
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use tempfile::NamedTempFile;
use toml::{Table, Value};

use super::ipv6::is_ipv6_only;
use super::listeners::is_host_and_port;
use super::{DEFAULT_FILE, NodeConfig, environment, given, is_loopback};
use crate::user_file::{self, FileError};
use crate::{own_file, toml_file};

pub(super) const PEER_PORT: u16 = 6035;
const HTTP_PORT: u16 = 6070;

/// A bootstrap file that is new or has a new address, not yet written.
#[derive(Debug)]
pub struct BootstrapEdit {
    /// The configuration that the node will have.
    pub config: NodeConfig,
    path: PathBuf,
    /// The new text; `None` if the file already has all keys.
    text: Option<String>,
}

/// The new text in a temporary file beside the bootstrap file. Dropping this value discards the
/// edit.
#[derive(Debug)]
pub struct StagedEdit {
    file: NamedTempFile,
    target: PathBuf,
}

impl BootstrapEdit {
    /// Plans the edit of `file`, which may be absent. `address` is `HOST` or `HOST:PORT`.
    pub fn advertise(file: Option<&Path>, address: &str) -> anyhow::Result<Self> {
        let path = file.unwrap_or_else(|| Path::new(DEFAULT_FILE));
        let bytes = match user_file::read_bytes(path, toml_file::MAX_BYTES) {
            Err(FileError::Io(error)) if error.kind() == ErrorKind::NotFound => Vec::new(),
            read => read.with_context(|| format!("cannot read {}", path.display()))?,
        };
        let in_file = || path.display().to_string();
        let old = String::from_utf8(bytes)
            .context(user_file::NOT_UTF8)
            .with_context(in_file)?;
        let (text, advertise) = with_address(&old, address, is_ipv6_only).with_context(in_file)?;
        let config = NodeConfig::parse(path, without_mark(&text), environment::of_process())?;
        ensure!(
            config.advertise() == advertise,
            "QUORUMSQL_CLUSTER__ADVERTISE is {}, not {advertise}",
            config.advertise()
        );
        Ok(Self {
            config,
            path: path.into(),
            text: (text != old).then_some(text),
        })
    }

    /// Plans the file of a single node; `None` if `file` exists, or if the environment stands in
    /// for the default file. A file outside `/etc` gets its data directory beside it.
    pub fn first(file: Option<&Path>) -> anyhow::Result<Option<Self>> {
        let path = std::path::absolute(file.unwrap_or_else(|| Path::new(DEFAULT_FILE)))?;
        let is_missing =
            (path.symlink_metadata()).is_err_and(|it| it.kind() == ErrorKind::NotFound);
        let has_directory = std::env::var_os("QUORUMSQL_NODE__DATA_DIR").is_some();
        if !is_missing || has_directory && file.is_none() {
            return Ok(None);
        }
        let mut config = NodeConfig::parse(&path, "", environment::of_process())?;
        if !has_directory && !path.starts_with("/etc") {
            config.node.data_dir = path.with_file_name("data");
        }
        let data_dir = std::path::absolute(&config.node.data_dir)?;
        let data_dir = Value::from(data_dir.to_str().context("the path is not UTF-8")?);
        let text = Some(format!(
            "# `quorumsql check-config` prints all keys.\n[node]\ndata_dir = {data_dir}\n"
        ));
        Ok(Some(Self { config, path, text }))
    }

    /// Writes the new text beside the file, with the file's owner and mode.
    pub fn stage(&self) -> anyhow::Result<Option<StagedEdit>> {
        let staged = self.text.as_ref().map(|text| stage(&self.path, text));
        staged
            .transpose()
            .with_context(|| format!("cannot write {}", self.path.display()))
    }
}

fn stage(target: &Path, text: &str) -> anyhow::Result<StagedEdit> {
    let target = std::path::absolute(target)?;
    ensure!(
        !target.is_symlink(),
        "it is a link; name the file itself with --config"
    );
    let directory = target.parent().context("it names no file")?;
    fs::create_dir_all(directory)?;
    let mut file = NamedTempFile::new_in(directory)?;
    file.write_all(text.as_bytes())?;
    let mut mode = fs::Permissions::from_mode(0o644);
    if let Ok(old) = fs::symlink_metadata(&target) {
        fchown(&file, Some(old.uid()), Some(old.gid()))?;
        mode = old.permissions();
    }
    file.as_file().set_permissions(mode)?;
    file.as_file().sync_all()?;
    Ok(StagedEdit { file, target })
}

impl StagedEdit {
    /// Replaces the bootstrap file with the new text, and returns the file's path.
    pub fn save(self) -> anyhow::Result<PathBuf> {
        let Self { file, target } = self;
        let failed = || format!("cannot write {}", target.display());
        file.persist(&target).with_context(failed)?;
        own_file::open(target.with_file_name("."))
            .and_then(|directory| directory.sync_all())
            .with_context(failed)?;
        Ok(target)
    }
}

fn without_mark(text: &str) -> &str {
    text.trim_start_matches('\u{feff}')
}

fn parse(text: &str) -> Result<Table, toml::de::Error> {
    let text = toml_file::lower_booleans(without_mark(text));
    toml::from_str(&toml_file::lower_names(&text))
}

/// Returns `old` with the missing keys added, and `address` with a port.
fn with_address(
    old: &str,
    address: &str,
    is_ipv6_only: impl Fn(&str) -> bool,
) -> anyhow::Result<(String, String)> {
    let table = parse(old)?;
    let value = |key| given(&table, key).and_then(Value::as_str);
    let peer = value("listen.peer").and_then(|peer| peer.parse::<SocketAddr>().ok());
    let own_port = peer.map_or(PEER_PORT, |peer| peer.port());
    let advertise = with_port(address, own_port);
    ensure!(
        is_host_and_port(&advertise),
        "--advertise must be HOST or HOST:PORT, not {address:?}"
    );
    let (host, port) = advertise.rsplit_once(':').unwrap_or_default();
    if let Some(other) = value("cluster.advertise") {
        ensure!(
            with_port(other, own_port) == advertise,
            "cluster.advertise is {other:?}, not {advertise:?}; change that line, or give that address"
        );
    }
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    let is_local = host == "localhost" || ip.is_ok_and(is_loopback);
    ensure!(
        is_local || !peer.is_some_and(|peer| is_loopback(peer.ip())),
        "listen.peer is on loopback, where no other node reaches it; change or remove that line"
    );

    let everywhere = if host.starts_with('[') || is_ipv6_only(&advertise) {
        "[::]"
    } else {
        "0.0.0.0"
    };
    let mut text = old.to_owned();
    for (section, key, value) in [
        ("listen", "http", format!("{everywhere}:{HTTP_PORT}")),
        ("listen", "peer", format!("{everywhere}:{port}")),
        ("cluster", "advertise", advertise.clone()),
    ] {
        text = with_key(&text, section, key, &value)
            .with_context(|| format!("add {key} = {value:?} to [{section}] by hand"))?;
    }
    Ok((text, advertise))
}

/// Adds `port` to a name or an IP address without a port. Other text is returned unchanged.
pub(super) fn with_port(address: &str, port: u16) -> String {
    match address.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) => SocketAddr::new(ip, port).to_string(),
        Err(_) if address.contains(':') => address.to_owned(),
        Err(_) => format!("{address}:{port}"),
    }
}

/// The address of another member's peer port, from `HOST` or `HOST:PORT`.
///
/// # Errors
/// `address` is neither.
pub fn peer_address(address: &str) -> Result<String, &'static str> {
    Some(with_port(address, PEER_PORT))
        .filter(|whole| is_host_and_port(whole))
        .ok_or("must be HOST or HOST:PORT")
}

/// Adds a line for `key` unless the key is set. Returns `None` if the line would mean something
/// else, as in a file that has the section as an inline table.
fn with_key(text: &str, section: &str, key: &str, value: &str) -> Option<String> {
    let mut expected = parse(text).ok()?;
    let keys = expected.entry(section).or_insert(Table::new().into());
    if keys
        .as_table_mut()?
        .insert(key.into(), value.into())
        .is_some()
    {
        return Some(text.into());
    }
    let newline = if text.contains("\r\n") { "\r\n" } else { "\n" };
    let is_header = |line: &str| {
        toml_file::section(without_mark(line))
            .is_some_and(|name| name.eq_ignore_ascii_case(section))
    };
    let mut lines = text.split_inclusive('\n');
    let mut edited = String::new();
    let mut has_header = false;
    while !has_header && let Some(line) = lines.next() {
        edited += line;
        has_header = is_header(line);
    }
    if !edited.is_empty() && !edited.ends_with('\n') {
        edited += newline;
    }
    if !has_header {
        let gap = if edited.is_empty() { "" } else { newline };
        edited += &format!("{gap}[{section}]{newline}");
    }
    edited += &format!("{key} = \"{value}\"{newline}");
    edited.extend(lines);
    (parse(&edited).ok()? == expected).then_some(edited)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_only_ipv6_addresses_gets_ipv6_listeners() {
        let (text, _) = with_address("", "node1", |address| address == "node1:6035").unwrap();
        assert!(text.contains("peer = \"[::]:6035\""), "{text}");
    }

    #[test]
    fn missing_keys_are_added_and_every_line_is_kept() {
        for (old, address, expected) in [
            (
                "",
                "node1",
                "[listen]\npeer = \"0.0.0.0:6035\"\nhttp = \"0.0.0.0:6070\"\n\n[cluster]\nadvertise = \"node1:6035\"\n",
            ),
            (
                "\u{feff}[Cluster] # ours\r\n#advertise = 'x'\r\n[listen]\r\nhttp = ''",
                "fd00::1",
                "\u{feff}[Cluster] # ours\r\nadvertise = \"[fd00::1]:6035\"\r\n#advertise = 'x'\r\n[listen]\r\npeer = \"[::]:6035\"\r\nhttp = ''",
            ),
            (
                "listen = { peer = '10.0.0.1:7000', http = '' }",
                "a",
                "listen = { peer = '10.0.0.1:7000', http = '' }\n\n[cluster]\nadvertise = \"a:7000\"\n",
            ),
        ] {
            assert_eq!(with_address(old, address, |_| false).unwrap().0, expected);
            assert_eq!(
                with_address(expected, address, |_| false).unwrap().0,
                expected
            );
        }
    }

    #[test]
    fn what_somebody_has_set_is_never_overruled() {
        for (old, address, why) in [
            ("[cluster]\nadvertise = 'b:6035'", "a", "change that line"),
            ("[listen]\npeer = '127.0.0.1:6035'", "a", "on loopback"),
            ("listen = { mysql = '' }", "a", "to [listen] by hand"),
            ("", "a\"\n[log]", "HOST or HOST:PORT"),
            ("", "a:70000", "HOST or HOST:PORT"),
            ("", "", "HOST or HOST:PORT"),
        ] {
            let error = with_address(old, address, |_| false)
                .unwrap_err()
                .to_string();
            assert!(error.contains(why), "{old}: {error}");
        }
    }
}
