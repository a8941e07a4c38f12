//! Renders the report's plots as SVG.

use std::fmt::Write;

use crate::cluster::{Change, Second, Snapshot, ring};
use crate::demo::Mark;

/// The width of every plot, in SVG user units. `LEFT` and `RIGHT` are the margins for labels.
const WIDTH: f64 = 900.0;
const LEFT: f64 = 170.0;
const RIGHT: f64 = 110.0;

/// The height of the latency plot. `BELOW` is the margin for the time axis. `ABOVE` is the margin for the
/// numbered markers that show changes to the cluster.
const HEIGHT: f64 = 300.0;
const BELOW: f64 = 40.0;
const ABOVE: f64 = 24.0;

/// The lower end of the latency axis, in microseconds. The upper end is `CEILING_US`. The axis is
/// logarithmic, because latencies span several orders of magnitude.
const FLOOR_US: f64 = 100.0;
const CEILING_US: f64 = 10_000_000.0;

/// The height of a row in a bar chart. `BAR` is the height of the bar in it.
const ROW: f64 = 30.0;
const BAR: f64 = 20.0;

/// The rings are drawn in square cells.
const RINGS_PER_ROW: usize = 3;
const RING_CELL: f64 = WIDTH / RINGS_PER_ROW as f64;
const RING_RADIUS: f64 = 86.0;

/// The colours that distinguish control nodes, indexed by node number.
const COLOURS: [&str; 8] =
    ["#0e7490", "#a21caf", "#15803d", "#b45309", "#1d4ed8", "#be123c", "#4d7c0f", "#6d28d9"];

/// Escapes `text` for use in HTML content and attribute values.
pub(crate) fn escaped(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => safe.push_str("&amp;"),
            '<' => safe.push_str("&lt;"),
            '>' => safe.push_str("&gt;"),
            '"' => safe.push_str("&quot;"),
            '\'' => safe.push_str("&#39;"),
            // XML does not allow control characters, such as a terminal's colour escapes.
            other if other.is_control() => safe.push(' '),
            other => safe.push(other),
        }
    }
    safe
}

pub(crate) fn colour(control: &str) -> &'static str {
    let number = control.rsplit('-').next().and_then(|number| number.parse::<usize>().ok()).unwrap_or(0);
    COLOURS[number % COLOURS.len()]
}

/// An SVG image that is being written.
struct Svg(String);

impl Svg {
    fn new(height: f64, label: &str) -> Self {
        let label = escaped(label);
        Self(format!("<svg viewBox=\"0 0 {WIDTH} {height:.0}\" role=\"img\" aria-label=\"{label}\">"))
    }

    fn add(&mut self, shape: std::fmt::Arguments<'_>) {
        // Writing to a string never fails.
        let _ = self.0.write_fmt(shape);
    }

    fn text(&mut self, (x, y): (f64, f64), class: &str, text: &str) {
        let text = escaped(text);
        self.add(format_args!("<text x=\"{x:.1}\" y=\"{y:.1}\" class=\"{class}\">{text}</text>"));
    }

    fn bar(&mut self, (x, y): (f64, f64), width: f64, fill: &str) {
        let width = width.max(0.0);
        self.add(format_args!(
            "<rect x=\"{x:.1}\" y=\"{y:.1}\" width=\"{width:.1}\" height=\"{BAR}\" fill=\"{fill}\"/>"
        ));
    }

    fn end(mut self) -> String {
        self.0.push_str("</svg>");
        self.0
    }
}

/// Maps times and latencies to coordinates in the latency plot.
struct Axes {
    from_s: f64,
    until_s: f64,
}

impl Axes {
    fn x(&self, at_s: f64) -> f64 {
        let fraction = ((at_s - self.from_s) / (self.until_s - self.from_s)).clamp(0.0, 1.0);
        LEFT + fraction * (WIDTH - LEFT - RIGHT)
    }

    fn y(latency_us: f64) -> f64 {
        let fraction =
            (latency_us.clamp(FLOOR_US, CEILING_US) / FLOOR_US).log10() / (CEILING_US / FLOOR_US).log10();
        HEIGHT - BELOW - fraction * (HEIGHT - BELOW - ABOVE)
    }
}

