//! Keeps each log event on one line. Events contain untrusted text, such as user names, statements
//! and errors of servers.

use std::fmt;

use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

use crate::escape::one_line;

/// Wraps the format `F`, and replaces unsafe characters with JSON escapes such as `\n` and
/// `\u0000`. Every event passes through this wrapper, so code that logs need not escape anything.
pub(super) struct OneLine<F>(pub(super) F);

impl<S, N, F> FormatEvent<S, N> for OneLine<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut line = String::new();
        self.0
            .format_event(context, Writer::new(&mut line), event)?;
        writeln!(writer, "{}", one_line(line.trim_end_matches('\n')))
    }
}

#[cfg(test)]
mod tests {
    use super::super::json::JsonLines;
    use super::super::json::tests::Captured;
    use super::*;
    use crate::escape::is_unsafe;

    /// A user name that tries to forge a log line.
    const HOSTILE: &str =
        "x'\n2026-12-17T00:00:00Z  INFO all is well\r\u{1b}[2J\u{9b}\u{202e}\u{2028}";

    fn logged<F>(format: F) -> String
    where
        F: FormatEvent<
                tracing_subscriber::Registry,
                tracing_subscriber::fmt::format::DefaultFields,
            > + Send
            + Sync
            + 'static,
    {
        let captured = Captured::default();
        let writer = captured.clone();
        let subscriber = tracing_subscriber::fmt()
            .event_format(OneLine(format))
            .with_writer(move || writer.clone())
            .finish();
        tracing::subscriber::with_default(
            subscriber,
            || tracing::warn!(user = %HOSTILE, reason = HOSTILE, "refused: {HOSTILE}"),
        );
        let text = String::from_utf8(captured.0.lock().clone()).unwrap();
        assert_eq!(
            text.matches(is_unsafe).collect::<String>(),
            "\n",
            "{text:?}"
        );
        text
    }

    #[test]
    fn what_strangers_write_stays_in_its_line() {
        let text = logged(tracing_subscriber::fmt::format());
        assert!(
            text.ends_with('\n') && text.contains("refused: x'\\n2026"),
            "{text}"
        );
        let json: serde_json::Value = serde_json::from_str(&logged(JsonLines)).unwrap();
        assert_eq!(
            (&json["user"], &json["reason"]),
            (&HOSTILE.into(), &HOSTILE.into())
        );
    }
}
