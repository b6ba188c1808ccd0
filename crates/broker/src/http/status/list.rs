//! Size-limited lists for the status page. They stop writing JSON before the response is full.

use std::fmt::{self, Write};

use serde_json::Value;

use crate::http::document::{Document, MAX_BYTES};

/// The maximum size of the JSON of all rows in a status response. The rest of the response's memory lease covers the other
/// fields and the rows in memory.
pub(super) const ROWS_BYTES: usize = MAX_BYTES / 8 * 5;

/// A JSON object whose lists are written row by row.
pub(super) struct Object<'a>(&'a mut Document);

impl<'a> Object<'a> {
    /// Starts writing a JSON object that contains `fields`, and leaves it open for more. `fields` must be a JSON object with
    /// at least one field.
    pub(super) fn begin(document: &'a mut Document, fields: &Value) -> Result<Self, fmt::Error> {
        document.write_str(fields.to_string().strip_suffix('}').ok_or(fmt::Error)?)?;
        Ok(Object(document))
    }

    /// Adds `"name": {"rows": [...], "truncated": ...}` with as many rows as fit in `max_bytes`.
    pub(super) fn list(
        self,
        name: &str,
        rows: impl Iterator<Item = Value>,
        mut is_truncated: bool,
        mut max_bytes: usize,
    ) -> Result<Self, fmt::Error> {
        write!(self.0, ",\"{name}\":{{\"rows\":[")?;
        for (index, row) in rows.enumerate() {
            let row = format!("{}\n{row}", if index == 0 { "" } else { "," });
            if row.len() > max_bytes {
                is_truncated = true;
                break;
            }
            max_bytes -= row.len();
            self.0.write_str(&row)?;
        }
        write!(self.0, "],\"truncated\":{is_truncated}}}")?;
        Ok(self)
    }

    pub(super) fn end(self) -> fmt::Result {
        self.0.write_str("}\n")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use weir_budget::{Budget, Holder};

    use super::*;

    #[test]
    fn a_list_that_does_not_fit_is_valid_json_and_says_so() {
        let budget = Budget::root("http", MAX_BYTES as u64);
        let mut document = Document::new(budget.try_lease(MAX_BYTES as u64, Holder::new("test", 0)).unwrap());
        let row = json!({ "name": "\0".repeat(128) });
        let object = Object::begin(&mut document, &json!({ "n": 1 })).unwrap();
        let object = object.list("long", std::iter::repeat(row.clone()), false, ROWS_BYTES).unwrap();
        object.list("empty", std::iter::empty(), false, 0).unwrap().end().unwrap();
        let parsed: Value = serde_json::from_slice(document.as_ref()).unwrap();
        assert_eq!((&parsed["long"]["rows"][0], &parsed["long"]["truncated"]), (&row, &json!(true)));
        assert_eq!(parsed["empty"], json!({ "rows": [], "truncated": false }));
    }
}
