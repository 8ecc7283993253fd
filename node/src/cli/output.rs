//! What a command prints: a table for people, or the server's JSON as it is. Text from a server is shown without control characters.

use std::io::{self, Write};

use carrack_authority::spiffe::DEFAULT_NAMESPACE;
use comfy_table::{Table, presets};
use serde::Serialize;

use super::error::CliError;

/// The form of the output.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// For people.
    #[default]
    Table,
    /// For programs.
    Json,
}

/// Where a command prints to, in which form.
pub struct Output<'a> {
    format: Format,
    writer: &'a mut (dyn Write + Send),
    notes: Option<&'a mut (dyn Write + Send)>,
}

impl<'a> Output<'a> {
    /// An output in a form to a writer.
    pub fn new(format: Format, writer: &'a mut (dyn Write + Send)) -> Self {
        Self { format, writer, notes: None }
    }

    /// Sends notes to this writer instead of the process's standard error.
    #[must_use]
    pub fn with_notes(self, notes: &'a mut (dyn Write + Send)) -> Self {
        Self { notes: Some(notes), ..self }
    }

    /// Prints a one-line note on standard error, where it does not mix with output that scripts parse.
    pub fn note(&mut self, text: &str) {
        let line = format!("note: {}\n", visible(text));
        // A closed standard error must not fail the command, and there is nowhere else to report it.
        let _ = match &mut self.notes {
            Some(notes) => notes.write_all(line.as_bytes()),
            None => io::stderr().write_all(line.as_bytes()),
        };
    }

    /// The form that was asked for.
    pub fn format(&self) -> Format {
        self.format
    }

    /// Prints a line of text.
    pub fn line(&mut self, text: &str) -> Result<(), CliError> {
        self.text(text)?;
        self.text("\n")
    }

    /// Prints text as it is.
    pub fn text(&mut self, text: &str) -> Result<(), CliError> {
        self.writer.write_all(text.as_bytes()).map_err(CliError::Output)
    }

    /// Where it prints to.
    pub fn writer(&mut self) -> &mut (dyn Write + Send) {
        self.writer
    }

    /// Makes everything printed visible.
    pub fn flush(&mut self) -> Result<(), CliError> {
        self.writer.flush().map_err(CliError::Output)
    }

    /// Prints a value as JSON over several lines.
    pub fn json(&mut self, value: &impl Serialize) -> Result<(), CliError> {
        let text = serde_json::to_string_pretty(value);
        self.line(&text.map_err(|error| CliError::Output(io::Error::other(error)))?)
    }

    /// Prints a value as JSON in one line.
    pub fn json_line(&mut self, value: &impl Serialize) -> Result<(), CliError> {
        let text = serde_json::to_string(value);
        self.line(&text.map_err(|error| CliError::Output(io::Error::other(error)))?)
    }

    /// Prints a table with headings.
    pub fn table<const COLUMNS: usize>(
        &mut self,
        headings: [&str; COLUMNS],
        rows: impl IntoIterator<Item = [String; COLUMNS]>,
    ) -> Result<(), CliError> {
        self.rows(headings.into(), rows.into_iter().map(Vec::from))
    }

    /// The same with the namespace of each row before it: what lies in several may have one name. None: `default`.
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
        let mut table = plain_table();
        table.set_header(headings);
        rows.for_each(|row| {
            table.add_row(row.iter().map(|cell| visible(cell)));
        });
        self.aligned(table)
    }

    /// Prints names with their values; what has no value is left out.
    pub fn facts(&mut self, facts: impl IntoIterator<Item = (&'static str, Option<String>)>) -> Result<(), CliError> {
        let mut table = plain_table();
        for (name, value) in facts {
            if let Some(value) = value {
                table.add_row([name.to_owned(), visible(&value)]);
            }
        }
        self.aligned(table)
    }

    fn aligned(&mut self, mut table: Table) -> Result<(), CliError> {
        table.column_iter_mut().for_each(|column| {
            column.set_padding((0, 2));
        });
        self.line(&table.trim_fmt())
    }
}

fn plain_table() -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table
}

/// Text without the control characters that could steer a terminal; line ends and tabs stay.
pub fn visible(text: &str) -> String {
    let is_shown = |character: char| !character.is_control() || matches!(character, '\n' | '\t');
    text.replace("\r\n", "\n").chars().map(|character| if is_shown(character) { character } else { '?' }).collect()
}

/// A text as one word of a command that people paste into a shell.
pub fn for_shell(text: &str) -> String {
    let is_plain = |character: char| character.is_alphanumeric() || "/._-+:@%,=".contains(character);
    match !text.is_empty() && text.chars().all(is_plain) {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

/// The text, or `-` for none.
pub fn or_dash(text: Option<String>) -> String {
    text.filter(|text| !text.is_empty()).unwrap_or_else(|| "-".into())
}

/// `yes` or `no`.
pub fn yes_or_no(flag: bool) -> String {
    if flag { "yes".into() } else { "no".into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_one_word_for_a_shell() {
        let words = ["api/web.pem", "api dir/web.pem", "it's", ""].map(for_shell);
        assert_eq!(words, ["api/web.pem", "'api dir/web.pem'", r"'it'\''s'", "''"]);
    }

    #[test]
    fn a_table_is_aligned_and_steers_no_terminal() {
        let mut printed = Vec::new();
        let mut output = Output::new(Format::Table, &mut printed);
        let rows = [["a".to_owned(), "1".to_owned()], ["\u{1b}[31mred".into(), "2".into()]];
        output.table(["Node", "Id"], rows).expect("it is written");
        assert_eq!(String::from_utf8(printed).expect("it is text"), "Node      Id\na         1\n?[31mred  2\n");
    }
}
