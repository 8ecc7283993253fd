//! Command output, as human-readable tables or machine-readable JSON. Every method of [`Output`] sanitizes its text, so
//! callers can pass untrusted values.
//!
//! A failed write does not interrupt a command, which may be between two steps of a procedure. The remaining output is
//! discarded, and `Output::finish` reports the failure afterwards.

pub mod field;
pub mod secret_file;
pub mod table;

use std::io::{self, Write};

use carrack_authority::spiffe::DEFAULT_NAMESPACE;
use carrack_base::terminal_text::{escape_json, multi_line, with_continuation_marks};
pub use carrack_base::terminal_text::{shell_quote, single_line as visible};
use carrack_client::{Response, omission::Omission};
use serde::Serialize;
use serde_json::Value;
use zeroize::Zeroizing;

use self::secret_file::SecretFile;
use super::error::CliError;

/// The output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// Human-readable tables.
    #[default]
    Table,
    /// Machine-readable JSON.
    Json,
}

/// How much of its values a table shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TableWidth {
    /// At most 120 columns, for a terminal.
    Shortened,
    /// Complete values, because a script may read them.
    Complete,
    /// Complete values and optional columns.
    Wide,
}

/// A labeled value for [`Output::labeled_values`].
pub struct LabeledValue {
    name: &'static str,
    lines: Vec<String>,
}

impl LabeledValue {
    /// Creates a single-line value. `None` is omitted from the output.
    pub fn new(name: &'static str, value: Option<String>) -> Self {
        Self::list(name, Vec::from_iter(value))
    }

    /// Creates a single-line value. Empty text is omitted from the output.
    pub fn text(name: &'static str, text: &str) -> Self {
        Self::new(name, (!text.is_empty()).then(|| text.to_owned()))
    }

    /// Creates a list with one item per line. An empty list is omitted from the output.
    pub fn list(name: &'static str, items: Vec<String>) -> Self {
        Self { name, lines: items }
    }
}

impl From<(&'static str, Option<String>)> for LabeledValue {
    fn from((name, value): (&'static str, Option<String>)) -> Self {
        Self::new(name, value)
    }
}

/// Serializes as one JSON object with the fields of both values.
#[derive(Serialize)]
pub struct Merged<A, B> {
    #[serde(flatten)]
    pub base: A,
    #[serde(flatten)]
    pub added: B,
}

/// The destination and format of a command's output.
pub struct Output<'a> {
    format: Format,
    writer: &'a mut (dyn Write + Send),
    notes: Option<&'a mut (dyn Write + Send)>,
    width: TableWidth,
    /// The path that `--field` selects.
    field: Option<String>,
    has_noted_missing_field: bool,
    secret_file: Option<SecretFile>,
    /// A new secret that has been neither saved nor printed yet.
    undelivered_secret: Option<Zeroizing<String>>,
    /// The first failed write. Nothing is written after it.
    write_error: Option<io::Error>,
    stops_on_write_error: bool,
}

impl<'a> Output<'a> {
    pub fn new(format: Format, writer: &'a mut (dyn Write + Send)) -> Self {
        Self {
            format,
            writer,
            notes: None,
            width: TableWidth::Complete,
            field: None,
            has_noted_missing_field: false,
            secret_file: None,
            undelivered_secret: None,
            write_error: None,
            stops_on_write_error: false,
        }
    }

    /// Sends notes to this writer instead of the process's standard error.
    #[must_use]
    pub fn with_notes(self, notes: &'a mut (dyn Write + Send)) -> Self {
        Self { notes: Some(notes), ..self }
    }

    #[must_use]
    pub fn with_table_width(self, width: TableWidth) -> Self {
        Self { width, ..self }
    }

    /// Prints only this field of the JSON output, whichever format is selected.
    #[must_use]
    pub fn with_field(self, field: Option<String>) -> Self {
        let format = if field.is_some() { Format::Json } else { self.format };
        Self { format, field, ..self }
    }

    pub fn set_secret_file(&mut self, secret_file: Option<SecretFile>) {
        self.secret_file = secret_file;
    }

    pub const fn has_secret_file(&self) -> bool {
        self.secret_file.is_some()
    }

    /// Writes a secret to the file that `--out` names, and returns the path. [`Self::json`] then omits the secret.
    /// Returns `None` without that flag, in which case the caller prints the secret.
    ///
    /// If the write fails, prints the secret, because the server will not return it again.
    pub fn save_secret(&mut self, secret: &str) -> Result<Option<String>, CliError> {
        let Some(file) = &self.secret_file else {
            self.expect_secret(secret);
            return Ok(None);
        };
        let Err(error) = file.write(secret) else { return Ok(Some(file.path.display().to_string())) };

        self.text(&format!("{secret}\n"))?;
        if self.write_error.is_none() {
            self.note("the secret could not be saved, so it was printed on standard output");
        }
        Err(error)
    }

    /// Fails the command if the output is closed before this new secret has been printed.
    pub fn expect_secret(&mut self, secret: &str) {
        self.undelivered_secret = Some(Zeroizing::new(secret.to_owned()));
    }

