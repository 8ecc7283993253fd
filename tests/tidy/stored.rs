//! Checks that a stored or transmitted type never changes after its release. Its fields stay the same, and an enum only
//! gains variants at its end, each with a feature level. `stored.txt` lists the released types by their serde names,
//! which the feature level checks use. Field names and the location of a type do not matter.

use std::collections::BTreeMap;

use super::scan::{Token, tokens};

/// One line for each released type and feature level: `enum` or `struct`, the name, and the variants or field types.
pub(crate) const RELEASED: &str = include_str!("stored.txt");

/// Maps `enum Name` or `struct Name` to the type's variants or field types.
pub(crate) type Shapes = BTreeMap<String, Vec<String>>;

/// The tokens of `source`, in which each type and variant with `#[serde(rename)]` has its serde name.
fn tokens_with_serde_names(source: &str) -> Vec<Token<'_>> {
    let mut tokens = tokens(source);
    let mut renamed_types = BTreeMap::new();

    for (index, line) in source.lines().enumerate() {
        let Some(name) = line.trim().strip_prefix("#[serde(rename = \"").and_then(|rest| rest.strip_suffix("\")]"))
        else {
            continue;
        };

        let start = tokens.partition_point(|token| token.line <= index + 1);
        let mut declaration = tokens[start..].iter().take_while(|token| token.line == index + 2);
        if declaration.any(|token| matches!(token.text, "struct" | "enum")) {
            renamed_types.extend(declaration.next().map(|token| (token.text, name)));
        } else if tokens[start].text.starts_with(char::is_uppercase) {
            tokens[start].text = name;
        }
    }

    for token in &mut tokens {
        token.text = renamed_types.get(token.text).unwrap_or(&token.text);
    }
    tokens
}

/// Every type in `source` that derives `Serialize`.
pub(crate) fn shapes(source: &str) -> Shapes {
    let tokens = tokens_with_serde_names(source);
    let mut shapes = Shapes::new();
    let mut is_serialized = false;

    for (index, token) in tokens.iter().enumerate() {
        match token.text {
            "derive" => is_serialized = inside(&tokens[index + 1..]).iter().any(|token| token.text == "Serialize"),
            "struct" | "enum" if is_serialized => {
                let parts = split(inside(&tokens[index + 2..]));
                let parts =
                    parts.into_iter().map(|part| if token.text == "enum" { variant(part) } else { field(part) });
                shapes.insert(format!("{} {}", token.text, tokens[index + 1].text), parts.collect());
                is_serialized = false;
            }
            "fn" | "impl" | "mod" => is_serialized = false,
            _ => {}
        }
    }

    shapes
}

const fn depth_after(depth: usize, text: &str) -> usize {
    match text.as_bytes() {
        b"(" | b"[" | b"{" | b"<" => depth + 1,
        b")" | b"]" | b"}" | b">" => depth.saturating_sub(1),
        _ => depth,
    }
}

/// Returns the tokens between the opening bracket at the start and its closing bracket.
fn inside<'t, 'a>(tokens: &'t [Token<'a>]) -> &'t [Token<'a>] {
    let mut depth = 0;
    for (index, token) in tokens.iter().enumerate() {
        depth = depth_after(depth, token.text);
        if depth == 0 {
            return tokens.get(1..index).unwrap_or_default();
        }
    }
    &[]
}

/// Splits `tokens` at top-level commas, and removes the attributes from each part. A part with `#[serde(skip)]` is not
/// stored, so it is omitted.
fn split<'t, 'a>(tokens: &'t [Token<'a>]) -> Vec<&'t [Token<'a>]> {
    let mut depth = 0;
    let parts = tokens.split(|token| {
        depth = depth_after(depth, token.text);
        depth == 0 && token.text == ","
    });

    let bare = parts.map(|mut part| {
        while part.first().is_some_and(|token| token.text == "#") {
            let attribute = inside(&part[1..]);
            part = if text(attribute) == "serde(skip)" { &[] } else { &part[attribute.len() + 3..] };
        }
        part
    });
    bare.filter(|part| !part.is_empty()).collect()
}

