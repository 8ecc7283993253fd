//! Draws the soak test's series as an SVG, with one panel each. A panel's scale runs from zero to the series' peak.

use std::time::Duration;

use super::series::{Recording, Series};

const COLUMNS: usize = 3;
const MARGIN: usize = 12;
const HEADING_HEIGHT: usize = 56;
const PANEL_WIDTH: usize = 330;
const PANEL_HEIGHT: usize = 96;
const CURVE_WIDTH: usize = 312;
const CURVE_HEIGHT: f64 = 60.0;

pub(super) fn render(recording: &Recording, duration: Duration) -> String {
    let series = recording.nonzero_series().enumerate();
    let panels = Vec::from_iter(series.map(|(position, series)| render_panel(position, series)));

    let width = MARGIN + COLUMNS * PANEL_WIDTH;
    let height = HEADING_HEIGHT + panels.len().div_ceil(COLUMNS) * PANEL_HEIGHT;
    let minutes = duration.as_secs() / 60;
    let legend = "The warm-up is shaded, a series that still grows is red, and empty tables are omitted.";

    format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" font-family="sans-serif" font-size="12">
<rect width="100%" height="100%" fill="white"/>
<text x="{MARGIN}" y="20" font-weight="bold">{minutes} minutes of churn. {legend}</text>
{}
</svg>
"#,
        panels.join("\n")
    )
}

fn render_panel(position: usize, series: &Series) -> String {
    let left = MARGIN + position % COLUMNS * PANEL_WIDTH;
    let top = HEADING_HEIGHT + position / COLUMNS * PANEL_HEIGHT;
    let warm_up_width = CURVE_WIDTH / 3;

    let title = series.title();
    let peak = series.peak();
    let digits = if peak < 1.0 { 3 } else { 0 };
    let color = if series.growth().is_some() { "#d1242f" } else { "#4c8fe0" };
    let points = curve_points(series);

    format!(
        r#"<g transform="translate({left} {top})">
<text y="-5">{title}: 0 to {peak:.digits$}</text>
<rect width="{warm_up_width}" height="{CURVE_HEIGHT}" fill="whitesmoke"/>
<rect width="{CURVE_WIDTH}" height="{CURVE_HEIGHT}" fill="none" stroke="lightgray"/>
<polyline points="{points}" fill="none" stroke="{color}"/>
</g>"#
    )
}

/// Returns at most one point per pixel. Each is the largest of its samples, so that a brief spike stays visible.
fn curve_points(series: &Series) -> String {
    let peak = series.peak();
    let buckets = series.values.chunks(series.values.len().div_ceil(CURVE_WIDTH));
    let steps = (buckets.len() - 1).max(1);

    let points = buckets.enumerate().map(|(step, bucket)| {
        let value = bucket.iter().copied().fold(0.0, f64::max);
        format!("{},{:.0}", step * CURVE_WIDTH / steps, CURVE_HEIGHT * (1.0 - value / peak))
    });
    Vec::from_iter(points).join(" ")
}
