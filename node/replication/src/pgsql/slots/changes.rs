//! The operations that change a PostgreSQL server's replication slots.

use quorumsql_topology::Position;
use quorumsql_topology::promotion::SlotChange;
use quorumsql_wire::sql::quote;

use super::{AWAITED, FEEDBACK, ON, SLOT_NAME, SYNC};
use crate::error::ExecutorError;
use crate::pgsql::Pgsql;
use crate::pgsql::settings::{self, standby_name};

impl Pgsql {
    pub(in crate::pgsql) async fn change_slots(
        &mut self,
        change: &SlotChange,
    ) -> Result<(), ExecutorError> {
        let statements: Vec<_> = match change {
            SlotChange::Drop(names) => names.iter().map(|name| drop_slot(name)).collect(),
            SlotChange::Create(members) => (members.iter())
                .map(|member| create_slot(&standby_name(member)))
                .collect(),
            SlotChange::Advance(goals) => (goals.iter())
                .map(|(member, goal)| advance_slot(&standby_name(member), *goal))
                .collect(),
            SlotChange::Use(true) => {
                let name = standby_name(&self.login.server.address);
                return self.set(&[(SLOT_NAME, &name)]).await;
            }
            SlotChange::Use(false) => return self.set(&[(SLOT_NAME, "")]).await,
            SlotChange::Await(members) => {
                let names: Vec<_> = members.iter().map(standby_name).collect();
                return self.set(&[(AWAITED, &names.join(","))]).await;
            }
            SlotChange::Copy(true) => return self.start_copying().await,
            SlotChange::Copy(false) => return self.stop_copying().await,
        };
        for statement in statements {
            self.connection.rows(&statement).await?;
        }
        Ok(())
    }

    async fn start_copying(&mut self) -> Result<(), ExecutorError> {
        // A standby that an earlier build has attached names no database.
        let conninfo = self.setting("primary_conninfo").await?;
        let conninfo = settings::with_defaults(&conninfo, &self.login.account)?;
        self.set(&[("primary_conninfo", &conninfo)]).await?;
        // The order matters: a worker that starts without feedback ends, and restarts only after
        // ten seconds.
        for name in [FEEDBACK, SYNC] {
            if self.setting(name).await? != "on" {
                self.alter_system(&format!("SET {name} = '{ON}'")).await?;
                if self.setting(name).await? != "on" {
                    return Err(ExecutorError::IneffectiveSetting(name.into()));
                }
            }
        }
        Ok(())
    }

    async fn stop_copying(&mut self) -> Result<(), ExecutorError> {
        for name in self.own_copy_settings().await? {
            self.alter_system(&format!("RESET {name}")).await?;
        }
        Ok(())
    }

    async fn alter_system(&mut self, action: &str) -> Result<(), ExecutorError> {
        self.is_reloaded = false;
        let statement = format!("ALTER SYSTEM {action}");
        self.connection.execute(&statement).await?;
        self.reload_if_due().await
    }
}

/// The statement that drops a slot. The check for recovery protects the logical slots of a standby
/// that was promoted since its inspection.
fn drop_slot(name: &str) -> String {
    format!(
        "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots \
         WHERE slot_name = {} AND NOT active AND (slot_type = 'physical' OR pg_is_in_recovery())",
        quote::pgsql_string(name)
    )
}

fn create_slot(name: &str) -> String {
    format!(
        "SELECT pg_create_physical_replication_slot('{name}', pg_is_in_recovery()) \
         WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = '{name}')"
    )
}

/// The statement that advances a standby's slot. On a primary only the member may move its slot,
/// because consumers rely on the position.
fn advance_slot(name: &str, goal: u64) -> String {
    let goal = Position::Lsn(goal);
    format!(
        "SELECT pg_replication_slot_advance(slot_name, '{goal}') FROM pg_replication_slots \
         WHERE slot_name = '{name}' AND NOT active AND restart_lsn < '{goal}' AND pg_is_in_recovery()"
    )
}