    /// Stops the command after a failed write. Only for a read-only stream that could otherwise run forever.
    pub const fn stop_on_write_error(&mut self) {
        self.stops_on_write_error = true;
    }

    /// Flushes the output, and combines the command's result with a failed write. The command's own error takes
    /// precedence.
    pub fn finish(mut self, outcome: Result<(), CliError>) -> Result<(), CliError> {
        let flushed = self.flush();
        let error = match (outcome.and(flushed), self.write_error) {
            (Ok(()), None) => return Ok(()),
            (Ok(()), Some(error)) => error,
            (Err(CliError::Output(error)), _) if self.stops_on_write_error => error,
            (Err(error), _) => return Err(error),
        };

        if self.undelivered_secret.is_some() {
            return Err(CliError::SecretLost(error));
        }

        // The reader has all that it wants, as in `carrack ... | head`.
        if error.kind() == io::ErrorKind::BrokenPipe {
            return Ok(());
        }
        Err(CliError::Output(error))
    }

    pub const fn table_width(&self) -> TableWidth {
        self.width
    }

    /// Prints a one-line note on standard error, where it does not mix with output that scripts parse.
    pub fn note(&mut self, text: &str) {
        self.write_diagnostic("note", text);
    }

    /// Prints a note if the token's permissions may have removed entries from a list.
    pub fn note_omissions<R>(&mut self, list: &Response<R>) {
        let missing = Vec::from_iter(list.omissions().into_iter().map(Omission::missing_permission));
        if !missing.is_empty() {
            self.note(&format!("entries may be hidden, because the token lacks {}", missing.join(", and ")));
        }
    }

    /// Like [`Self::note`], for input that probably does not have the intended effect.
    pub fn warning(&mut self, text: &str) {
        self.write_diagnostic("warning", text);
    }

    fn write_diagnostic(&mut self, label: &str, text: &str) {
        let line = format!("{label}: {}\n", visible(text));
        // A closed standard error must not fail the command, and there is nowhere else to report it.
        let _ = match &mut self.notes {
            Some(notes) => notes.write_all(line.as_bytes()),
            None => io::stderr().write_all(line.as_bytes()),
        };
    }

    /// Returns the output format that the user selected.
    pub fn format(&self) -> Format {
        self.format
    }

    /// Prints one line. Leading and trailing newlines print as blank lines; any other newline is escaped.
    pub fn line(&mut self, text: &str) -> Result<(), CliError> {
        let (before, rest) = text.split_at(text.len() - text.trim_start_matches('\n').len());
        let (line, after) = rest.split_at(rest.trim_end_matches('\n').len());
        self.write_sanitized(&format!("{before}{}{after}\n", visible(line)))
    }

    /// Prints a message that may have several lines. Lines after the first are marked as continuations.
    pub fn message(&mut self, text: &str) -> Result<(), CliError> {
        self.write_sanitized(&format!("{}\n", with_continuation_marks(text)))
    }

    /// Prints a user-supplied document, such as policy rules, indented so that it cannot be mistaken for other output.
    pub fn indented(&mut self, text: &str) -> Result<(), CliError> {
        let indent = |line: &str| if line.is_empty() { "\n".to_owned() } else { format!("    {line}\n") };
        self.write_sanitized(&multi_line(text).lines().map(indent).collect::<String>())
    }

    /// Prints a generated document that scripts parse, such as PEM or TOML, with its line breaks.
    pub fn text(&mut self, text: &str) -> Result<(), CliError> {
        self.write_sanitized(&multi_line(text))
    }

    fn write_sanitized(&mut self, text: &str) -> Result<(), CliError> {
        self.use_writer(|writer| writer.write_all(text.as_bytes()))?;

        if self.write_error.is_none() {
            self.undelivered_secret.take_if(|secret| text.contains(secret.as_str()));
        }
        Ok(())
    }

