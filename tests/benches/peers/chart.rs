//! Draws rows of a results table as an SVG bar chart. A bar shows the median, and a line shows the range.
//! All rows share one scale, and each row shows only the products that support its workload.

use crate::figures::Figures;

const WIDTH: f64 = 720.0;
const LABEL_WIDTH: f64 = 210.0;
const BAR_WIDTH_MAX: f64 = 440.0;
const LINE_HEIGHT: f64 = 28.0;

pub(super) fn render(figures: &Figures, rows: &[String]) -> String {
    let bars = |row| figures.row(row).filter_map(|(title, samples)| Some((title, samples?)));
    let largest = rows.iter().flat_map(|row| bars(row)).map(|(_, samples)| samples.range().1).fold(1.0, f64::max);
    let x = |value: f64| LABEL_WIDTH + value / largest * BAR_WIDTH_MAX;

    let mut elements = Vec::new();
    let mut y = 0.0;
    for row in rows.iter().filter(|row| bars(row).next().is_some()) {
        y += LINE_HEIGHT;
        elements.push(format!(r#"<text x="12" y="{y}" font-weight="bold">{row}</text>"#));
        for (title, samples) in bars(row) {
            y += LINE_HEIGHT;
            let median = samples.median();
            let (min, max) = samples.range();
            let color = if title.starts_with("carrack") { "#4c8fe0" } else { "#aab2bd" };
            let title = title.replace('&', "&amp;").replace('<', "&lt;");
            elements.extend([
                format!(r#"<text x="12" y="{y}" dy="5">{title}</text>"#),
                format!(r#"<path d="M{LABEL_WIDTH} {y}H{:.0}" stroke="{color}" stroke-width="20"/>"#, x(median)),
                format!(r#"<path d="M{:.0} {y}H{:.0}" stroke="black"/>"#, x(min), x(max)),
                format!(r#"<text x="{:.0}" y="{y}" dx="8" dy="5">{median:.0}</text>"#, x(max)),
            ]);
        }
        y += LINE_HEIGHT;
    }

    format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{y}" font-family="sans-serif" font-size="14">
<rect width="100%" height="100%" fill="white"/>
{}
</svg>
"#,
        elements.join("\n")
    )
}
