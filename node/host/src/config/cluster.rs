//! The seeds of `[cluster]`, and the secret that the seeds share.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use super::advertise::{PEER_PORT, with_port};
use super::listeners::is_host_and_port;
use super::{ClusterSection, ConfigError};
use crate::admin_password;

/// The allowed number of seeds. With one seed, a lost disk would look like a first start, and two
/// seeds tolerate no failure.
const SEEDS: RangeInclusive<usize> = 3..=9;
/// The shortest secret. Anybody who reaches the peer port can test guesses of the secret offline.
const MIN_SECRET_CHARACTERS: usize = 32;

impl ClusterSection {
    /// The addresses in `seeds`, each with its port.
    pub fn seed_addresses(&self) -> Vec<String> {
        let addresses = self.seeds.split(';').map(str::trim);
        addresses
            .filter(|address| !address.is_empty())
            .map(|address| with_port(address, PEER_PORT))
            .collect()
    }

    /// Reads `secret_file`, without surrounding blanks.
    pub fn read_secret(&self) -> Result<String, ConfigError> {
        let wrong = |message| ConfigError::value("cluster.secret_file", message);
        let secret =
            admin_password::read(&self.secret_file).map_err(|e| wrong(format!("{e:#}")))?;
        let secret = secret.trim();
        if secret.chars().count() < MIN_SECRET_CHARACTERS || secret.contains('\n') {
            return Err(wrong(format!(
                "{} must hold one line of at least {MIN_SECRET_CHARACTERS} random characters, such as that of `openssl rand -hex 32`",
                self.secret_file.display()
            )));
        }
        Ok(secret.to_owned())
    }

    /// Checks the section. `advertise` is this node's address.
    pub(super) fn check(&self, advertise: &str) -> Result<(), ConfigError> {
        let wrong = |message: &str| Err(ConfigError::value("cluster.seeds", message));
        let seeds = self.seed_addresses();
        let [has_secret, has_password] =
            [&self.secret_file, &self.admin_password_file].map(|file| !file.as_os_str().is_empty());
        if seeds.is_empty() {
            return if has_secret || has_password {
                wrong("is empty, so secret_file and admin_password_file would have no effect")
            } else {
                Ok(())
            };
        }
        if !seeds.iter().all(|seed| is_host_and_port(seed)) {
            return wrong("must be HOST or HOST:PORT, several separated by `;`");
        }
        if BTreeSet::from_iter(&seeds).len() < seeds.len() {
            return wrong("names an address twice");
        }
        if !SEEDS.contains(&seeds.len()) {
            return wrong("must name 3 to 9 nodes");
        }
        if !seeds.iter().any(|seed| seed == advertise) {
            return wrong(&format!(
                "must name this node as it is advertised: {advertise}"
            ));
        }
        if !has_secret {
            return wrong("needs cluster.secret_file");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_that_could_form_two_clusters_are_refused() {
        let check = |seeds: &str, secret_file: &str| {
            let section = ClusterSection {
                seeds: seeds.into(),
                secret_file: secret_file.into(),
                ..Default::default()
            };
            section.check("a:1").map_err(|error| error.to_string())
        };
        assert_eq!(check("", ""), Ok(()));
        assert_eq!(check("c; a:1;\n[::1]:1;", "s"), Ok(()));
        for (seeds, secret_file, why) in [
            ("a:1", "s", "3 to 9"),
            ("a:1;b:1;b:1", "s", "twice"),
            ("a:1;b;b:6035", "s", "twice"),
            ("b:1;c:1;d:1", "s", "as it is advertised: a:1"),
            ("a:1,b:1,c:1", "s", "separated by `;`"),
            ("a:1;b:1;c:1", "", "needs cluster.secret_file"),
            ("", "s", "no effect"),
        ] {
            let error = check(seeds, secret_file).unwrap_err();
            assert!(error.contains(why), "{seeds}: {error}");
        }
    }
}
