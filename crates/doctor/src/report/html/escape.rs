//! Builds an HTML page safely: only this program's own strings (`&'static str`) are written as markup, and all other text is
//! escaped.

use std::fmt::Write as _;

use crate::language::{Language, Text};
use crate::pattern::pattern;
use crate::terminal::is_hidden;

/// Escapes text for an HTML element or a quoted attribute. Invisible characters are shown as their code points.
pub fn escape_html(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    push_escaped(&mut out, text);
    out
}

fn push_escaped(out: &mut String, text: &str) {
    for c in text.chars() {
        match c {
            '&' => out.push_str("&amp;"),
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '"' => out.push_str("&quot;"),
            '\'' => out.push_str("&#39;"),
            // Invisible and bidirectional control characters are written as their code points.
            c if is_hidden(c) => {
                let _ = write!(out, "⟨U+{:04X}⟩", u32::from(c));
            }
            c => out.push(c),
        }
    }
}

/// A page that is being written. Invariant: external text can become neither markup nor an attribute, is shown in the
/// order in which it was given, and hides nothing.
pub(super) struct Page {
    out: String,
    pub(super) language: Language,
}

impl Page {
    pub(super) fn new(language: Language) -> Self {
        Self { out: String::new(), language }
    }

    /// Writes the program's own markup without escaping it.
    pub(super) fn raw(&mut self, markup: &'static str) {
        self.out.push_str(markup);
    }

    /// Writes text of any origin, escaped for HTML.
    pub(super) fn text(&mut self, text: &str) {
        push_escaped(&mut self.out, text);
    }

    /// Writes `text` in the page's language, escaped for HTML.
    pub(super) fn say(&mut self, text: &Text) {
        self.text(text.get(self.language));
    }

    /// Writes a text in the page's language, with JVM options and settings marked as code so that they do not break at a
    /// hyphen.
    pub(super) fn say_with_options(&mut self, text: &Text) {
        let (text, mut end) = (text.get(self.language), 0);
        for option in
            pattern!(r"-(?:D[a-z]|XX:|Xm)[\w.:+=-]*\w|\b[a-z]\w*(?:\.[\w-]+)+=[\w.-]*\w").find_iter(text)
        {
            self.text(&text[end..option.start()]);
            self.raw("<code class=\"option\">");
            self.text(option.as_str());
            self.raw("</code>");
            end = option.end();
        }
        self.text(&text[end..]);
    }

    /// Appends ` name="value"` to the HTML tag that is being written, with the value escaped.
    pub(super) fn attribute(&mut self, name: &'static str, value: &str) {
        self.raw(" ");
        self.raw(name);
        self.raw("=\"");
        self.text(value);
        self.raw("\"");
    }

    pub(super) fn finish(self) -> String {
        self.out
    }
}
