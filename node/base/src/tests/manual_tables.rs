//! The tables of the manual that are printed from the code: a test compares each with its page, and writes it with
//! `UPDATE_EXPECT=1`. What stands around a table is written by hand.

use std::{fs, path::Path};

/// What ends a printed table.
const END: &str = "<!-- printed until here -->";

/// Compares the tables of a page with what the code prints. Each stands in the page behind a line
/// `<!-- printed: NAME -->`.
#[track_caller]
pub(crate) fn expect_tables(page: &str, tables: &[(&str, String)]) {
    let mut above = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().map(|above| above.join("docs"));
    let path = above.find(|docs| docs.is_dir()).expect("the workspace has a manual").join(page);
    let mut text = fs::read_to_string(&path).expect("the page is there");
    for (name, table) in tables {
        let begin = format!("<!-- printed: {name} -->");
        let (before, rest) = text.split_once(&begin).unwrap_or_else(|| panic!("{page} has no line {begin}"));
        let (_, after) = rest.split_once(END).unwrap_or_else(|| panic!("{page} has no line {END} behind {begin}"));
        text = format!("{before}{begin}\n\n{table}\n{END}{after}");
    }
    expect_test::expect_file![path].assert_eq(&text);
}

/// A sentence as it stands in the cell of a table.
pub(crate) fn prose(text: &str) -> String {
    text.replace('|', "\\|").replace('<', "\\<")
}
