//! Bar charts as SVG files that bring their own style and background, so that any page can show them.

use std::fmt::Write as _;

use crate::line_chart::{COLOURS, THEME, WIDTH};
use crate::text::escape;

const MARGIN: f64 = 16.0;
const TOP: f64 = 54.0;
const NAMES_END: f64 = 270.0;
const BARS_START: f64 = 278.0;
/// Leaves room for the text behind the longest bar.
const BAR_MAX: f64 = 300.0;
const BAR_HEIGHT: f64 = 14.0;
const LINE_HEIGHT: f64 = 18.0;
const GROUP_GAP: f64 = 12.0;
/// Indexes into [`COLOURS`]: grey for the first bar of a group, which the others are compared with.
const BAR_COLOURS: [usize; 3] = [6, 0, 5];

/// Groups of labelled bars. Each group has its own scale, which starts at zero.
pub struct BarChart {
    pub title: String,
    pub subtitle: String,
    pub groups: Vec<(String, Vec<Bar>)>,
    /// Lines below the bars.
    pub notes: Vec<String>,
}

pub struct Bar {
    pub name: String,
    /// No bar is drawn unless it is a positive number.
    pub value: f64,
    pub text: String,
}

impl BarChart {
    pub fn render(&self) -> String {
        let mut body = String::new();
        let mut y = TOP;
        for (label, bars) in &self.groups {
            draw_text(&mut body, "label", MARGIN, y, label);
            draw_bars(&mut body, y, bars);
            y += LINE_HEIGHT * bars.len() as f64 + GROUP_GAP;
        }

        for note in &self.notes {
            draw_text(&mut body, "tick", MARGIN, y, note);
            y += LINE_HEIGHT;
        }

        let height = y + MARGIN / 2.0;
        // The attribute `fill` is for viewers that do not know CSS variables.
        let mut svg = format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" width=\"{WIDTH}\" height=\"{height}\" \
             role=\"img\" aria-label=\"{}\">\n<style>{THEME}</style>\n\
             <rect class=\"paper\" width=\"{WIDTH}\" height=\"{height}\" rx=\"6\" fill=\"#fff\"/>\n",
            escape(&self.title)
        );
        draw_text(&mut svg, "title", MARGIN, 12.0, &self.title);
        draw_text(&mut svg, "tick", MARGIN, 29.0, &self.subtitle);
        svg + &body + "</svg>\n"
    }
}

fn draw_bars(svg: &mut String, top: f64, bars: &[Bar]) {
    let largest = bars.iter().map(|bar| bar.value).fold(0.0, f64::max);
    for (number, bar) in bars.iter().enumerate() {
        let y = top + LINE_HEIGHT * number as f64;
        let width = if bar.value.is_finite() && bar.value > 0.0 {
            (bar.value / largest * BAR_MAX).max(1.0)
        } else {
            0.0
        };
        draw_text(svg, "tick end", NAMES_END, y, &bar.name);
        let _ = writeln!(
            svg,
            "<rect x=\"{BARS_START}\" y=\"{y}\" width=\"{width:.1}\" height=\"{BAR_HEIGHT}\" fill=\"{}\"/>",
            COLOURS[BAR_COLOURS[number % BAR_COLOURS.len()]]
        );
        draw_text(svg, "label", BARS_START + width + 6.0, y, &bar.text);
    }
}

/// Draws text at the height of a bar whose top is at `y`.
fn draw_text(svg: &mut String, class: &str, x: f64, y: f64, text: &str) {
    let _ = writeln!(
        svg,
        "<text class=\"{class}\" x=\"{x:.1}\" y=\"{:.1}\">{}</text>",
        y + BAR_HEIGHT - 3.0,
        escape(text)
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bars_are_proportional_and_a_missing_value_has_none() {
        let bar = |value: f64| Bar {
            name: "a & b".to_owned(),
            value,
            text: "text".to_owned(),
        };
        let chart = BarChart {
            title: "<title>".to_owned(),
            subtitle: String::new(),
            groups: vec![("group".to_owned(), vec![bar(1.0), bar(3.0), bar(f64::NAN)])],
            notes: Vec::new(),
        };
        let svg = chart.render();

        for part in [
            "width=\"100.0\"",
            "width=\"300.0\"",
            "width=\"0.0\"",
            "a &amp; b",
            "&lt;title&gt;",
            "prefers-color-scheme: dark",
        ] {
            assert!(svg.contains(part), "{part} is not in {svg}");
        }

        assert!(!svg.contains("NaN"));
    }
}
