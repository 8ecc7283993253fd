//! Rejects vague names of files and items, such as `utils` or `manager`, and getters with a `get_` prefix.

use super::scan::{Token, tokens};

/// File and item names that are banned only when they are the entire name.
const BANNED: [&str; 6] = ["util", "utils", "common", "misc", "helper", "helpers"];
/// Words that are banned in any part of a name. `common` is allowed, because X.509 has common names.
const BANNED_PARTS: [&str; 5] = ["utils", "misc", "helper", "helpers", "manager"];
/// Keywords that precede the name of an item.
const ITEM_KEYWORDS: [&str; 9] = ["fn", "mod", "struct", "enum", "trait", "type", "const", "static", "union"];

/// Reports banned names among the components of a path.
pub(crate) fn in_path(path: &str) -> Vec<String> {
    let parts = path.split('/').filter_map(|part| part.split('.').next());
    let banned = parts.filter(|part| is_banned(part));
    banned.map(|part| format!("{path}: `{part}` is too vague; use a specific name")).collect()
}

/// Reports banned names among the items that `source` declares.
pub(crate) fn in_source(path: &str, source: &str) -> Vec<String> {
    let tokens = tokens(source);
    let mut implementations = Implementations::default();
    let mut violations = Vec::new();

    for (position, token) in tokens.iter().enumerate() {
        implementations.advance(&tokens, position);
        let Some(name) = tokens.get(position + 1).filter(|_| ITEM_KEYWORDS.contains(&token.text)) else { continue };

        if is_banned(name.text) {
            violations.push(format!("{path}:{}: `{}` is too vague; use a specific name", name.line, name.text));
        }

        // The method names in a trait implementation may be dictated by a third-party trait.
        if token.text == "fn" && name.text.starts_with("get_") && !implementations.is_in_trait_impl() {
            violations.push(format!("{path}:{}: `{}`: remove the `get_` prefix", name.line, name.text));
        }
    }

    violations
}

fn is_banned(name: &str) -> bool {
    let parts = snake_case(name);
    BANNED.contains(&parts.as_str()) || parts.split('_').any(|part| BANNED_PARTS.contains(&part))
}

fn snake_case(name: &str) -> String {
    let mut snake = String::new();
    for (position, character) in name.char_indices() {
        let is_start = character.is_uppercase() && position > 0 && !snake.ends_with('_');
        let is_after_lowercase = name[..position].ends_with(|before: char| before.is_lowercase());
        if is_start && is_after_lowercase {
            snake.push('_');
        }
        snake.extend(character.to_lowercase());
    }
    snake
}

/// Tracks whether the current token is inside an `impl Trait for Type` block.
#[derive(Default)]
struct Implementations {
    depth: usize,
    /// Between `impl` and its `{`, whether the keyword `for` has appeared. Elsewhere, `None`.
    header: Option<bool>,
    /// The brace depths of the open trait implementations.
    open: Vec<usize>,
}

impl Implementations {
    fn advance(&mut self, tokens: &[Token<'_>], position: usize) {
        match (tokens[position].text, &mut self.header) {
            ("impl", header) if is_item_start(tokens, position) => *header = Some(false),
            // `for<'a>` is not the `for` between trait and type.
            ("for", Some(is_trait)) if tokens.get(position + 1).is_none_or(|next| next.text != "<") => *is_trait = true,
            ("{", header) => {
                self.depth += 1;
                if header.take() == Some(true) {
                    self.open.push(self.depth);
                }
            }
            ("}", _) => {
                self.open.retain(|depth| *depth != self.depth);
                self.depth = self.depth.saturating_sub(1);
            }
            _ => {}
        }
    }

    fn is_in_trait_impl(&self) -> bool {
        !self.open.is_empty()
    }
}

/// Returns whether the `impl` at `position` starts an item, as opposed to an `impl Trait` type.
fn is_item_start(tokens: &[Token<'_>], position: usize) -> bool {
    let before = position.checked_sub(1).map(|before| tokens[before].text);
    before.is_none_or(|before| ["}", ";", "]", "{", ")", "unsafe"].contains(&before))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn banned_names_are_reported() {
        for source in [
            "mod utils;",
            "mod common { }",
            "pub(crate) struct KeyManager;",
            "enum LeafHelper { A }",
            "fn misc() {}",
            "trait RootManagerLike {}",
            "async fn get_leaf() {}",
            "impl Store { pub fn get_leaf(&self) {} }",
            "impl A for B { fn a() {} } impl B { fn get_leaf() {} }",
        ] {
            assert_eq!(in_source("a.rs", source).len(), 1, "{source}");
        }

        assert_eq!(in_path("node/src/utils.rs").len(), 1);
        assert_eq!(in_path("node/src/common/leaf.rs").len(), 1);
    }

    #[test]
    fn third_party_names_and_comments_pass() {
        for source in [
            "use hyper_util::rt; fn leaf() { tower::util::service_fn(a) }",
            "fn common_name() {}",
            "fn get() {} // fn get_leaf, the manager",
            "impl RaftLogStorage<T> for Log { async fn get_log_state(&mut self) { if a { } } fn get_log_reader() {} }",
            "impl<F> A for B where F: for<'a> Fn(&'a str) { fn get_a() {} }",
        ] {
            assert_eq!(in_source("a.rs", source), Vec::<String>::new(), "{source}");
        }
        assert_eq!(in_path("node/src/api/http.rs"), Vec::<String>::new());
    }
}