    fn use_writer(&mut self, operation: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> Result<(), CliError> {
        if self.write_error.is_some() {
            return Ok(());
        }

        let Err(error) = operation(&mut *self.writer) else { return Ok(()) };
        if self.stops_on_write_error {
            return Err(CliError::Output(error));
        }

        self.write_error = Some(error);
        Ok(())
    }

    /// Returns a writer for startup banners, which sanitizes like [`Self::text`].
    pub fn writer(&mut self) -> impl Write + Send {
        SanitizingWriter(&mut *self.writer)
    }

    /// Flushes buffered output.
    pub fn flush(&mut self) -> Result<(), CliError> {
        self.use_writer(|writer| writer.flush())
    }

    /// Prints a value as pretty-printed JSON, or only the field that `--field` selects.
    pub fn json(&mut self, value: &impl Serialize) -> Result<(), CliError> {
        // A conversion to `Value` would reorder the fields.
        if self.field.is_none() && self.secret_file.is_none() {
            return self.write_json(serde_json::to_string_pretty(value));
        }

        let mut document = serde_json::to_value(value).map_err(json_error)?;
        if let Some(file) = &self.secret_file {
            file.replace_secret(&mut document);
        }

        let Some(path) = &self.field else { return self.write_json(serde_json::to_string_pretty(&document)) };
        let text = field::render(&document, path)?;
        self.write_sanitized(&text)
    }

    /// Prints one record of a stream as single-line JSON, or only the field that `--field` selects.
    pub fn json_line(&mut self, value: &impl Serialize) -> Result<(), CliError> {
        let Some(path) = &self.field else { return self.write_json(serde_json::to_string(value)) };
        let selected = field::select(&serde_json::to_value(value).map_err(json_error)?, path);

        // A later record may have the field, so the stream continues.
        if selected.is_none() && !self.has_noted_missing_field {
            self.has_noted_missing_field = true;
            self.note("records without the selected field are printed as empty lines; --format json shows all fields");
        }
        self.write_sanitized(&field::line(&selected.unwrap_or_default()))
    }

    /// Like [`Self::json_line`], for a record that is already encoded and must keep its exact text.
    pub fn stored_json_line(&mut self, record: &str) -> Result<(), CliError> {
        if self.field.is_none() {
            return self.line(record);
        }
        self.json_line(&serde_json::from_str::<Value>(record).map_err(json_error)?)
    }

    fn write_json(&mut self, json: serde_json::Result<String>) -> Result<(), CliError> {
        let json = json.map_err(json_error)?;
        self.write_sanitized(&format!("{}\n", escape_json(&json)))
    }

    /// Prints a table with headings.
    pub fn table<const COLUMNS: usize>(
        &mut self,
        headings: [&str; COLUMNS],
        rows: impl IntoIterator<Item = [String; COLUMNS]>,
    ) -> Result<(), CliError> {
        self.rows(headings.into(), rows.into_iter().map(Vec::from))
    }

    /// Prints a table with a leading namespace column, because names are unique only within a namespace. A namespace of
    /// `None` means `default`.
    pub fn table_of_namespaces<const COLUMNS: usize>(
        &mut self,
        headings: [&str; COLUMNS],
        rows: impl IntoIterator<Item = (Option<String>, [String; COLUMNS])>,
    ) -> Result<(), CliError> {
        let namespace = |name: Option<String>| name.unwrap_or_else(|| DEFAULT_NAMESPACE.into());
        let rows = rows.into_iter().map(|(name, row)| [namespace(name)].into_iter().chain(row).collect());
        self.rows(["Namespace"].into_iter().chain(headings).collect(), rows)
    }

    fn rows(&mut self, headings: Vec<&str>, rows: impl Iterator<Item = Vec<String>>) -> Result<(), CliError> {
        let rows = rows.map(|row| row.iter().map(|cell| visible(cell)).collect()).collect();
        let (text, is_truncated) = table::render(&headings, rows, self.width != TableWidth::Shortened);

        self.write_sanitized(&format!("{text}\n"))?;
        if is_truncated {
            self.note("--wide shows the truncated values");
        }
        Ok(())
    }

    /// Prints labeled values in two aligned columns. Labels without a value are omitted.
    pub fn labeled_values(
        &mut self,
        values: impl IntoIterator<Item = impl Into<LabeledValue>>,
    ) -> Result<(), CliError> {
        let mut table = table::plain();
        for LabeledValue { name, lines } in values.into_iter().map(Into::into) {
            if !lines.is_empty() {
                let lines: Vec<String> = lines.iter().map(|line| visible(line)).collect();
                table.add_row([name.to_owned(), lines.join("\n")]);
            }
        }
        self.write_sanitized(&format!("{}\n", table::align(table)))
    }
}

fn json_error(error: serde_json::Error) -> CliError {
    CliError::Output(io::Error::other(error))
}

struct SanitizingWriter<'a>(&'a mut (dyn Write + Send));

impl Write for SanitizingWriter<'_> {
    /// Sanitizes `bytes` for the terminal and writes them. Callers write whole strings, so `bytes` never ends inside a
    /// UTF-8 character.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write_all(multi_line(&String::from_utf8_lossy(bytes)).as_bytes())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Returns the text, or `-` if it is missing or empty.
pub fn or_dash(text: Option<String>) -> String {
    text.filter(|text| !text.is_empty()).unwrap_or_else(|| "-".into())
}

/// Formats a boolean as `yes` or `no`.
pub fn yes_or_no(flag: bool) -> String {
    if flag { "yes".into() } else { "no".into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shell_quote_makes_a_path_one_word() {
        let words = ["api/web.pem", "api dir/web.pem", "it's", ""].map(shell_quote);
        assert_eq!(words, ["api/web.pem", "'api dir/web.pem'", r"'it'\''s'", "''"]);
    }

    #[test]
    fn table_is_aligned_and_escape_sequences_are_sanitized() {
        let mut printed = Vec::new();
        let mut output = Output::new(Format::Table, &mut printed);
        let rows = [["a".to_owned(), "1".to_owned()], ["\u{1b}[31mred".into(), "2".into()]];

        output.table(["Node", "Id"], rows).expect("failed to write the table");

        assert_eq!(
            String::from_utf8(printed).expect("the output is UTF-8"),
            "Node      Id\na         1\n?[31mred  2\n"
        );
    }
}
