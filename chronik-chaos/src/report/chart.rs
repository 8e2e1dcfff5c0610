//! The timeline of the HTML report: faults, throughput, latency and leaders over one time axis.

use std::fmt::Write as _;

use chronik_report::escape;

use crate::schedule::Injection;
use crate::verdict::Timeline;

const WIDTH: f64 = 1_000.0;
/// The plots span from `LEFT` to `RIGHT`; labels are left of them.
const LEFT: f64 = 170.0;
const RIGHT: f64 = 975.0;
const LABEL_CHARS_MAX: usize = 27;
const LANE: f64 = 24.0;
const PLOT: f64 = 110.0;
const TITLE: f64 = 30.0;
/// Width of a leader's label; the label of a leader that is replaced sooner is left out.
const LEADER_LABEL: f64 = 20.0;
const TIME_TICKS_MAX: f64 = 12.0;
const VALUE_TICKS_MAX: f64 = 4.0;
/// Number of time buckets: enough to show the gap of an election, few enough that the page of a day-long run still
/// opens.
const BUCKETS: usize = 400;

const LEGEND: &str = "<p class=legend>\
<span><i class=fault></i>fault, from injection to heal</span> \
<span><i class=unproven></i>fault without a proven effect</span> \
<span><i class=band></i>a fault is active</span> \
<span><i class=acks></i>acknowledged batches</span> \
<span><i class=latency></i>slowest acknowledgement</span> \
<span><b>|n2</b> node 2 is first reported as leader</span></p>";

