//! What the reports of `chronik-bench`, `chronik-chaos` and `xtask` share: an HTML page, tables, charts and JUnit files.
//!
//! Everything is rendered into strings. A page is one file without scripts or external requests, so that it can be
//! attached to a ticket and opened anywhere.

mod bar_chart;
mod junit;
mod line_chart;
mod page;
mod table;
mod text;

pub use bar_chart::{Bar, BarChart};
pub use junit::{CaseOutcome, TestCase, render_junit};
pub use line_chart::{Chart, Series};
pub use page::{Page, Tone};
pub use table::{Cell, Table};
pub use text::{escape, format_duration, format_short};
