//! Sets the servers up as in production: verified TLS, optional grants, and on PostgreSQL a slow
//! archive and slots.

use std::fs;
use std::time::Duration;

use quorumsql_harness::certificates::{Authority, Files, Validity};
use quorumsql_harness::installed::give_to_server;
use quorumsql_harness::own_file;
use quorumsql_harness::servers::{ManagedServer, Product};

/// The first PostgreSQL that copies logical slots to standbys.
const SLOT_SYNC_VERSION: u32 = 170_000;

/// The certificate and the archive that the servers share.
pub(super) struct Production {
    product: Product,
    files: Files,
}

impl Production {
    pub(super) fn new(product: Product) -> anyhow::Result<Self> {
        let (files, authority) = (Files::default(), Authority::new("databases"));
        let certified = authority.issue(&["database"], Validity::Long);
        files.write("ca.pem", &authority.pem);
        files.write("cert.pem", &certified.certificate);
        files.write("key.pem", &certified.key);
        if product == Product::Postgres {
            files.give_to_server("key.pem");
            fs::create_dir(files.path().join("archive"))?;
            let archive = files.path().join("archive").display().to_string();
            give_to_server(&archive);
        }
        let production = Self { product, files };
        production.set_archive_delay(Duration::ZERO);
        Ok(production)
    }

    /// The time that the archive takes for each file, also to say that it lacks one.
    pub(super) fn set_archive_delay(&self, delay: Duration) {
        self.files.write("delay", &delay.as_secs_f32().to_string());
    }

    /// For `failover_domains.replication_options`.
    pub(super) fn replication_options(&self) -> String {
        let ca = self.files.path().join("ca.pem").display().to_string();
        match self.product {
            Product::Postgres => format!("sslmode=verify-full sslrootcert={ca}"),
            Product::MariaDb | Product::Mysql => {
                format!("SOURCE_SSL=1, SOURCE_SSL_CA='{ca}', SOURCE_SSL_VERIFY_SERVER_CERT=1")
            }
        }
    }

    /// Takes effect at the server's next start. The executor's account then works only with TLS.
    pub(super) fn configure(&self, server: &mut ManagedServer) -> anyhow::Result<()> {
        let files = self.files.path().display();
        if self.product != Product::Postgres {
            let options = ["ca", "cert", "key"].map(|it| format!("--ssl-{it}={files}/{it}.pem"));
            server.add_options(&options);
            let admin = match self.product {
                Product::MariaDb => "CONNECTION ADMIN",
                _ => "CONNECTION_ADMIN",
            };
            server.query(&format!(
                "SET sql_log_bin = 0; ALTER USER executor REQUIRE SSL; \
                 GRANT PROCESS, {admin} ON *.* TO executor; CREATE USER report IDENTIFIED BY 'report'; \
                 GRANT SELECT, LOCK TABLES, RELOAD ON *.* TO report"
            ));
            return Ok(());
        }
        let (wait, copy) = (
            format!("sleep $(cat {files}/delay)"),
            format!("{files}/archive/%f"),
        );
        let settings = format!(
            "ssl = on\nssl_cert_file = '{files}/cert.pem'\nssl_key_file = '{files}/key.pem'\n\
             wal_level = logical\nmax_slot_wal_keep_size = 1GB\narchive_mode = on\n\
             wal_retrieve_retry_interval = 500ms\n\
             archive_command = '{wait}; gzip -1 < %p > {copy}.$$ && mv {copy}.$$ {copy}'\n\
             restore_command = '{wait}; test -e {copy} && gunzip < {copy} > %p'\n"
        );
        let refusals =
            "hostnossl all executor all reject\nhostnossl replication executor all reject\n";
        for (name, before, after) in [
            ("postgresql.conf", "", settings.as_str()),
            ("pg_hba.conf", refusals, ""),
        ] {
            let path = server.data().join(name);
            let text = own_file::read_to_string(&path)?;
            fs::write(path, format!("{before}{text}{after}"))?;
        }
        Ok(())
    }

    /// Makes the accounts and tables that replication spreads. Returns whether logical slots survive.
    pub(super) fn prepare_primary(&self, primary: &ManagedServer) -> bool {
        if self.product != Product::Postgres {
            return false;
        }
        let version = primary.query("SHOW server_version_num").parse::<u32>();
        let syncs_slots = version.is_ok_and(|version| version >= SLOT_SYNC_VERSION);
        let parameters = if syncs_slots {
            ", sync_replication_slots, synchronized_standby_slots, hot_standby_feedback"
        } else {
            ""
        };
        primary.query(&format!(
            "GRANT pg_signal_backend TO executor; \
             GRANT ALTER SYSTEM ON PARAMETER primary_slot_name{parameters} TO executor; \
             CREATE ROLE report LOGIN REPLICATION PASSWORD 'report' IN ROLE pg_read_all_data; \
             CREATE TABLE sales (amount INT)"
        ));
        syncs_slots
    }

    /// Makes a replica follow the first primary with TLS, as before the domain is managed.
    pub(super) fn follow(&self, replica: &ManagedServer, port: u16) {
        replica.follow("database", port);
        if self.product == Product::MariaDb {
            replica.query("STOP SLAVE; CHANGE MASTER TO MASTER_SSL = 1; START SLAVE");
        }
    }
}