fn text(tokens: &[Token<'_>]) -> String {
    tokens.iter().map(|token| token.text).collect()
}

/// The type of a field.
fn field(mut tokens: &[Token<'_>]) -> String {
    if tokens[0].text == "pub" {
        tokens = &tokens[1..];
        if tokens[0].text == "(" {
            tokens = &tokens[inside(tokens).len() + 2..];
        }
    }

    match tokens {
        [_, colon, rest @ ..] if colon.text == ":" && rest.first().is_none_or(|next| next.text != ":") => text(rest),
        _ => text(tokens),
    }
}

/// A variant with the types of its fields.
fn variant(tokens: &[Token<'_>]) -> String {
    let fields: Vec<String> = split(inside(&tokens[1..])).into_iter().map(field).collect();
    if fields.is_empty() { tokens[0].text.into() } else { format!("{}({})", tokens[0].text, fields.join(", ")) }
}

/// Formats the types as in `stored.txt`, one per line.
pub(crate) fn lines(shapes: &Shapes) -> String {
    shapes.iter().map(|(name, parts)| format!("{name}: {}\n", parts.join(" | "))).collect()
}

/// Reports incompatible differences between the released and the current types. `levels` is the source text that
/// assigns feature levels to new variants.
pub(crate) fn violations(released: &str, current: &Shapes, levels: &str) -> Vec<String> {
    // An enum has a line for each level at which it grew. The last one has every released variant.
    let lines = released.lines().filter(|line| !line.starts_with('#'));
    let latest: BTreeMap<_, _> = lines.map(|line| line.split_once(": ").unwrap_or((line, ""))).collect();

    latest.into_iter().flat_map(|(type_name, parts)| violations_of(type_name, parts, current, levels)).collect()
}

fn violations_of(type_name: &str, parts: &str, current: &Shapes, levels: &str) -> Vec<String> {
    let released: Vec<&str> = parts.split(" | ").filter(|part| !part.is_empty()).collect();
    let Some(found) = current.get(type_name) else { return vec![format!("the stored {type_name} was removed")] };
    let has_grown = found.len() > released.len();

    let first_difference =
        released.iter().enumerate().find(|(index, part)| found.get(*index).is_none_or(|found| found != *part));
    if let Some((index, part)) = first_difference {
        let found = found.get(index).map_or("missing", String::as_str);
        return vec![format!(
            "the stored {type_name} changed: expected `{part}`, found `{found}`; add a new type or variant"
        )];
    }

    let Some(name) = type_name.strip_prefix("enum ") else {
        return has_grown
            .then(|| format!("the stored {type_name} has a new field; add a new type instead"))
            .into_iter()
            .collect();
    };

    let later = found[released.len()..].iter().map(|variant| variant.split('(').next().unwrap_or_default());
    let unknown = later.filter(|later| !levels.contains(&format!("(\"{name}\", \"{later}\"")));
    let unknown = unknown.map(|later| {
        format!(
            "the stored {type_name} has a new variant {later} without a feature level: add it to `NEW_VARIANTS` in \
             authority/src/levels.rs"
        )
    });
    unknown.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The types in an agent's files. They are listed separately, because their names are unique only within its crate.
    const RELEASED_AGENT_FILES: &str = include_str!("stored_agent.txt");

    #[test]
    fn released_agent_file_types_are_unchanged() {
        let sources = crate::files::rust_sources();
        let agent_sources = sources.iter().filter(|(path, _)| path.starts_with("node/agent/src/"));
        let current = shapes(&agent_sources.map(|(_, text)| text.as_str()).collect::<String>());

        let (_, levels) = sources.iter().find(|(path, _)| path == "authority/src/levels.rs").unwrap();
        crate::assert_no_violations(&violations(RELEASED_AGENT_FILES, &current, levels));
    }

    const SOURCE: &str = "
        #[derive(Clone, Serialize)]
        pub struct Pair(pub u64, #[serde(skip)] u8, pub(crate) Vec<(A, B)>);
        #[derive(Clone)]
        struct Other { a: u8 }
        #[derive(Serialize)]
        #[serde(transparent)]
        pub enum Kind {
            /// Text.
            One,
            #[serde(rename = \"Two\")]
            Second(Box<X<u8, u8>>),
            Three { a: std::time::Duration, b: [u8; 3] },
        }";
    const LINES: &str =
        "enum Kind: One | Two(Box<X<u8,u8>>) | Three(std::time::Duration, [u8;3])\nstruct Pair: u64 | Vec<(A,B)>\n";

    #[test]
    fn a_shape_lists_fields_and_variants_in_order() {
        assert_eq!(lines(&shapes(SOURCE)), LINES);
        assert_eq!(violations(LINES, &shapes(SOURCE), ""), Vec::<String>::new());
    }

    #[test]
    fn a_renamed_type_keeps_its_serde_name_where_it_is_declared_and_used() {
        let source = "#[derive(Serialize)]\n#[serde(rename = \"Old\")]\nstruct New(u8);\n#[derive(Serialize)]\nstruct User(New);";
        assert_eq!(lines(&shapes(source)), "struct Old: u8\nstruct User: Old\n");
    }

    #[test]
    fn a_variant_of_a_later_released_level_needs_no_row() {
        assert_eq!(violations(&format!("enum Kind: One\n{LINES}"), &shapes(SOURCE), ""), Vec::<String>::new());
    }

    #[test]
    fn incompatible_changes_are_reported() {
        let changed =
            |from: &str, to: &str, levels: &str| violations(LINES, &shapes(&SOURCE.replacen(from, to, 1)), levels);

        assert_eq!(changed("a: std", "renamed: std", "").len(), 0);
        assert_eq!(changed("One,", "", "").len(), 1);
        assert_eq!(changed("One,", "Zero, One,", "").len(), 1);
        assert_eq!(changed("[u8; 3]", "[u8; 4]", "").len(), 1);
        assert_eq!(changed("pub u64,", "pub u64, pub u8,", "").len(), 1);
        assert_eq!(changed("(A, B)>", "(A, B)>, pub u8", "").len(), 1);
        assert_eq!(changed("enum Kind", "enum Kinds", "").len(), 1);
        assert_eq!(changed("[u8; 3] },", "[u8; 3] }, Four,", "").len(), 1);
        assert_eq!(changed("[u8; 3] },", "[u8; 3] }, Four,", "(\"Kind\", \"Four\", X)").len(), 0);
    }
}
