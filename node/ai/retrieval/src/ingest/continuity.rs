//! Ties the cursor to the machine that its rows came from.
//!
//! One machine's data only moves forward, so a watermark that was taken there misses nothing there.
//! Any other machine, and the same server after a restart, may lack rows that were read, and may
//! have others below the watermark. So the whole table is compared again.

use std::sync::Arc;

use super::IngestError;
use super::task::Task;
use crate::config::Mode;
use crate::machine::{Choice, Machine, ReadError, Reader};

impl Task {
    /// Chooses the machine for the next pass, and makes that pass a scan unless the cursor counts
    /// there.
    pub(super) async fn choose_machine(
        &mut self,
        is_full: bool,
    ) -> Result<Arc<Reader>, IngestError> {
        let reader = self.reader()?;
        if self.reading.follower.is_some() && !reader.is_survey_due() {
            return Ok(reader);
        }
        let target_id = self.definition.source.target_id.clone();
        let target = self.rag.current().target(&target_id).cloned();
        let target = target.map_err(IngestError::Source)?;
        self.rag.accounts.admit(&target).await?;
        self.note_history();
        let former = self.index.cursor.machine.clone();
        // Leaving a machine costs a scan, unless every pass is one.
        let is_affordable = self.reading.can_afford_scan()
            || self.definition.source.watermark.mode == Mode::Hash
            || !self.reading.notice.is_empty();
        let choice = if is_full {
            Choice::Any
        } else if self.index.cursor.pass.is_none() && is_affordable {
            Choice::Fresh
        } else {
            Choice::Same
        };
        let chosen = reader.choose(former.as_ref(), choice).await;
        if let Err(ReadError::Sql(error)) = &chosen {
            self.rag.accounts.note_call(&target_id, Some(error));
        }
        let machine = chosen?;
        if !former.as_ref().is_some_and(|it| machine.continues(it)) {
            self.change_machine(former.as_ref(), machine).await?;
        }
        Ok(reader)
    }

    fn reader(&mut self) -> Result<Arc<Reader>, IngestError> {
        let target = self.definition.reader.as_ref();
        let target = target.map_err(|why| IngestError::Source(why.to_string()))?;
        let new = || Arc::new(Reader::new(target.clone(), self.rag.channel.clone()));
        Ok(self.reading.reader.get_or_insert_with(new).clone())
    }

    async fn change_machine(
        &mut self,
        former: Option<&Machine>,
        machine: Machine,
    ) -> Result<(), IngestError> {
        let source = &self.definition.source;
        let cursor = &mut self.index.cursor;
        // A position in the binary log holds on every server with the same transactions.
        let keeps_position = source.watermark.mode == Mode::Binlog
            && self.reading.is_following(cursor)
            && cursor.pass.is_none()
            && former.is_some_and(|former| machine.has_all_of(former));
        if !keeps_position && cursor.has_begun() {
            let reason = "another server answers, or the server has restarted";
            tracing::info!(
                source = source.name,
                "reads the whole table again: {reason}"
            );
            cursor.shape.clear();
        }
        cursor.machine = Some(machine);
        self.reading.interrupt();
        // The comparison looks up the store's keys, so the store needs the former machine's rows.
        if self.index.staged_keys().len() > 0 {
            self.commit().await?;
        }
        Ok(())
    }

    /// Notes in the cursor how far its machine had come when it was last read.
    pub(super) fn note_history(&mut self) {
        let latest = self.reading.reader.as_ref().and_then(|it| it.machine());
        if let (Some(noted), Some(latest)) = (&mut self.index.cursor.machine, latest)
            && latest.continues(noted)
        {
            *noted = latest;
        }
    }
}
