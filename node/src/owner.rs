//! Runs every command that opens a node's data directory as that directory's owner. The node could
//! not use files that another user had made there.
//!
//! ```text
//! the owner ────► runs the command
//! root ─────────► opens the files that the command line names ─► repeats the command as the owner
//! anybody else ─► is refused
//! ```
//!
//! A [`NodeCommand`] gets its [`NodeConfig`], and so the directory's path, only from this module.
//! `clippy.toml` keeps other commands from loading a [`NodeConfig`].

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{Seek as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, bail};
use quorumsql_host::config::{BootstrapEdit, DEFAULT_FILE, NodeConfig, StagedEdit, served};
use quorumsql_host::{admin_password, own_file};
use rustix::fs::{Access, MemfdFlags};

use crate::cli::{NodeCommand, RecoveryCommand};
use crate::served_file;

const ROOT: u32 = 0;
/// The most entries of a data directory that are searched for another user's files.
const MAX_ENTRIES: usize = 10_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Owner {
    user: u32,
    group: u32,
}

/// The node's user, as far as the file system shows.
#[derive(Clone, Copy, Debug)]
enum Ownership {
    /// The owner of `state.db`, or of the directory before that file exists.
    Directory(Owner),
    /// The data directory is missing, or is empty and belongs to root, as a new volume does.
    Unclaimed {
        /// The owner of the directory, or of its nearest ancestor that exists.
        nearest: Owner,
        /// The package's user, if the command uses the package's bootstrap file.
        service: Option<Owner>,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Decision {
    Proceed,
    RepeatAs(Owner),
    /// Root creates the directory for this owner, and then repeats the command.
    GiveTo(Owner),
    Refuse(Owner),
}

/// Calls `answer` in this process, or repeats the command as the directory's owner. The
/// bootstrap file changes only if the command succeeds.
pub(crate) fn run(
    command: &NodeCommand,
    answer: impl FnOnce(&NodeConfig) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let file = bootstrap_file(command)?;
    let (config, staged) = load(command, file.as_deref())?;
    let data_dir = std::path::absolute(&config.node.data_dir)?;
    let ownership = Ownership::of(&data_dir, file.as_deref())?;
    let other = match decide(rustix::process::geteuid().as_raw(), ownership) {
        Decision::Proceed => None,
        Decision::RepeatAs(owner) => Some(owner),
        Decision::GiveTo(owner) => {
            fs::create_dir_all(&data_dir)
                .and_then(|()| lchown(&data_dir, Some(owner.user), Some(owner.group)))
                .with_context(|| format!("cannot create {}", data_dir.display()))?;
            Some(owner)
        }
        Decision::Refuse(Owner { user, .. }) => bail!(
            "{} belongs to the user with id {user}: run the command as that user, or as root",
            data_dir.display()
        ),
    };
    if let Some(owner) = other {
        let mut again = repeat_as(owner, command)?;
        let failed = || {
            let user = owner.user;
            let directory = data_dir.display();
            format!("cannot run as the user with id {user}, who owns {directory}")
        };
        if staged.is_none() {
            // The process keeps its id, so signals reach the command.
            return Err(again.exec()).with_context(failed);
        }
        let status = again.status().with_context(failed)?;
        if !status.success() {
            drop(staged);
            // The other process has printed the error.
            std::process::exit(status.code().with_context(|| status.to_string())?);
        }
    } else {
        answer(&config).inspect_err(|_| {
            if let Some(advice) = foreign_file_advice(&data_dir) {
                eprintln!("note: {advice}");
            }
        })?;
    }
    if let Some(staged) = staged {
        let file = staged.save()?;
        let address = config.advertise();
        if config.cluster.advertise.is_empty() {
            eprintln!("{} is the node's new configuration file", file.display());
        } else {
            eprintln!("{} advertises {address}", file.display());
        }
    }
    Ok(())
}

/// Names an entry of the data directory that belongs to another user and that this process cannot
/// change, and gives the fix. Such an entry may be harmless, so it does not prevent a start.
pub(crate) fn foreign_file_advice(data_dir: &Path) -> Option<String> {
    let user = rustix::process::geteuid().as_raw();
    let (path, owner) = find_foreign_file(data_dir, user)?;
    Some(format!(
        "{} belongs to the user with id {owner}, and this process cannot change it. If the node \
         runs as the user with id {user}, run as root: chown -R {user} {}",
        path.display(),
        data_dir.join("").display()
    ))
}

/// The bootstrap file, unless it is the default one. A served file stands for its node's.
fn bootstrap_file(command: &NodeCommand) -> anyhow::Result<Option<PathBuf>> {
    match command {
        NodeCommand::Run(args) => served_file::bootstrap_file(args),
        _ => Ok(command.bootstrap_file().map(served::resolve)),
    }
}

#[expect(clippy::disallowed_methods, reason = "`run` checks the owner next")]
fn load(
    command: &NodeCommand,
    file: Option<&Path>,
) -> anyhow::Result<(NodeConfig, Option<StagedEdit>)> {
    if matches!(command, NodeCommand::Run(args) if args.inherit_config) {
        return Ok((quorumsql_host::channel::first_message()?, None));
    }
    if let NodeCommand::Run(args) = command
        && let Some(served) = &args.file
    {
        let config = served_file::node_config(served, args.accept_findings, file)?;
        return Ok((config, None));
    }
    let member = command.new_member();
    let address = member.and_then(|member| member.advertise.as_ref());
    let edit = match (address, command) {
        (Some(address), _) => Some(BootstrapEdit::advertise(file, address)?),
        (None, NodeCommand::Init(_)) => BootstrapEdit::first(file)?,
        (None, _) => None,
    };
    let Some(edit) = edit else {
        return Ok((NodeConfig::load(file)?, None));
    };
    let staged = if member.is_some_and(|member| member.for_root) {
        None
    } else if file.is_none() && address.is_none() {
        // A container may have a read-only /etc, and `run` needs no default file.
        edit.stage().unwrap_or_else(|error| {
            eprintln!("note: {error:#}");
            None
        })
    } else {
        edit.stage()?
    };
    Ok((edit.config, staged))
}

impl Owner {
    fn of(path: &Path) -> Option<Self> {
        Some(Self::from(&path.metadata().ok()?))
    }
}

impl From<&fs::Metadata> for Owner {
    fn from(metadata: &fs::Metadata) -> Self {
        Self {
            user: metadata.uid(),
            group: metadata.gid(),
        }
    }
}

impl Ownership {
    /// Finds the owner of `data_dir`, which must be an absolute path.
    fn of(data_dir: &Path, bootstrap_file: Option<&Path>) -> anyhow::Result<Self> {
        // A node that has always run as root may live in another user's directory, so the owner of
        // `state.db` decides. If that file is a link, the link's own owner counts.
        if let Ok(tables) = data_dir.join("state.db").symlink_metadata() {
            return Ok(Self::Directory(Owner::from(&tables)));
        }
        // Root must not give away the target of a link that another user may have made.
        let is_empty = !data_dir.is_symlink() && entries(data_dir).next().is_none();
        if let Some(owner) = Owner::of(data_dir)
            && !(owner.user == ROOT && is_empty && data_dir.is_dir())
        {
            return Ok(Self::Directory(owner));
        }
        let nearest = data_dir.ancestors().find_map(Owner::of);
        let packaged = Path::new(DEFAULT_FILE);
        let is_packaged = bootstrap_file.is_none_or(|file| file == packaged);
        let directory = packaged.parent().filter(|_| is_packaged);
        Ok(Self::Unclaimed {
            nearest: nearest.with_context(|| format!("cannot reach {}", data_dir.display()))?,
            service: directory.and_then(Owner::of),
        })
    }
}

fn decide(user: u32, ownership: Ownership) -> Decision {
    match ownership {
        // Root's files in the directory are reported later, with the fix.
        Ownership::Directory(owner) if owner.user == user || owner.user == ROOT => {
            Decision::Proceed
        }
        Ownership::Directory(owner) if user == ROOT => Decision::RepeatAs(owner),
        Ownership::Directory(owner) => Decision::Refuse(owner),
        Ownership::Unclaimed { .. } if user != ROOT => Decision::Proceed,
        Ownership::Unclaimed { nearest, .. } if nearest.user != ROOT => Decision::RepeatAs(nearest),
        Ownership::Unclaimed { service, .. } => service
            .filter(|service| service.user != ROOT)
            .map_or(Decision::Proceed, Decision::GiveTo),
    }
}

/// This process's command line, for `owner`. The owner may be unable to read a file that the command
/// line names, so root opens the file and passes it as standard input.
fn repeat_as(owner: Owner, command: &NodeCommand) -> anyhow::Result<Command> {
    let mut words = std::env::args_os();
    let mut again = Command::new("/proc/self/exe");
    // A restart looks for the new binary under this name.
    again.arg0(words.next().unwrap_or_default());
    again.uid(owner.user).gid(owner.group);
    let mut words: Vec<_> = words.collect();
    let options_end = words.iter().position(|word| word == "--");
    let mut add_flag = || words.insert(options_end.unwrap_or(words.len()), "--for-root".into());
    match command {
        NodeCommand::Init(args) => {
            let password = admin_password::choose(args.admin_password_file.as_deref())?;
            again.stdin(in_memory(&password)?);
            add_flag();
        }
        NodeCommand::Join(_) => add_flag(),
        NodeCommand::Recovery(RecoveryCommand::Restore { file, .. }) => {
            let backup = own_file::open(file).with_context(|| file.display().to_string())?;
            again.stdin(backup);
            add_flag();
        }
        _ => {}
    }
    again.args(words);
    Ok(again)
}

fn in_memory(text: &str) -> std::io::Result<File> {
    let mut file = File::from(rustix::fs::memfd_create("input", MemfdFlags::CLOEXEC)?);
    file.write_all(text.as_bytes())?;
    file.rewind()?;
    Ok(file)
}

/// Finds another user's unusable file, and returns the path and the owner. Searches the upper
/// levels first, and follows no link below `data_dir`.
fn find_foreign_file(data_dir: &Path, user: u32) -> Option<(PathBuf, u32)> {
    let mut queue = VecDeque::from([(data_dir.to_owned(), data_dir.metadata().ok()?)]);
    let mut entries_left = MAX_ENTRIES;
    while let Some((path, metadata)) = queue.pop_front() {
        let is_usable = || rustix::fs::access(&path, Access::READ_OK | Access::WRITE_OK).is_ok();
        if metadata.uid() != user && !metadata.is_symlink() && !is_usable() {
            return Some((path, metadata.uid()));
        }
        if !metadata.is_dir() {
            continue;
        }
        for entry in entries(&path).take(entries_left) {
            entries_left -= 1;
            queue.extend(entry.metadata().map(|metadata| (entry.path(), metadata)));
        }
    }
    None
}

/// Lists a directory without `lost+found`, which the top directory of every volume has.
fn entries(directory: &Path) -> impl Iterator<Item = fs::DirEntry> {
    let all = fs::read_dir(directory).into_iter().flatten().flatten();
    all.filter(|entry| entry.file_name() != "lost+found")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_owner_works_in_a_data_directory() {
        use Decision::{GiveTo, Proceed, Refuse, RepeatAs};
        use Ownership::Directory;
        let [root, node, other] = [ROOT, 100, 200].map(|user| Owner { user, group: user });
        let unclaimed = |nearest, service| Ownership::Unclaimed { nearest, service };
        for (caller, ownership, decision) in [
            (node, Directory(node), Proceed),
            (root, Directory(root), Proceed),
            (node, Directory(root), Proceed),
            (root, Directory(node), RepeatAs(node)),
            (other, Directory(node), Refuse(node)),
            (other, unclaimed(root, Some(node)), Proceed),
            (root, unclaimed(node, None), RepeatAs(node)),
            (root, unclaimed(root, Some(node)), GiveTo(node)),
            (root, unclaimed(root, Some(root)), Proceed),
            (root, unclaimed(root, None), Proceed),
        ] {
            let decided = decide(caller.user, ownership);
            assert_eq!(decided, decision, "{caller:?} {ownership:?}");
        }
    }
}
