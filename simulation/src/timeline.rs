//! Renders a simulation run as a self-contained HTML timeline. It shows each server's role and activity, the duration
//! of each fault, issued certificates, handshakes and rejections. All shapes are drawn here, and the page's script only
//! handles zooming, details and search.

mod drawing;
mod lanes;
mod page;

use self::{drawing::Drawing, lanes::lanes};
use crate::{scenario::Scenario, trace::Trace, world::Report};

/// Renders the run as an HTML page.
pub fn render(scenario: &Scenario, report: &Report, trace: &Trace) -> String {
    let events: Vec<_> = trace.kept().collect();
    let ends_at = events.last().map_or(1, |event| event.at).max(report.simulated_micros).max(1);
    let lanes = lanes(&events, ends_at);
    page::page(scenario, report, &events, &Drawing::from_lanes(&lanes, ends_at))
}

/// Escapes text for use in HTML content and attributes. All of the timeline's escaping goes through this function.
fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '"' => escaped.push_str("&quot;"),
            '\'' => escaped.push_str("&#39;"),
            // Control characters are invalid in HTML, and a server's message must not break the page.
            character if character.is_control() && character != '\n' && character != '\t' => {
                escaped.push(char::REPLACEMENT_CHARACTER);
            }
            character => escaped.push(character),
        }
    }
    escaped
}

#[cfg(test)]
mod tests;