/// Plots the latencies over time, with a numbered marker for each change to the cluster.
pub(crate) fn latencies(seconds: &[&Second], marks: &[Mark]) -> String {
    let mut svg = Svg::new(HEIGHT, "latency of requests over time");
    let from_s = seconds.first().map_or(0.0, |second| second.at_s as f64);
    let until_s = seconds.last().map_or(0.0, |second| second.at_s as f64) + 1.0;
    let axes = Axes { from_s, until_s };
    draw_axes(&mut svg, &axes);
    for second in seconds.iter().filter(|second| second.failed > 0) {
        let x = axes.x(second.at_s as f64 + 0.5);
        let (y, failed) = (HEIGHT - BELOW - 6.0, second.failed);
        svg.add(format_args!(
            "<circle cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"4\" class=\"failed\"><title>{failed} failed</title></circle>"
        ));
    }
    draw_line(&mut svg, &axes, seconds, "p50", |second| second.p50_us);
    draw_line(&mut svg, &axes, seconds, "p99", |second| second.p99_us);
    for (number, mark) in marks.iter().enumerate().filter(|(_, mark)| mark.at.as_secs_f64() >= from_s) {
        let x = axes.x(mark.at.as_secs_f64());
        let bottom = HEIGHT - BELOW;
        svg.add(format_args!(
            "<line x1=\"{x:.1}\" y1=\"{ABOVE}\" x2=\"{x:.1}\" y2=\"{bottom}\" class=\"mark\"/>"
        ));
        // Alternate between two heights, so that the numbers of adjacent marks do not overlap.
        let y = if number % 2 == 0 { 10.0 } else { 20.0 };
        svg.text((x, y), "number", &(number + 1).to_string());
    }
    svg.end()
}

fn draw_axes(svg: &mut Svg, axes: &Axes) {
    let right = WIDTH - RIGHT;
    for (latency_us, label) in
        [(1e2, "0.1 ms"), (1e3, "1 ms"), (1e4, "10 ms"), (1e5, "100 ms"), (1e6, "1 s"), (1e7, "10 s")]
    {
        let y = Axes::y(latency_us);
        svg.add(format_args!(
            "<line x1=\"{LEFT}\" y1=\"{y:.1}\" x2=\"{right}\" y2=\"{y:.1}\" class=\"grid\"/>"
        ));
        svg.text((LEFT - 8.0, y + 4.0), "left", label);
    }
    let step_s = step(axes.until_s - axes.from_s);
    let mut at_s = (axes.from_s / step_s).ceil() * step_s;
    while at_s <= axes.until_s {
        svg.text((axes.x(at_s), HEIGHT - BELOW + 18.0), "number", &format!("{at_s} s"));
        at_s += step_s;
    }
}

/// Returns a round tick interval, in seconds, that divides `total_s` into about ten steps.
fn step(total_s: f64) -> f64 {
    let steps = [1.0, 2.0, 5.0, 10.0, 20.0, 30.0, 60.0, 120.0, 300.0];
    steps.into_iter().find(|step| total_s / step <= 12.0).unwrap_or(600.0)
}

/// Draws one latency line, with a gap for each second in which no request was answered.
fn draw_line(
    svg: &mut Svg,
    axes: &Axes,
    seconds: &[&Second],
    name: &str,
    latency_us: impl Fn(&Second) -> u64,
) {
    for stretch in seconds.split(|second| second.answered == 0).filter(|stretch| !stretch.is_empty()) {
        let point = |second: &&Second| {
            let (x, y) = (axes.x(second.at_s as f64 + 0.5), Axes::y(latency_us(second) as f64));
            format!("{x:.1},{y:.1}")
        };
        let points: Vec<String> = stretch.iter().map(point).collect();
        svg.add(format_args!("<polyline points=\"{}\" class=\"{name}\"/>", points.join(" ")));
    }
    if let Some(last) = seconds.iter().rfind(|second| second.answered > 0) {
        let y = Axes::y(latency_us(last) as f64) + 4.0;
        svg.text((WIDTH - RIGHT + 8.0, y), &format!("right {name}-text"), name);
    }
}

/// Draws the ring of each snapshot, and highlights the workers that have moved since the one before.
pub(crate) fn rings(snapshots: &[Snapshot]) -> String {
    let rows = snapshots.len().div_ceil(RINGS_PER_ROW);
    let mut svg = Svg::new(RING_CELL * rows as f64, "the ring after each change");

    for (at, snapshot) in snapshots.iter().enumerate() {
        let x = RING_CELL * ((at % RINGS_PER_ROW) as f64 + 0.5);
        let y = RING_CELL * ((at / RINGS_PER_ROW) as f64 + 0.5);
        draw_ring(&mut svg, (x, y), snapshot, &snapshots[at.saturating_sub(1)]);
    }
    svg.end()
}

