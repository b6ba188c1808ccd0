//! The report: as text for a terminal, as one page of HTML, and as JSON for programs. Text and page are written from one
//! model.

mod headline;
pub(crate) mod holders;
mod html;
mod json;
pub(crate) mod model;
mod text;

pub use crate::compare::comparison_html;
pub use crate::format::{bytes, size, size_with_decimals};
pub use crate::terminal::{Layout, plain};
pub use html::{escape_html, html, verification_html};
pub use json::{Json, json};
pub use text::text;

pub(crate) use html::{Summary, html_with_summary, sections_html};
pub(crate) use json::books;
pub(crate) use text::{dump_text, section};
