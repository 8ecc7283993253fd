//! Sets up logging to standard error: human-readable on a terminal, and one JSON object per line otherwise.

mod queue;

use std::{
    fmt,
    io::{self, IsTerminal},
    sync::{Arc, LazyLock, OnceLock},
    time::Duration,
};

use prometheus_client::metrics::counter::Counter;
use tracing_subscriber::{
    EnvFilter,
    field::RecordFields,
    filter::ParseError,
    fmt::{
        FormatFields, MakeWriter,
        format::{DefaultFields, Writer},
    },
    layer::{Filter, Layer, SubscriberExt},
    registry::Registry,
    reload,
    util::SubscriberInitExt,
};

use self::queue::LogQueue;
use crate::{
    config::{LogFormat, LogSettings, key::LOG_VARIABLE},
    terminal_text::{escape_json, single_line},
};

/// The environment variable that overrides the configured log filter. Example values: `info`, `debug`,
/// `info,carrack_raft=debug`.
pub const FILTER_VARIABLE: &str = LOG_VARIABLE;

/// An error from setting up or reconfiguring logging.
#[derive(Debug, thiserror::Error)]
pub enum LogsError {
    /// The log filter is invalid.
    #[error(
        "`{filter}` is not a valid log filter: expected a level such as `info`, or directives such as \
         `info,carrack_raft=debug`"
    )]
    BadFilter { filter: String, source: ParseError },
    /// This process already has a global `tracing` subscriber.
    #[error("logging is already initialized")]
    AlreadySet(#[source] tracing_subscriber::util::TryInitError),
    #[error("cannot start the thread that writes the log")]
    Thread(#[source] io::Error),
    /// The filter cannot be changed, because logging has not been initialized.
    #[error("logging is not initialized")]
    NotSet,
}

/// Handle for replacing this process's log filter at runtime.
static FILTER: OnceLock<reload::Handle<EnvFilter, Registry>> = OnceLock::new();
static QUEUE: OnceLock<Arc<LogQueue>> = OnceLock::new();
/// The number of log lines that this process has dropped.
pub(super) static DROPPED_LINES: LazyLock<Counter> = LazyLock::new(Counter::default);
/// How long an exiting process waits for the reader of standard error.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// Initializes logging for the process. Call it only once. `variable` is the value of [`FILTER_VARIABLE`].
pub fn init(settings: &LogSettings, variable: Option<&str>) -> Result<(), LogsError> {
    // An empty variable counts as unset, as in `config show`. As a filter, it would hide every warning.
    let variable = variable.filter(|text| !text.trim().is_empty());

    let format = resolve(settings.format, io::stderr().is_terminal());
    let (filter, handle) = reload::Layer::new(filter(variable.unwrap_or(&settings.level))?);
    let queue = LogQueue::start(io::stderr(), DROPPED_LINES.clone()).map_err(LogsError::Thread)?;
    let layer = layer(format, filter, queue.clone());
    tracing_subscriber::registry().with(layer).try_init().map_err(LogsError::AlreadySet)?;

    FILTER.get_or_init(|| handle);
    QUEUE.get_or_init(|| queue);
    Ok(())
}

/// Waits for the queued log lines to be written. Call it before the process exits.
pub fn flush() {
    if let Some(queue) = QUEUE.get() {
        queue.wait_until_empty(FLUSH_TIMEOUT);
    }
}

/// Replaces the log filter at runtime.
pub fn set_level(level: &str) -> Result<(), LogsError> {
    let filter = filter(level)?;
    match FILTER.get().map(|handle| handle.reload(filter)) {
        Some(Ok(())) => Ok(()),
        Some(Err(_)) | None => Err(LogsError::NotSet),
    }
}

fn filter(text: &str) -> Result<EnvFilter, LogsError> {
    let filter = EnvFilter::builder().parse(text);
    let filter = filter.map_err(|source| LogsError::BadFilter { filter: text.into(), source })?;

    // Silence two libraries unless the filter names them. `cryptoki` logs each unknown HSM mechanism as an error.
    // `rustls_platform_verifier` repeats, in Debug format, TLS errors that carrack reports itself.
    let silenced = [PKCS11, "rustls_platform_verifier"].into_iter().filter(|target| !text.contains(target));
    Ok(silenced.filter_map(|target| format!("{target}=off").parse().ok()).fold(filter, EnvFilter::add_directive))
}

/// The log target of the PKCS#11 library that carrack uses for HSMs.
const PKCS11: &str = "cryptoki";

/// Resolves the `Auto` log format to human-readable text on a terminal, and to JSON otherwise.
fn resolve(format: LogFormat, is_terminal: bool) -> LogFormat {
    match format {
        LogFormat::Auto if is_terminal => LogFormat::Pretty,
        LogFormat::Auto => LogFormat::Json,
        chosen => chosen,
    }
}

fn layer<W>(
    format: LogFormat,
    filter: impl Filter<Registry> + Send + Sync + 'static,
    writer: W,
) -> Box<dyn Layer<Registry> + Send + Sync>
where
    W: for<'a> MakeWriter<'a> + Send + Sync + 'static,
{
    let lines = tracing_subscriber::fmt::layer();
    match format {
        LogFormat::Json => {
            let lines = lines.with_writer(EscapedJson(writer)).json();
            lines.flatten_event(true).with_current_span(true).with_filter(filter).boxed()
        }
        LogFormat::Auto | LogFormat::Pretty => {
            lines.with_writer(writer).compact().fmt_fields(SanitizedFields).with_filter(filter).boxed()
        }
    }
}

/// A field formatter that keeps the message and fields of an event or span on one line.
struct SanitizedFields;

impl<'writer> FormatFields<'writer> for SanitizedFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'writer>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&single_line(&text))
    }
}

