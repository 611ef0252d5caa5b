//! The password of the account `admin`. `init` creates the password and stores it in the node's
//! data directory, where `ctl` and `token` read it.

use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::own_file;
use crate::user_file;

const MAX_FILE_BYTES: usize = 1 << 20;
/// Bytes of randomness in a password that `init` makes.
const RANDOM_BYTES: usize = 18;

/// The file in which a node that ran `init` stores the password.
pub fn kept_at(data_dir: &Path) -> PathBuf {
    data_dir.join("admin-password")
}

/// Reads a password file, without trailing blanks and line ends.
pub fn read(file: &Path) -> anyhow::Result<String> {
    let text = user_file::read(file, MAX_FILE_BYTES)
        .and_then(user_file::require_utf8)
        .with_context(|| format!("cannot read {}", file.display()))?;
    Ok(text.trim_ascii_end().to_owned())
}

/// The password that `init` stored in `data_dir`; `None` on nodes that have joined.
pub fn kept(data_dir: &Path) -> anyhow::Result<Option<String>> {
    let file = kept_at(data_dir);
    // Do not use `read`, which trims blanks: every byte that `keep` wrote is part of the password.
    match own_file::read_to_string(&file) {
        Ok(text) => Ok(Some(text.trim_end_matches(['\r', '\n']).to_owned())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", file.display())),
    }
}

/// The password for a new cluster: the content of `file`, or else a random password.
pub fn choose(file: Option<&Path>) -> anyhow::Result<String> {
    let Some(file) = file else {
        let mut random = [0; RANDOM_BYTES];
        getrandom::fill(&mut random)
            .map_err(|error| anyhow::anyhow!("no random bytes: {error}"))?;
        return Ok(URL_SAFE_NO_PAD.encode(random));
    };
    let password = read(file)?;
    anyhow::ensure!(
        !password.is_empty(),
        "{} is empty: the admin account needs a password",
        file.display()
    );
    anyhow::ensure!(
        !password.contains([';', '\n', '\r'])
            && !password.starts_with('*')
            && password.trim() == password,
        "{}: an admin password has one line without `;`, without blanks at its ends, and does not begin with `*`, which marks a hash",
        file.display()
    );
    Ok(password)
}

/// Stores the password for `ctl --config` and `token --config`, readable only by the node's user.
pub fn keep(data_dir: &Path, password: &str) -> anyhow::Result<()> {
    let target = kept_at(data_dir);
    if let Err(error) = fs::remove_file(&target)
        && error.kind() != ErrorKind::NotFound
    {
        return Err(error).with_context(|| format!("cannot replace {}", target.display()));
    }
    let written = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&target)
        .and_then(|mut file| {
            file.write_all(password.as_bytes())?;
            file.write_all(b"\n")?;
            file.sync_all()?;
            own_file::open(data_dir)?.sync_all()
        });
    written.with_context(|| format!("cannot write {}", target.display()))
}

/// A warning for the log if `credentials` has the well-known default password, which clusters from
/// earlier builds may still use.
pub fn weakness(credentials: &str) -> Option<&'static str> {
    credentials.split(';').any(|account| account.trim() == "admin:admin").then_some(
        "the admin account has the well-known password `admin`: whoever can connect from this machine, also through a balancer on it, can \
         change everything. Change it: SET admin-admin_credentials = 'admin:…'; LOAD ADMIN VARIABLES TO RUNTIME; SAVE ADMIN VARIABLES TO DISK",
    )
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_new_password_is_random_and_kept_for_its_owner_alone() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(kept(directory.path()).unwrap(), None);
        let password = choose(None).unwrap();
        let other = choose(None).unwrap();
        assert!(password.len() == 24 && password != other);
        for password in [&other, &password] {
            keep(directory.path(), password).unwrap();
        }
        assert_eq!(kept(directory.path()).unwrap(), Some(password));
        assert_eq!(
            fs::metadata(kept_at(directory.path()))
                .unwrap()
                .permissions()
                .mode()
                & 0o777,
            0o600
        );
    }

    #[test]
    fn a_given_password_must_fit_into_the_list_of_accounts() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("given");
        for (content, good) in [
            ("admin\n", true),
            ("a:b c", true),
            ("", false),
            ("\n", false),
            ("a;b", false),
            ("a\nb", false),
            ("*AB", false),
            (" a", false),
            ("\u{feff}\r\n", false),
        ] {
            fs::write(&file, content).unwrap();
            assert_eq!(choose(Some(&file)).is_ok(), good, "{content:?}");
        }
    }

    #[test]
    fn the_well_known_password_is_pointed_out() {
        for (credentials, weak) in [
            ("admin:admin", true),
            ("ops:x; admin:admin", true),
            ("admin:adminx", false),
            ("", false),
        ] {
            assert_eq!(weakness(credentials).is_some(), weak, "{credentials}");
        }
    }
}
