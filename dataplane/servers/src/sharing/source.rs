//! The interface through which the catalog's queries reach a server.

use super::accounts::{AccountKind, Accounts, Failure, Rows};

/// Runs catalog queries as the monitor or as a client: for a reader, or for a survey.
pub(super) trait CatalogSource {
    /// The name of the account.
    fn user(&self, who: AccountKind) -> &str;

    async fn query(&mut self, who: AccountKind, sql: &str) -> Result<Rows, Failure>;

    /// MySQL: the account's privileges.
    async fn grants(&mut self, who: AccountKind) -> Result<Vec<String>, Failure>;
}

impl CatalogSource for Accounts<'_> {
    fn user(&self, who: AccountKind) -> &str {
        Self::user(self, who)
    }

    async fn query(&mut self, who: AccountKind, sql: &str) -> Result<Rows, Failure> {
        Self::query(self, who, sql).await
    }

    async fn grants(&mut self, who: AccountKind) -> Result<Vec<String>, Failure> {
        Self::grants(self, who).await
    }
}
