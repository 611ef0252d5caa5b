//! Decides what a server's ErrorResponse means for the session. [`super::error`] has the effects.

use crate::session::parts::RejectionOutcome;

/// The facts about an error and the session that receives it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ServerError {
    /// The server closes the connection after this error.
    pub(crate) is_fatal: bool,
    /// A reader has refused a request that the writer can still take.
    pub(crate) may_run_on_writer: bool,
    /// Set if a writer has refused a write.
    pub(crate) rejection: Option<RejectionOutcome>,
    /// The error answers the proxy's internal commands.
    pub(crate) is_internal: bool,
}

/// The consequence of a server's error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ErrorOutcome {
    /// The connection is lost.
    Lost,
    /// The request moves from a reader to the writer, and the client notices nothing.
    RunOnWriter,
    /// The writer has become a standby, so the session gives its connection up.
    GiveUp,
    /// The failed internal command decides what follows.
    FailCommand,
    /// The write is repeated on the next writer, and the client notices nothing.
    RunAgain,
    /// The client gets the error.
    Relay,
}

impl ServerError {
    /// Decides what the error means. The first matching arm wins.
    pub(crate) fn outcome(self) -> ErrorOutcome {
        match self.rejection {
            _ if self.is_fatal => ErrorOutcome::Lost,
            _ if self.may_run_on_writer => ErrorOutcome::RunOnWriter,
            Some(RejectionOutcome::GiveUp) => ErrorOutcome::GiveUp,
            _ if self.is_internal => ErrorOutcome::FailCommand,
            Some(RejectionOutcome::RunAgain) => ErrorOutcome::RunAgain,
            Some(RejectionOutcome::Relay) | None => ErrorOutcome::Relay,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::RejectionOutcome::{GiveUp, Relay, RunAgain};
    use super::*;

    #[test]
    fn what_a_servers_error_means() {
        for (words, rejection, expected) in [
            ("", None, ErrorOutcome::Relay),
            ("", Some(Relay), ErrorOutcome::Relay),
            ("", Some(RunAgain), ErrorOutcome::RunAgain),
            ("internal", None, ErrorOutcome::FailCommand),
            ("internal", Some(RunAgain), ErrorOutcome::FailCommand),
            ("internal", Some(GiveUp), ErrorOutcome::GiveUp),
            ("reader internal", None, ErrorOutcome::RunOnWriter),
            ("fatal reader", Some(RunAgain), ErrorOutcome::Lost),
        ] {
            let error = ServerError {
                is_fatal: words.contains("fatal"),
                may_run_on_writer: words.contains("reader"),
                rejection,
                is_internal: words.contains("internal"),
            };
            assert_eq!(error.outcome(), expected, "{error:?}");
        }
    }
}