/// A log writer that escapes the characters that JSON allows in strings but a terminal interprets.
struct EscapedJson<W>(W);

impl<'a, W: MakeWriter<'a>> MakeWriter<'a> for EscapedJson<W> {
    type Writer = EscapedJson<W::Writer>;

    fn make_writer(&'a self) -> Self::Writer {
        EscapedJson(self.0.make_writer())
    }
}

impl<W: io::Write> io::Write for EscapedJson<W> {
    /// The subscriber writes each event in one call, so `event` never ends inside a character.
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        self.0.write_all(escape_json(&String::from_utf8_lossy(event)).as_bytes())?;
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;

    use super::*;

    #[derive(Clone, Default)]
    struct Written(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Written {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn lines_of(format: LogFormat, level: &str) -> String {
        capture(format, level, || {
            crate::log::info!(node = 3, "a server joined");
            tracing::debug!("unimportant");
        })
    }

    fn capture(format: LogFormat, level: &str, log: impl FnOnce()) -> String {
        let written = Written::default();
        let sink = written.clone();
        let filter = filter(level).unwrap();
        let subscriber = tracing_subscriber::registry().with(layer(format, filter, move || sink.clone()));

        tracing::subscriber::with_default(subscriber, log);
        let bytes = written.0.lock().clone();
        String::from_utf8(bytes).unwrap()
    }

    #[test]
    fn json_lines_have_top_level_fields() {
        let text = lines_of(LogFormat::Json, "info");
        assert_eq!(text.lines().count(), 1);
        let line: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert_eq!((&line["level"], &line["message"]), (&"INFO".into(), &"a server joined".into()));
        assert_eq!(line["node"], 3);
        assert_eq!(line["target"], "carrack::telemetry::logs::tests");
    }

    #[test]
    fn messages_fields_and_spans_cannot_forge_or_reorder_lines() {
        let text = "a\nERROR b\u{202e}\u{2028}\u{9b}";
        let log = || tracing::info_span!("request", path = %text).in_scope(|| tracing::info!(name = %text, "{text}"));

        let [pretty, json] = [LogFormat::Pretty, LogFormat::Json].map(|format| capture(format, "info", log));

        for output in [&pretty, &json] {
            assert!(output.is_ascii() && output.lines().count() == 1, "{output:?}");
            assert!(output.matches(r"a\nERROR b").count() >= 3, "{output:?}");
        }
        let line: serde_json::Value = serde_json::from_str(&json).unwrap();
        assert_eq!([&line["message"], &line["name"], &line["span"]["path"]], [text; 3]);
    }

    #[test]
    fn filter_selects_lines_by_level_and_must_be_valid() {
        assert_eq!(lines_of(LogFormat::Pretty, "debug").lines().count(), 2);
        assert_eq!(lines_of(LogFormat::Pretty, "warn"), "");
        assert!(matches!(filter("info,=,,["), Err(LogsError::BadFilter { .. })));
    }

    #[test]
    fn auto_is_pretty_on_a_terminal_only() {
        assert_eq!(resolve(LogFormat::Auto, true), LogFormat::Pretty);
        assert_eq!(resolve(LogFormat::Auto, false), LogFormat::Json);
        assert_eq!(resolve(LogFormat::Json, true), LogFormat::Json);
    }
}
