//! Draws a pair's last 15 minutes as SVG paths, with one bar for each minute.

use carrack_client::live_traffic::TrafficMinute;
use serde::Serialize;

/// The dimensions, in the units of the `viewBox` in `live_traffic.html`.
const HEIGHT: u64 = 24;
const BAR_WIDTH: usize = 5;
const BAR_SPACING: usize = 7;
/// A single failure among many successes must stay visible.
const BAR_HEIGHT_MIN: u64 = 3;
/// The vertical distance between the strokes that hatch a gap.
const HATCH_SPACING: usize = 6;

#[derive(Default, Serialize)]
pub(super) struct Chart {
    total_path: String,
    failed_path: String,
    gap_path: String,
    total: u64,
    failed: u64,
    gap_minutes: usize,
}

pub(super) fn chart(minutes: &[TrafficMinute]) -> Chart {
    let peak = minutes.iter().map(|minute| minute.total.max(minute.failed)).max().unwrap_or_default();
    let scale = |count: u64| (count.saturating_mul(HEIGHT) / peak).max(BAR_HEIGHT_MIN);
    let mut chart = Chart::default();

    for (index, minute) in minutes.iter().enumerate() {
        let left = index * BAR_SPACING;
        let bar = |height: u64| format!("M{left} {HEIGHT}h{BAR_WIDTH}v-{height}h-{BAR_WIDTH}z");

        if minute.has_gap {
            let stroke = |bottom| format!("M{left} {bottom}l{BAR_WIDTH}-{BAR_WIDTH}");
            chart.gap_path.extend((1..=HEIGHT).rev().step_by(HATCH_SPACING).map(stroke));
            chart.gap_minutes += 1;
        }

        // The baseline means that the minute had no traffic, which is not known of a gap.
        if minute.total > 0 {
            chart.total_path += &bar(scale(minute.total));
        } else if !minute.has_gap {
            chart.total_path += &bar(1);
        }

        if minute.failed > 0 {
            chart.failed_path += &bar(scale(minute.failed));
        }

        chart.total = chart.total.saturating_add(minute.total);
        chart.failed = chart.failed.saturating_add(minute.failed);
    }
    chart
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_differs_from_a_minute_without_traffic_and_one_failure_is_visible() {
        let gap = TrafficMinute { has_gap: true, ..TrafficMinute::default() };
        let busy = TrafficMinute { total: 10_000, failed: 1, has_gap: false };
        let drawn = chart(&[gap, TrafficMinute::default(), busy]);

        assert_eq!(drawn.gap_path, "M0 24l5-5M0 18l5-5M0 12l5-5M0 6l5-5");
        assert_eq!(drawn.total_path, "M7 24h5v-1h-5zM14 24h5v-24h-5z");
        assert_eq!(drawn.failed_path, "M14 24h5v-3h-5z");
    }
}
