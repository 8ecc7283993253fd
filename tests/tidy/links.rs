//! Checks that each link in the README, the changelog and `docs/` points to an existing file and heading. The same
//! applies to the pages that source code and packaging name. External links are not checked.

use std::collections::BTreeSet;

use regex::Regex;

/// Every other page must be linked from this page or from [`INDEX`].
const START: &str = "README.md";
const INDEX: &str = "docs/README.md";

/// Returns broken links, and pages that the index does not link. `paths` lists every file of the project.
pub(crate) fn violations(pages: &[(String, String)], paths: &[String]) -> Vec<String> {
    let mut violations = Vec::new();
    let mut indexed = BTreeSet::from([START.to_owned()]);

    for (page, text) in pages {
        for link in links(text) {
            let (file, anchor) = link.split_once('#').map_or((link, None), |(file, anchor)| (file, Some(anchor)));
            let target = if file.is_empty() { page.clone() } else { resolve(page, file) };
            if !paths.contains(&target) {
                violations.push(format!("{page}: `{link}` points to {target}, which does not exist"));
                continue;
            }

            let target_text = pages.iter().find(|(path, _)| *path == target).map_or("", |(_, text)| text);
            if anchor.is_some_and(|anchor| !anchors(target_text).contains(anchor)) {
                violations.push(format!("{page}: `{link}` names a heading that {target} does not have"));
            }

            if page == START || page == INDEX {
                indexed.insert(target);
            }
        }
    }

    let unlinked = pages.iter().filter(|(page, _)| !indexed.contains(page));
    violations.extend(unlinked.map(|(page, _)| format!("{page}: {INDEX} does not link it")));
    violations
}

/// Reports the paths such as `docs/page.md#heading` in `files` that name no existing page or heading.
pub(crate) fn broken_mentions(files: &[(String, String)], pages: &[(String, String)]) -> Vec<String> {
    let mention = Regex::new(r"\b(docs/[\w/-]+\.md)(?:#([\w-]+))?").expect("the pattern is invalid");
    let mut violations = Vec::new();

    for (file, text) in files {
        for captures in mention.captures_iter(text) {
            let target = &captures[1];
            let Some((_, page)) = pages.iter().find(|(path, _)| path == target) else {
                violations.push(format!("{file}: {target} does not exist"));
                continue;
            };

            if captures.get(2).is_some_and(|anchor| !anchors(page).contains(anchor.as_str())) {
                violations.push(format!("{file}: `{}` names a heading that {target} does not have", &captures[0]));
            }
        }
    }

    violations
}

/// The lines outside of fenced code.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    let mut is_code = false;
    text.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        !is_code && !is_fence
    })
}

/// Returns the targets of a page's links, except for external links.
fn links(text: &str) -> Vec<&str> {
    let of_line = |line| str::split(line, "](").skip(1).filter_map(|rest| rest.split_once(')'));
    let links = prose(text).flat_map(of_line).map(|(link, _)| link);
    links.filter(|link| !link.starts_with("https://")).collect()
}

/// Returns the anchors that GitHub generates for a page's headings.
fn anchors(text: &str) -> BTreeSet<String> {
    let headings = prose(text).filter(|line| line.starts_with('#'));
    let is_allowed = |letter: &char| letter.is_alphanumeric() || " -_".contains(*letter);
    let anchor = |heading: &str| {
        let text = heading.trim_start_matches('#').trim().to_lowercase();
        text.chars().filter(is_allowed).map(|letter| if letter == ' ' { '-' } else { letter }).collect()
    };

    headings.map(anchor).collect()
}

/// Resolves the link target `file` relative to `page`.
fn resolve(page: &str, file: &str) -> String {
    let mut parts: Vec<&str> = page.split('/').collect();
    parts.pop();
    for part in file.split('/') {
        match part {
            ".." => drop(parts.pop()),
            "." => {}
            part => parts.push(part),
        }
    }
    parts.join("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broken_links_and_unlinked_pages_are_reported() {
        let page = |path: &str, text: &str| (path.to_owned(), text.to_owned());
        let start = "# It\n[a](docs/a.md) [b](docs/a.md#two-words) [c](https://example.org/x)\n```sh\n[x](y)\n```\n";
        let pages =
            [page(START, start), page("docs/a.md", "## `Two` words\n[up](../README.md#it) [own](#two-words)\n")];
        let paths: Vec<String> = pages.iter().map(|(path, _)| path.clone()).collect();
        assert_eq!(violations(&pages, &paths), Vec::<String>::new());

        let bad = [page(START, "[a](docs/b.md) [b](#none)"), page("docs/a.md", "# A")];
        let found = violations(&bad, &paths);
        assert_eq!(found.len(), 3, "{found:?}");
    }

    #[test]
    fn a_missing_page_or_heading_in_source_is_reported() {
        let pages = [("docs/a.md".to_owned(), "## no_leader".to_owned())];

        for (source, expected) in [
            ("see docs/a.md.", 0),
            ("runbook_url: docs/a.md#no_leader", 0),
            ("(docs/a.md) or (docs/runbooks/lost-key.md)", 1),
            ("$docs/b.md", 1),
            ("runbook_url: docs/a.md#no_root", 1),
        ] {
            let files = [("file".to_owned(), source.to_owned())];
            assert_eq!(broken_mentions(&files, &pages).len(), expected, "{source}");
        }
    }
}