fn draw_ring(svg: &mut Svg, centre: (f64, f64), snapshot: &Snapshot, before: &Snapshot) {
    let place = |position, radius| {
        let (x, y) = ring::point(position, radius);
        (centre.0 + x, centre.1 - y)
    };
    svg.text((centre.0, centre.1 + 4.0), "number", &snapshot.label);

    for segment in ring::segments(&snapshot.shares, &snapshot.hosts) {
        let fill = colour(segment.control);
        let middle = (segment.from + segment.to) / 2.0;

        // Two halves, because an arc whose ends coincide is not drawn.
        let [(x0, y0), (x1, y1), (x2, y2)] =
            [segment.from, middle, segment.to].map(|at| place(at, RING_RADIUS));
        let arc = format!("A{RING_RADIUS} {RING_RADIUS} 0 0 1");
        svg.add(format_args!(
            "<path d=\"M{x0:.1} {y0:.1}{arc} {x1:.1} {y1:.1}{arc} {x2:.1} {y2:.1}\" stroke=\"{fill}\"/>"
        ));
        svg.text((x1, y1 + 4.0), "inside", &ring::short_name(segment.control));

        for (worker, position) in segment.workers {
            let (x, y) = place(position, RING_RADIUS + 32.0);
            let former = before.hosts.get(worker).filter(|host| *host != segment.control);
            let outline = former.map_or(fill, |host| colour(host));
            let width = if former.is_some() { 6 } else { 0 };
            svg.add(format_args!(
                "<circle cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"15\" fill=\"{fill}\" stroke=\"{outline}\" stroke-width=\"{width}\"/>"
            ));
            svg.text((x, y + 4.0), "inside", &ring::short_name(worker));
        }
    }
}

/// Plots how many workers and partitions each cluster change moved, next to the ideal (minimum) number.
pub(crate) fn moves(changes: &[Change]) -> String {
    let measured: Vec<_> = changes
        .iter()
        .filter_map(|change| {
            let (workers, partitions) = (change.workers?, change.partitions?);
            let label = format!("{} {}", change.node, change.kind.verb());
            Some((
                label,
                [
                    ("workers", workers.moved, workers.ideal),
                    ("partitions", partitions.partitions, partitions.ideal),
                ],
            ))
        })
        .collect();
    let mut svg = Svg::new(2.5 * ROW * measured.len() as f64 + 6.0, "moves compared with the ideal");
    let all = (WIDTH - LEFT - RIGHT) / 2.0 - 60.0;
    let most = |kind: usize| {
        measured.iter().map(|(_, bars)| bars[kind].1.max(bars[kind].2)).max().unwrap_or(0).max(1) as f64
    };
    for (row, (label, bars)) in measured.iter().enumerate() {
        let y = 2.5 * ROW * row as f64 + 4.0;
        svg.text((LEFT - 8.0, y + 14.0), "left", label);
        for (kind, (noun, moved, ideal)) in bars.iter().enumerate() {
            let x = LEFT + kind as f64 * (all + 120.0);
            let scale = all / most(kind);
            let rows = [
                (*moved, "#0e7490", format!("{moved} {noun}")),
                (*ideal, "#9ca3af", format!("{ideal} ideal")),
            ];
            for (line, (count, fill, caption)) in rows.into_iter().enumerate() {
                let (y, width) = (y + line as f64 * (BAR + 4.0), count as f64 * scale);
                svg.bar((x, y), width, fill);
                svg.text((x + width + 6.0, y + 14.0), "right", &caption);
            }
        }
    }
    svg.end()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markup_characters_are_escaped() {
        assert_eq!(escaped("<a b=\"c\">&'\u{1b}[1m"), "&lt;a b=&quot;c&quot;&gt;&amp;&#39; [1m");
    }

    #[test]
    fn axes_grow_upward_and_rightward() {
        assert!(Axes::y(1_000.0) > Axes::y(2_000.0));
        assert!(Axes::y(CEILING_US * 9.0) >= ABOVE - 0.01, "an out-of-range latency is clamped to the plot");
        let axes = Axes { from_s: 0.0, until_s: 10.0 };
        assert!(axes.x(1.0) < axes.x(2.0) && axes.x(99.0) <= WIDTH - RIGHT);
        assert_eq!(step(50.0), 5.0);
    }

    #[test]
    fn line_has_a_gap_where_no_request_was_answered() {
        let second = |at_s, answered| Second { at_s, answered, p50_us: 500, p99_us: 900, failed: 0 };
        let seconds = [second(0, 5), second(1, 5), second(2, 0), second(3, 5)];
        let svg = latencies(&seconds.iter().collect::<Vec<_>>(), &[]);
        assert_eq!(svg.matches("<polyline").count(), 4, "two lines with two segments each");
        assert!(!svg.contains("NaN"));
    }
}
