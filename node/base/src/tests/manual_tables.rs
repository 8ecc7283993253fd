//! Support for the manual's generated tables. A test compares each table with its page, or rewrites it with
//! `UPDATE_EXPECT=1`. The surrounding text is not generated.

use std::{fs, path::Path};

/// Marks the end of a generated table.
const END: &str = "<!-- printed until here -->";

/// Compares a page's tables with the generated ones. Each table follows a line
/// `<!-- printed: NAME -->`.
#[track_caller]
pub(crate) fn expect_tables(page: &str, tables: &[(&str, String)]) {
    let mut candidates = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().map(|ancestor| ancestor.join("docs"));
    let path = candidates.find(|docs| docs.is_dir()).expect("the workspace has a manual").join(page);
    let mut text = fs::read_to_string(&path).expect("failed to read the page");

    for (name, table) in tables {
        let begin = format!("<!-- printed: {name} -->");
        let (before, rest) = text.split_once(&begin).unwrap_or_else(|| panic!("{page} has no line {begin}"));
        let (_, after) = rest.split_once(END).unwrap_or_else(|| panic!("{page} has no line {END} after {begin}"));
        text = format!("{before}{begin}\n\n{table}\n{END}{after}");
    }

    expect_test::expect_file![path].assert_eq(&text);
}

/// Escapes text for a Markdown table cell.
pub(crate) fn prose(text: &str) -> String {
    text.replace('|', "\\|").replace('<', "\\<")
}
