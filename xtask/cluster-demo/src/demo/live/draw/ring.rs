//! Draws the ring: an arc for each control node, with the workers that it hosts around it.

use std::collections::BTreeMap;

use ratatui::Frame;
use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::{Color, Modifier, Style};
use ratatui::widgets::Block;

use super::colour;
use crate::cluster::ring::{Segment, point, segments, short_name};
use crate::demo::live::model::Model;

/// The number of points at which the whole ring is sampled. It exceeds the cells of the ring on any screen.
const POINTS: f64 = 1_000.0;

/// A circle in a grid whose cells are twice as high as they are wide. Radii are in rows.
struct Canvas<'a> {
    buffer: &'a mut Buffer,
    area: Rect,
    radius: f64,
}

pub(super) fn draw(frame: &mut Frame<'_>, area: Rect, model: &Model) {
    let block = Block::bordered().title(" ring: control nodes and workers ");
    let inner = block.inner(area);
    frame.render_widget(block, area);

    let radius = (f64::from(inner.height - 1) / 2.0).min(f64::from(inner.width) / 4.0 - 1.0) - 1.2;
    let mut canvas = Canvas { buffer: frame.buffer_mut(), area: inner, radius };

    let hosted = model.workers.iter().filter_map(|worker| Some((worker.name.clone(), worker.owner.clone()?)));
    let hosts: BTreeMap<String, String> = hosted.collect();
    let segments = segments(&model.shares, &hosts);
    for segment in &segments {
        canvas.draw_arc(segment, model);
    }

    // The labels come last, so that no arc covers one.
    for segment in &segments {
        canvas.draw_labels(segment, model);
    }
}

impl Canvas<'_> {
    /// A dead control node keeps its arc, in grey, until the others drop it from the ring.
    fn draw_arc(&mut self, segment: &Segment<'_>, model: &Model) {
        let is_running = model.controls.iter().any(|it| it.name == segment.control && it.process.is_some());
        let (symbol, colour) =
            if is_running { ("█", colour(segment.control)) } else { ("░", Color::DarkGray) };

        for step in (segment.from * POINTS) as u32..(segment.to * POINTS) as u32 {
            self.put(f64::from(step) / POINTS, self.radius, symbol, Style::new().fg(colour));
        }
    }

    fn draw_labels(&mut self, segment: &Segment<'_>, model: &Model) {
        let style = Style::new().fg(colour(segment.control));
        let middle = (segment.from + segment.to) / 2.0;
        self.put(
            middle,
            self.radius * 0.55,
            &short_name(segment.control),
            style.add_modifier(Modifier::BOLD),
        );

        for (worker, position) in &segment.workers {
            let has_moved = model.workers.iter().any(|it| it.name == *worker && it.has_moved);
            let style = if has_moved { style.add_modifier(Modifier::REVERSED) } else { style };
            self.put(*position, self.radius + 1.4, &short_name(worker), style);
        }
    }

    /// Writes `text` centred on a point of the circle with the given radius.
    fn put(&mut self, position: f64, radius: f64, text: &str, style: Style) {
        let (x, y) = point(position, radius);
        let width = text.chars().count() as f64;
        let column = ((f64::from(self.area.width) - width) / 2.0 + 2.0 * x).round();
        let row = (f64::from(self.area.height - 1) / 2.0 - y).round();

        let column = column.clamp(0.0, f64::from(self.area.width) - width) as u16;
        let row = row.clamp(0.0, f64::from(self.area.height - 1)) as u16;
        self.buffer.set_string(self.area.x + column, self.area.y + row, text, style);
    }
}
