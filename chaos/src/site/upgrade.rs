//! A second side for a cutover: an upgraded copy of the servers, which follows them logically.

use super::{NEW_SERVERS, Release, SERVERS, SPARE, Site, prepare_server};

/// The connection limit of the databases on the side that serves.
pub(crate) const CONNECTION_LIMIT: &str = "150";

impl Site {
    /// Builds the new side with its first backup, and adds its rows. The spare host is upgraded too.
    pub(crate) async fn add_new_side(&mut self, release: &Release) -> anyhow::Result<()> {
        let writer = self.wait_writer().await?;
        let [primary, replicas @ ..] = NEW_SERVERS;
        for server in NEW_SERVERS {
            self.network.add(server, &release.profile()).await?;
        }
        SPARE.write("profile", &release.profile())?;
        for server in NEW_SERVERS.into_iter().chain([SPARE]) {
            prepare_server(server, &self.authority).await?;
        }
        for server in SERVERS {
            server.call(&["admit_sides"]).await?;
        }
        writer.call(&["publish", CONNECTION_LIMIT]).await?;
        primary.write("profile", &self.release.profile())?;
        primary.call(&["fork", writer.0]).await?;
        primary.write("profile", &release.profile())?;
        primary.call(&["upgrade", &self.release.prefix]).await?;
        primary.call(&["admit_sides"]).await?;
        primary.call(&["follow", writer.0, "false"]).await?;
        primary.call(&["back_up"]).await?;
        for replica in replicas {
            replica.call(&["clone", primary.0]).await?;
            replica.call(&["admit_sides"]).await?;
        }
        let rows = NEW_SERVERS.map(|server| format!("(10, '{server}', 5432, 1)"));
        let sql = format!(
            "REPLACE INTO pgsql_servers (hostgroup_id, hostname, port, use_ssl) VALUES {}; \
             LOAD PGSQL SERVERS TO RUNTIME",
            rows.join(", ")
        );
        self.cluster.execute(&sql).await?;
        self.servers.extend(NEW_SERVERS);
        self.heal().await
    }
}