/// The rules for the elements of the legend and the timeline.
pub(super) const STYLE: &str = "\
svg { width: 100% }
.leader text { font-weight: bold }
.change { stroke: var(--ink); stroke-width: 1.5 }
.fault, .band { fill: #d9655b; background: #d9655b }
.band { opacity: .18 }
.unproven { fill: #999; background: #999 }
.acks { fill: #6f9fd2; background: #6f9fd2 }
.latency { fill: #d99a2b; background: #d99a2b }
.legend i { display: inline-block; width: 1.4em; height: .8em; margin-right: .4em }
";

/// Draws the legend and the timeline.
pub(super) fn draw(page: &mut String, injections: &[Injection], timeline: &Timeline) {
    let mut chart = Chart {
        svg: String::new(),
        end_ns: timeline.end_ns.max(1),
        top: 0.0,
    };
    chart.draw_faults(injections);

    let bucket_ms = chart.bucket_s() * 1e3;
    let all = || timeline.acked.values().flatten();
    let title = format!("Throughput (acknowledged batches/s, per {bucket_ms:.0} ms)");
    let rates = chart.rates(all());
    chart.draw_plot(&title, "acks", "/s", &rates, injections);

    let waits = all().map(|(sent, acked)| (*acked, acked.saturating_sub(*sent) as f64 / 1e6));
    let slowest = chart.buckets(waits, f64::max);
    let title = format!("Produce latency (ms, the slowest acknowledgement per {bucket_ms:.0} ms)");
    chart.draw_plot(&title, "latency", " ms", &slowest, injections);
    chart.draw_partitions(timeline);

    let _ = write!(
        page,
        "<h2>Timeline</h2>{LEGEND}<svg viewBox='0 0 {WIDTH} {height}'>{svg}\
         <text x='{middle}' y='{y}' text-anchor='middle'>time since the start of the run (s)</text></svg>",
        svg = chart.svg,
        middle = f64::midpoint(LEFT, RIGHT),
        y = chart.top + 14.0,
        height = chart.top + 20.0,
    );
}

/// Panels that are drawn from top to bottom.
struct Chart {
    svg: String,
    end_ns: u64,
    /// Where the next element begins.
    top: f64,
}

impl Chart {
    fn x(&self, ns: u64) -> f64 {
        LEFT + ns.min(self.end_ns) as f64 / self.end_ns as f64 * (RIGHT - LEFT)
    }

    /// Returns the left edge and the width of a fault.
    fn extent(&self, injection: &Injection) -> (f64, f64) {
        let from = self.x(injection.at_ns);
        let to = self.x(injection.healed_ns.unwrap_or(self.end_ns));
        (from, (to - from).max(2.0))
    }

    fn bucket_s(&self) -> f64 {
        self.end_ns as f64 / 1e9 / BUCKETS as f64
    }

    /// Aggregates timed points into as many buckets as a page can show.
    fn buckets(
        &self,
        points: impl Iterator<Item = (u64, f64)>,
        gather: impl Fn(f64, f64) -> f64,
    ) -> Vec<f64> {
        let mut buckets = vec![0.0; BUCKETS];
        for (time_ns, value) in points {
            let bucket = (time_ns as f64 / self.end_ns as f64 * BUCKETS as f64) as usize;
            let bucket = &mut buckets[bucket.min(BUCKETS - 1)];
            *bucket = gather(*bucket, value);
        }
        buckets
    }

    /// Returns the acknowledgements per second in each bucket.
    fn rates<'a>(&self, acked: impl Iterator<Item = &'a (u64, u64)>) -> Vec<f64> {
        let share = 1.0 / self.bucket_s();
        self.buckets(acked.map(|(_, acked)| (*acked, share)), |sum, share| {
            sum + share
        })
    }

    fn draw_faults(&mut self, injections: &[Injection]) {
        if injections.is_empty() {
            return;
        }

        let bottom = self.begin_panel("Faults", injections.len() as f64 * LANE);
        for injection in injections {
            let (from, width) = self.extent(injection);
            let (class, effect) = match &injection.proof {
                Some(proof) => ("fault", proof.as_str()),
                None => (
                    "unproven",
                    injection.no_effect.as_deref().unwrap_or("no proven effect"),
                ),
            };

            let name = format!("{} ({})", injection.id, injection.fault);
            self.draw_label(&name, self.top + LANE / 2.0);
            let _ = write!(
                self.svg,
                "<rect class='{class}' x='{from:.1}' y='{:.1}' width='{width:.1}' height='16'><title>{}</title></rect>",
                self.top + 4.0,
                escape(&format!("{name} on {}: {effect}", injection.target)),
            );
            self.top += LANE;
        }

        self.end_panel(bottom);
    }

    fn draw_plot(
        &mut self,
        title: &str,
        class: &str,
        unit: &str,
        values: &[f64],
        injections: &[Injection],
    ) {
        let bottom = self.begin_panel(title, PLOT);
        // The opacity is the group's, so that overlapping faults are no darker.
        self.svg.push_str("<g class='band'>");
        for injection in injections {
            let (from, width) = self.extent(injection);
            let _ = write!(
                self.svg,
                "<rect x='{from:.1}' y='{:.1}' width='{width:.1}' height='{PLOT}'/>",
                self.top
            );
        }

        self.svg.push_str("</g>");
        let most = highest(values);
        let step = round_step(most / VALUE_TICKS_MAX);
        let steps = (most / step).ceil();
        for tick in 0..=steps as u32 {
            let y = bottom - f64::from(tick) / steps * PLOT;
            self.draw_line("grid", (LEFT - 4.0, y), (RIGHT, y));
            self.draw_label(&format!("{}{unit}", tick_label(tick, step)), y);
        }

        self.draw_area(class, values, steps * step, bottom, PLOT);
        self.end_panel(bottom);
    }

    fn draw_partitions(&mut self, timeline: &Timeline) {
        let rates: Vec<Vec<f64>> = timeline
            .acked
            .values()
            .map(|acked| self.rates(acked.iter()))
            .collect();
        let most = highest(&rates.concat());
        let title = format!(
            "Leaders and throughput by partition (each lane from 0 to {most:.0} batches/s)"
        );
        let bottom = self.begin_panel(&title, rates.len() as f64 * LANE);

        for (partition, rates) in timeline.acked.keys().zip(&rates) {
            let top = self.top;
            self.draw_label(partition, top + LANE / 2.0);
            self.draw_area("acks", rates, most, top + LANE, LANE - 4.0);
            let terms = timeline
                .leaders
                .get(partition)
                .map(Vec::as_slice)
                .unwrap_or_default();
            for (index, term) in terms.iter().enumerate() {
                let x = self.x(term.since_ns);
                let _ = write!(
                    self.svg,
                    "<g class='leader'><title>node {} leads epoch {} from {:.2} s</title>",
                    term.leader,
                    term.term,
                    term.since_ns as f64 / 1e9
                );

                self.draw_line("change", (x, top + 2.0), (x, top + LANE));
                let next = terms.get(index + 1);
                if next.is_none_or(|next| self.x(next.since_ns) - x >= LEADER_LABEL) {
                    let _ = write!(
                        self.svg,
                        "<text x='{:.1}' y='{:.1}'>n{}</text>",
                        x + 3.0,
                        top + 13.0,
                        term.leader
                    );
                }

                self.svg.push_str("</g>");
            }

            self.top += LANE;
        }

        self.end_panel(bottom);
    }

    /// Draws a title and the time axis of a panel of this height, and returns its bottom.
    fn begin_panel(&mut self, title: &str, height: f64) -> f64 {
        self.top += TITLE;
        let top = self.top;
        let bottom = self.top + height;
        let _ = write!(
            self.svg,
            "<text class='title' x='{LEFT}' y='{:.1}'>{title}</text>",
            top - 10.0
        );
        let end_s = self.end_ns as f64 / 1e9;
        let step = round_step(end_s / TIME_TICKS_MAX);

        for tick in 0..=(end_s / step) as u32 {
            let x = self.x((f64::from(tick) * step * 1e9) as u64);
            self.draw_line("grid", (x, top), (x, bottom + 4.0));
            let _ = write!(
                self.svg,
                "<text x='{x:.1}' y='{:.1}' text-anchor='middle'>{} s</text>",
                bottom + 16.0,
                tick_label(tick, step)
            );
        }

        bottom
    }

    fn end_panel(&mut self, bottom: f64) {
        self.draw_line("axis", (LEFT, bottom), (RIGHT, bottom));
        self.top = bottom + 20.0;
    }

    /// Draws a label left of the plots, centred on `y`.
    fn draw_label(&mut self, text: &str, y: f64) {
        let mut shown: String = text.chars().take(LABEL_CHARS_MAX).collect();
        if shown.len() < text.len() {
            shown.push('…');
        }

        let _ = write!(
            self.svg,
            "<text x='{}' y='{:.1}' text-anchor='end'>{}</text>",
            LEFT - 8.0,
            y + 4.0,
            escape(&shown)
        );
    }

    fn draw_line(&mut self, class: &str, (x1, y1): (f64, f64), (x2, y2): (f64, f64)) {
        let _ = write!(
            self.svg,
            "<line class='{class}' x1='{x1:.1}' y1='{y1:.1}' x2='{x2:.1}' y2='{y2:.1}'/>"
        );
    }

    fn draw_area(&mut self, class: &str, values: &[f64], most: f64, bottom: f64, height: f64) {
        let _ = write!(self.svg, "<path class='{class}' d='M{LEFT} {bottom:.1}");
        for (index, value) in values.iter().enumerate() {
            let x = LEFT + (index + 1) as f64 / BUCKETS as f64 * (RIGHT - LEFT);
            let _ = write!(self.svg, "V{:.1}H{x:.1}", bottom - value / most * height);
        }
        let _ = write!(self.svg, "V{bottom:.1}z'/>");
    }
}

/// The top of a scale for these values; 1 if all are zero.
fn highest(values: &[f64]) -> f64 {
    let positive = values.iter().copied().filter(|value| *value > 0.0);
    positive.reduce(f64::max).unwrap_or(1.0)
}

/// Rounds a positive number up to 1, 2 or 5 times a power of ten.
fn round_step(least: f64) -> f64 {
    let power = 10f64.powf(least.log10().floor());
    let mut steps = [1.0, 2.0, 5.0].into_iter().map(|factor| factor * power);
    steps.find(|step| *step >= least).unwrap_or(10.0 * power)
}

/// Formats a multiple of a step with as many decimals as the step has.
fn tick_label(tick: u32, step: f64) -> String {
    let decimals = (-step.log10() - 1e-9).ceil().max(0.0) as usize;
    format!("{:.decimals$}", f64::from(tick) * step)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_are_round_numbers() {
        let third = |least: f64| tick_label(3, round_step(least));
        assert_eq!(
            [0.09, 0.3, 0.7, 1.2, 430.0].map(third),
            ["0.3", "1.5", "3", "6", "1500"]
        );
    }

    #[test]
    fn axes_have_ticks_with_units() {
        let mut timeline = Timeline::default();
        timeline.end_ns = 40_000_000_000;

        // One batch in a bucket of 100 ms, after 70 ms.
        timeline
            .acked
            .insert("<t>/0".into(), vec![(1_000_000_000, 1_070_000_000)]);

        let mut page = String::new();
        draw(&mut page, &[], &timeline);
        for label in [
            ">0 s<",
            ">5 s<",
            ">40 s<",
            ">10/s<",
            ">80 ms<",
            ">&lt;t&gt;/0<",
        ] {
            assert!(page.contains(label), "{label}");
        }
    }

    #[test]
    fn an_empty_run_is_drawn() {
        let mut page = String::new();
        draw(&mut page, &[], &Timeline::default());
        assert!(!page.contains("NaN") && !page.contains("inf"), "{page}");
    }
}
