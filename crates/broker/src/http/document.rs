//! An HTTP response body of limited size. Memory for the maximum size is leased before rendering, and the lease then shrinks
//! to the actual size.

use std::fmt;
use std::io;

use hyper::body::Bytes;
use weir_budget::{Budget, BudgetError, Holder, Lease};

/// The maximum size of one HTTP response body. The lists in `/memory` and `/health` are limited to far less.
pub(crate) const MAX_BYTES: usize = 64 * 1024;

/// The body of an HTTP response while it is being rendered.
#[derive(Debug)]
pub(crate) struct Document {
    text: Vec<u8>,
    lease: Lease,
}

impl Document {
    /// Waits for a memory lease for the body of one HTTP response.
    pub(crate) async fn lease(budget: &Budget) -> Result<Lease, BudgetError> {
        budget.lease(MAX_BYTES as u64, Holder::new("http document", 0)).await
    }

    /// Creates an empty HTTP response body. The memory lease `lease` covers [`MAX_BYTES`].
    pub(crate) fn new(lease: Lease) -> Self {
        // The buffer's full capacity is reserved at once, so that it is never reallocated; pages that are not written take
        // no memory.
        Document { text: Vec::with_capacity(MAX_BYTES), lease }
    }

    /// Returns the finished HTTP response body. Its memory stays leased until the returned bytes are dropped.
    pub(crate) fn into_bytes(mut self) -> Bytes {
        self.text.shrink_to_fit();
        self.lease.shrink_to(self.text.capacity() as u64);
        Bytes::from_owner(self)
    }

    fn push(&mut self, bytes: &[u8]) -> bool {
        let fits = bytes.len() <= MAX_BYTES - self.text.len();
        if fits {
            self.text.extend_from_slice(bytes);
        }
        fits
    }
}

impl AsRef<[u8]> for Document {
    fn as_ref(&self) -> &[u8] {
        &self.text
    }
}

impl fmt::Write for Document {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        if self.push(text.as_bytes()) { Ok(()) } else { Err(fmt::Error) }
    }
}

impl io::Write for Document {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.push(bytes) { Ok(bytes.len()) } else { Err(io::ErrorKind::OutOfMemory.into()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fmt::Write;

    #[test]
    fn a_document_ends_at_its_limit_and_its_lease_shrinks_and_goes_with_its_bytes() {
        let budget = Budget::root("http", MAX_BYTES as u64);
        let lease = budget.try_lease(MAX_BYTES as u64, Holder::new("test", 0)).unwrap();
        let mut document = Document::new(lease);
        assert!(document.write_str(&"x".repeat(MAX_BYTES)).is_ok());
        assert!(document.write_str("y").is_err());
        drop(document);
        let lease = budget.try_lease(MAX_BYTES as u64, Holder::new("test", 0)).unwrap();
        let mut document = Document::new(lease);
        document.write_str("short").unwrap();
        let bytes = document.into_bytes();
        let other = bytes.clone();
        assert_eq!((&bytes[..], budget.used()), (&b"short"[..], 5));
        drop(bytes);
        assert_eq!(budget.used(), 5);
        drop(other);
        assert_eq!(budget.used(), 0);
    }
}
