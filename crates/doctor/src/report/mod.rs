//! The report: as text for a terminal, as one page of HTML, and as JSON for programs. Text and page are written from one
//! model.

mod headline;
pub(crate) mod holders;
mod html;
mod json;
pub(crate) mod model;
mod text;

pub use html::verification_html;
pub(crate) use html::{Summary, html, sections_html};
pub use json::Json;
pub(crate) use json::books;
pub(crate) use text::{dump_text, section};
