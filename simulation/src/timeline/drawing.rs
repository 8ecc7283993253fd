//! Renders the timeline's lanes as SVG. Shapes use milliseconds as their x coordinate, inside a group that is scaled to
//! the page width, so zooming changes a single number. Text is placed outside that group and is repositioned instead of
//! scaled.

use std::fmt::Write as _;

use super::{
    escape,
    lanes::{Lane, Shape, ShapeGeometry},
};

/// The height of a timeline row, in pixels. `GAP` is the space between two rows.
const ROW: usize = 18;
const GAP: usize = 4;
/// The vertical space between two timeline lanes (labeled groups of rows), in pixels.
const LANE_GAP: usize = 10;
/// The height of the timeline's time axis, in pixels.
const AXIS_HEIGHT: usize = 22;
/// The width of the timeline's SVG before zooming, in pixels.
pub(super) const WIDTH: u64 = 1200;
/// The target distance between two labels on the time axis before zooming, in pixels.
const AXIS_LABEL_SPACING: u64 = 60;

/// The timeline's SVG and the lane labels next to it.
#[derive(Debug, Default)]
pub(super) struct Drawing {
    pub(super) svg: String,
    /// The lane labels as HTML, each positioned next to its lane.
    pub(super) names: String,
}

impl Drawing {
    /// Draws the timeline's lanes as SVG, for a run that lasts `ends_at` microseconds.
    pub(super) fn from_lanes(lanes: &[Lane], ends_at: u64) -> Self {
        let milliseconds = (ends_at / 1000).max(1);
        let mut shapes = String::new();
        let mut texts = String::new();
        let mut names = String::new();

        let mut top = AXIS_HEIGHT;
        for lane in lanes {
            let height = lane.rows * (ROW + GAP) - GAP;
            let name = escape(&lane.name);
            let description = escape(lane.description);
            line(&mut names, format_args!("<div style=\"top:{top}px\" title=\"{description}\">{name}</div>"));

            let foot = height + 4;
            let y = top - 2;
            line(
                &mut shapes,
                format_args!("<rect class=\"lane\" x=\"0\" y=\"{y}\" width=\"{milliseconds}\" height=\"{foot}\"/>"),
            );
            for shape in &lane.shapes {
                draw(&mut shapes, &mut texts, shape, top + shape.row * (ROW + GAP));
            }

            top += height + LANE_GAP;
        }

        let (grid_lines, grid_labels) = grid(milliseconds, top);
        let scale = format!("{}.{:06}", WIDTH / milliseconds, WIDTH % milliseconds * 1_000_000 / milliseconds);
        let svg = format!(
            "<svg id=\"drawing\" width=\"{WIDTH}\" height=\"{top}\" data-ms=\"{milliseconds}\" role=\"img\" aria-label=\"timeline\">\n<g id=\"scaled\" transform=\"scale({scale},1)\">\n{}{shapes}</g>\n<g id=\"texts\">\n{}{texts}</g>\n</svg>",
            grid_lines, grid_labels
        );
        Self { svg, names }
    }
}

fn draw(shapes: &mut String, texts: &mut String, shape: &Shape, top: usize) {
    let Shape { form, class, event, .. } = shape;
    let label = escape(&shape.label);

    match form {
        ShapeGeometry::Span { from, to } => {
            let x = from / 1000;
            let width = (to / 1000).saturating_sub(from / 1000).max(1);
            rect(shapes, (class, *event), (x, width), (top, ROW));
            text(texts, (class, &label), (x, x + width), top);
        }
        ShapeGeometry::Strip { from, to } => {
            let x = from / 1000;
            let width = (to / 1000).saturating_sub(from / 1000).max(1);
            rect(shapes, (class, *event), (x, width), (top + ROW - 4, 4));
        }
        ShapeGeometry::Tick { at } => {
            let x = at / 1000;
            let foot = top + ROW;
            line(shapes, format_args!("<path class=\"tick {class}\" data-e=\"{event}\" d=\"M{x} {top}V{foot}\"/>"));
            text(texts, (class, &label), (x, u64::MAX), top);
        }
        ShapeGeometry::Bar { from, percent } => {
            let height = usize::try_from(*percent).unwrap_or(100).clamp(4, 100) * ROW / 100;
            let height = height.max(1);
            let x = from / 1000;
            let y = top + ROW - height;
            line(
                shapes,
                format_args!(
                    "<rect class=\"bar\" data-e=\"{event}\" data-n=\"{label}\" x=\"{x}\" y=\"{y}\" width=\"900\" height=\"{height}\"/>"
                ),
            );
        }
    }
}

fn rect(into: &mut String, (class, event): (&str, usize), (x, width): (u64, u64), (y, height): (usize, usize)) {
    line(
        into,
        format_args!(
            "<rect class=\"{class}\" data-e=\"{event}\" x=\"{x}\" y=\"{y}\" width=\"{width}\" height=\"{height}\"/>"
        ),
    );
}

/// Draws a label, which is shown only if it fits between the times `from` and `to`.
fn text(into: &mut String, (class, label): (&str, &str), (from, to): (u64, u64), top: usize) {
    if !label.is_empty() {
        let y = top + ROW - 5;
        let to = if to == u64::MAX { String::new() } else { format!(" data-to=\"{to}\"") };
        line(into, format_args!("<text class=\"on-{class}\" data-at=\"{from}\"{to} y=\"{y}\">{label}</text>"));
    }
}

/// Returns the vertical grid lines and their time labels.
fn grid(milliseconds: u64, height: usize) -> (String, String) {
    let apart = milliseconds * AXIS_LABEL_SPACING / WIDTH / 1000;
    let step = [1, 2, 5, 10, 20, 30, 60, 120, 300].into_iter().find(|step| *step >= apart).unwrap_or(600);

    let mut lines = String::new();
    let mut texts = String::new();
    for second in (0..=milliseconds / 1000).step_by(usize::try_from(step).unwrap_or(600)) {
        let at = second * 1000;
        line(&mut lines, format_args!("<path class=\"grid\" d=\"M{at} 16V{height}\"/>"));
        line(&mut texts, format_args!("<text class=\"second\" data-at=\"{at}\" y=\"12\">{second} s</text>"));
    }
    (lines, texts)
}

fn line(into: &mut String, text: std::fmt::Arguments<'_>) {
    writeln!(into, "{text}").expect("failed to format the timeline's SVG");
}
