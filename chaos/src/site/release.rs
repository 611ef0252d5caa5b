//! The products and versions that a site can run, and where `deploy/test` installs them.

use std::path::Path;
use std::{env, fmt};

use anyhow::{Context as _, ensure};
use clap::ValueEnum;
use quorumsql_harness::client::Protocol;
use quorumsql_harness::installed::{debian_path, is_of_version, upgrade_programs};

use super::Host;

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Product {
    Postgresql,
    Mariadb,
    Mysql,
}

impl Product {
    fn name(self) -> &'static str {
        match self {
            Self::Postgresql => "postgresql",
            Self::Mariadb => "mariadb",
            Self::Mysql => "mysql",
        }
    }

    fn pick<T>(self, pgsql: T, mysql: T) -> T {
        if self == Self::Postgresql {
            pgsql
        } else {
            mysql
        }
    }

    pub(crate) fn protocol(self) -> Protocol {
        self.pick(Protocol::Pgsql, Protocol::Mysql)
    }

    /// The prefix of the protocol's tables and variables.
    pub(crate) fn module(self) -> &'static str {
        self.pick("pgsql", "mysql")
    }

    pub(crate) fn server_port(self) -> u16 {
        self.pick(5432, 3306)
    }

    pub(crate) fn node_port(self) -> u16 {
        self.pick(6133, 6033)
    }
}

/// An installed version of a product.
pub(crate) struct Release {
    pub(crate) product: Product,
    version: String,
    /// The directory above `bin`.
    pub(super) prefix: String,
}

impl Release {
    /// Without `version`, finds Debian's PostgreSQL or MariaDB, or MySQL 8.4.
    pub(crate) fn find(product: Product, version: Option<&str>) -> anyhow::Result<Self> {
        let programs = variable("QUORUMSQL_SITE_PROGRAMS")?;
        let is_debian_13 = debian_path("").ends_with("trixie");
        let default = match product {
            Product::Postgresql if is_debian_13 => "17",
            Product::Postgresql => "15",
            Product::Mariadb if is_debian_13 => "11.8",
            Product::Mariadb => "10.11",
            Product::Mysql => "8.4",
        };
        let version = version.unwrap_or(default).to_owned();
        let prefix = match product {
            Product::Postgresql if version == default => {
                debian_path("/usr/lib/postgresql/") + default
            }
            Product::Mariadb if version == default => debian_path("/usr"),
            Product::Mariadb if version == "11.8" => {
                variable("QUORUMSQL_NEWER_MARIADB_ROOT")? + "/usr"
            }
            _ => format!("{programs}/{}-{version}", product.name()),
        };
        ensure!(
            Path::new(&prefix).exists(),
            "{prefix} is missing; ./deploy/test --long servers installs the versions of --help"
        );
        Ok(Self {
            product,
            version,
            prefix,
        })
    }

    /// PostgreSQL 15 and 18 from conda-forge. `pg_upgrade` fails on Debian's 15.
    pub(crate) fn find_upgrade() -> anyhow::Result<[Self; 2]> {
        variable("QUORUMSQL_SITE_PROGRAMS")?;
        let [old, new] = upgrade_programs();
        ensure!(
            old != new,
            "PostgreSQL 15 is missing; ./deploy/test servers installs it with micromamba"
        );
        Ok([("15", old), ("18", new)].map(|(version, programs)| Self {
            product: Product::Postgresql,
            version: version.into(),
            prefix: programs.trim_end_matches("/bin").into(),
        }))
    }

    /// Fails if `server` runs another version.
    pub(super) async fn verify(&self, server: Host) -> anyhow::Result<()> {
        let sql = self.product.pick("SHOW server_version", "SELECT @@version");
        let reported = server.run(&["sql", sql]).await?;
        ensure!(
            is_of_version(&reported, &self.version),
            "{server} runs {reported} instead of {self}"
        );
        Ok(())
    }

    /// Whether a logical slot can survive a promotion.
    pub(crate) fn syncs_slots(&self) -> bool {
        self.product == Product::Postgresql
            && self.version.parse().is_ok_and(|major: u32| major >= 17)
    }

    /// The shell profile of a host with this release.
    pub(super) fn profile(&self) -> String {
        let Self {
            product,
            version,
            prefix,
        } = self;
        let name = product.name();
        let port = product.server_port();
        format!("version='{version}' prefix='{prefix}' port={port}\n. {name}.sh\n")
    }
}

fn variable(name: &str) -> anyhow::Result<String> {
    env::var(name).context(r#"run eval "$(./deploy/test env)" first"#)
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.product.name(), self.version)
    }
}
