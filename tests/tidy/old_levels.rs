//! Only the state machine names a feature level of an old release. The compiler hides its constants from other code,
//! and this check covers the literals.

use super::scan::tokens;

fn is_checked(path: &str) -> bool {
    let is_test = path.split('/').any(|part| matches!(part, "tests" | "tests.rs" | "testing.rs"));
    let is_exempt = ["authority/src/state/", "authority/src/levels.rs", "simulation/"];

    !is_test && !is_exempt.iter().any(|prefix| path.starts_with(prefix))
}

/// Reports each `FeatureLevel` literal in production code, except for zero, which is no level.
pub(crate) fn violations(path: &str, source: &str) -> Vec<String> {
    if !is_checked(path) {
        return Vec::new();
    }

    let tokens = tokens(source.split("#[cfg(test)]\nmod tests {").next().unwrap_or(source));
    let literals = tokens.windows(3).filter(|call| {
        call[0].text == "FeatureLevel" && call[1].text == "(" && call[2].text.parse().is_ok_and(|level: u32| level > 0)
    });

    let advice = "use a constant of authority/src/levels.rs, or a query of authority/src/state/replay.rs for old data";
    literals.map(|call| format!("{path}:{}: a feature level is a literal; {advice}", call[0].line)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn literals_are_reported_outside_the_state_machine_and_the_tests() {
        let source = "cluster.supports(FeatureLevel(5))";
        assert_eq!(violations("node/src/a.rs", source).len(), 1);
        assert!(violations("node/src/tests/a.rs", source).is_empty());
        assert!(violations("authority/src/state/a.rs", source).is_empty());
        assert!(violations("node/src/a.rs", "FeatureLevel(message.reads)").is_empty());
    }
}
