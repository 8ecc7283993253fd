//! A stored or transmitted type never changes after its release. Its fields stay the same, and an enum only gains
//! variants at its end, each with a feature level. `stored.txt` lists the released types by their serde names, because
//! level gating uses those. Field names and the location of a type do not matter.

use std::collections::BTreeMap;

use super::scan::{Token, tokens};

/// One line for each released type and feature level: `enum` or `struct`, the name, and the variants or field types.
pub(crate) const RELEASED: &str = include_str!("stored.txt");
/// The variants of these have their levels in exhaustive matches, which the compiler checks.
const MATCHED: [&str; 2] = ["Command", "StateRecord"];

/// Types by `enum` or `struct` and their name, with their variants or the types of their fields.
pub(crate) type Shapes = BTreeMap<String, Vec<String>>;

/// The tokens of `source`, in which each type and variant with `#[serde(rename)]` has its serde name.
fn tokens_with_serde_names(source: &str) -> Vec<Token<'_>> {
    let (mut all, mut types) = (tokens(source), BTreeMap::new());
    for (index, line) in source.lines().enumerate() {
        let Some(name) = line.trim().strip_prefix("#[serde(rename = \"").and_then(|rest| rest.strip_suffix("\")]"))
        else {
            continue;
        };
        let start = all.partition_point(|token| token.line <= index + 1);
        let mut declaration = all[start..].iter().take_while(|token| token.line == index + 2);
        if declaration.any(|token| matches!(token.text, "struct" | "enum")) {
            types.extend(declaration.next().map(|token| (token.text, name)));
        } else if all[start].text.starts_with(char::is_uppercase) {
            all[start].text = name;
        }
    }
    for token in &mut all {
        token.text = types.get(token.text).unwrap_or(&token.text);
    }
    all
}

/// Every type in `source` that derives `Serialize`.
pub(crate) fn shapes(source: &str) -> Shapes {
    let (all, mut found, mut is_written) = (tokens_with_serde_names(source), Shapes::new(), false);
    for (place, token) in all.iter().enumerate() {
        match token.text {
            "derive" => is_written = inside(&all[place + 1..]).iter().any(|token| token.text == "Serialize"),
            "struct" | "enum" if is_written => {
                let parts = split(inside(&all[place + 2..]));
                let parts =
                    parts.into_iter().map(|part| if token.text == "enum" { variant(part) } else { field(part) });
                found.insert(format!("{} {}", token.text, all[place + 1].text), parts.collect());
                is_written = false;
            }
            "fn" | "impl" | "mod" => is_written = false,
            _ => {}
        }
    }
    found
}

const fn depth_after(depth: usize, text: &str) -> usize {
    match text.as_bytes() {
        b"(" | b"[" | b"{" | b"<" => depth + 1,
        b")" | b"]" | b"}" | b">" => depth.saturating_sub(1),
        _ => depth,
    }
}

/// What is between the first bracket and the one that closes it.
fn inside<'t, 'a>(tokens: &'t [Token<'a>]) -> &'t [Token<'a>] {
    let mut depth = 0;
    for (place, token) in tokens.iter().enumerate() {
        depth = depth_after(depth, token.text);
        if depth == 0 {
            return tokens.get(1..place).unwrap_or_default();
        }
    }
    &[]
}

/// The parts between commas, without their attributes.
fn split<'t, 'a>(tokens: &'t [Token<'a>]) -> Vec<&'t [Token<'a>]> {
    let mut depth = 0;
    let parts = tokens.split(|token| {
        depth = depth_after(depth, token.text);
        depth == 0 && token.text == ","
    });
    let bare = parts.map(|mut part| {
        while part.first().is_some_and(|token| token.text == "#") {
            part = &part[inside(&part[1..]).len() + 3..];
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

/// One line for each type.
pub(crate) fn lines(shapes: &Shapes) -> String {
    shapes.iter().map(|(name, parts)| format!("{name}: {}\n", parts.join(" | "))).collect()
}

/// What of today's types is not what was released. `levels`: the source that gives new variants their levels.
pub(crate) fn violations(released: &str, today: &Shapes, levels: &str) -> Vec<String> {
    released.lines().filter(|line| !line.starts_with('#')).flat_map(|line| violations_of(line, today, levels)).collect()
}

fn violations_of(line: &str, today: &Shapes, levels: &str) -> Vec<String> {
    let (type_name, parts) = line.split_once(": ").unwrap_or((line, ""));
    let released: Vec<&str> = parts.split(" | ").filter(|part| !part.is_empty()).collect();
    let Some(found) = today.get(type_name) else { return vec![format!("the stored {type_name} is gone")] };
    let is_grown = found.len() > released.len();
    let differs =
        released.iter().enumerate().find(|(place, part)| found.get(*place).is_none_or(|found| found != *part));
    if let Some((place, part)) = differs {
        let found = found.get(place).map_or("gone", String::as_str);
        return vec![format!("the stored {type_name} has changed: `{part}` is `{found}`; make a new type or variant")];
    }
    let Some(name) = type_name.strip_prefix("enum ") else {
        return is_grown
            .then(|| format!("the stored {type_name} has a new field; make a new type"))
            .into_iter()
            .collect();
    };
    let later = found[released.len()..].iter().map(|variant| variant.split('(').next().unwrap_or_default());
    let unknown =
        later.filter(|later| !MATCHED.contains(&name) && !levels.contains(&format!("(\"{name}\", \"{later}\"")));
    let unknown = unknown.map(|later| {
        format!("the stored {type_name} has a new variant {later} without a feature level: name it in authority/src/levels.rs")
    });
    unknown.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str = "
        #[derive(Clone, Serialize)]
        pub struct Pair(pub u64, pub(crate) Vec<(A, B)>);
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
    fn a_type_is_its_fields_in_their_order() {
        assert_eq!(lines(&shapes(SOURCE)), LINES);
        assert_eq!(violations(LINES, &shapes(SOURCE), ""), Vec::<String>::new());
    }

    #[test]
    fn a_renamed_type_keeps_its_serde_name_where_it_is_declared_and_used() {
        let source = "#[derive(Serialize)]\n#[serde(rename = \"Old\")]\nstruct New(u8);\n#[derive(Serialize)]\nstruct User(New);";
        assert_eq!(lines(&shapes(source)), "struct Old: u8\nstruct User: Old\n");
    }

    #[test]
    fn whatever_old_bytes_would_not_say_is_a_violation() {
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
