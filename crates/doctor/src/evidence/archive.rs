//! Streams the entries of tar and zip archives in bounded memory. Input is untrusted.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::rc::Rc;

/// The maximum size of a zip file's directory, or of the headers of one tar entry, because the archive libraries hold these
/// in memory.
const MAX_INDEX_BYTES: u64 = 2 << 20;

#[derive(Debug, Clone, Copy)]
pub(super) enum Format {
    Tar,
    Zip,
}

impl Format {
    /// The format of an input that begins with `head`.
    pub(super) fn of(head: &[u8]) -> Option<Self> {
        if head.starts_with(b"PK\x03\x04") {
            return Some(Self::Zip);
        }
        matches!(head.get(257..265)?, b"ustar\x0000" | b"ustar  \0").then_some(Self::Tar)
    }
}

/// A limit on the total bytes that several readers may read together.
#[derive(Debug, Clone)]
pub(super) struct Allowance {
    left: Rc<Cell<u64>>,
    bytes: u64,
    what: &'static str,
}

impl Allowance {
    pub(super) fn new(bytes: u64, what: &'static str) -> Self {
        Self { left: Rc::new(Cell::new(bytes)), bytes, what }
    }

    /// Wraps `input` in a reader that fails once this shared limit on bytes is used up.
    pub(super) fn limit<R>(&self, input: R) -> Limited<R> {
        Limited { input, allowance: self.clone() }
    }
}

pub(super) struct Limited<R> {
    input: R,
    allowance: Allowance,
}

impl<R: Read> Read for Limited<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(into)?;
        let Allowance { left, bytes, what } = &self.allowance;
        if left.replace(left.get().saturating_sub(count as u64)) < count as u64 {
            return Err(io::Error::other(format!("{what} exceeds {bytes} bytes; unpack the files you need")));
        }
        Ok(count)
    }
}

impl<R: Seek> Seek for Limited<R> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.input.seek(to)
    }
}

/// A callback that receives the name and content of each regular file in an archive. If it returns an error, reading the
/// archive stops.
pub(super) type Visit<'v> = dyn FnMut(&str, io::Result<&mut dyn Read>) -> io::Result<()> + 'v;

pub(super) fn read_tar(input: &mut dyn Read, expanded: &Allowance, visit: &mut Visit<'_>) -> io::Result<()> {
    let headers = Allowance::new(MAX_INDEX_BYTES, "a tar header");
    let mut archive = tar::Archive::new(headers.limit(&mut *input));
    for entry in archive.entries()? {
        let entry = entry?;
        headers.left.set(u64::MAX);
        let (name, kind) =
            (String::from_utf8_lossy(&entry.path_bytes()).into_owned(), entry.header().entry_type());
        let mut content = expanded.limit(entry);
        if kind.is_file() || kind.is_gnu_sparse() {
            visit(&name, Ok(&mut content))?;
        }
        io::copy(&mut content, &mut io::sink())?;
        headers.left.set(MAX_INDEX_BYTES);
    }
    // Read the input to its end, because the gzip checksum comes after the end of the tar archive.
    io::copy(&mut expanded.limit(input), &mut io::sink()).map(drop)
}

pub(super) fn read_zip(file: &File, expanded: &Allowance, visit: &mut Visit<'_>) -> io::Result<()> {
    let directory = Allowance::new(MAX_INDEX_BYTES, "the zip directory");
    let mut archive = zip::ZipArchive::new(directory.limit(file))?;
    directory.left.set(u64::MAX);
    for index in 0..archive.len() {
        match archive.by_index(index) {
            Ok(entry) if !entry.is_file() => {}
            Ok(entry) => {
                let name = String::from_utf8_lossy(entry.name_raw()).into_owned();
                visit(&name, Ok(&mut expanded.limit(entry)))?;
            }
            Err(error) => visit(&format!("entry {}", index + 1), Err(error.into()))?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expanded_bytes_and_header_bytes_are_limited() {
        for (name_bytes, expected) in [(1, "content exceeds 100 bytes"), (3 << 20, "tar header exceeds")] {
            let mut builder = tar::Builder::new(Vec::new());
            let mut header = tar::Header::new_gnu();
            header.set_size(101);
            builder.append_data(&mut header, "n".repeat(name_bytes), &[0; 101][..]).unwrap();
            let bytes = builder.into_inner().unwrap();
            let error = read_tar(&mut bytes.as_slice(), &Allowance::new(100, "content"), &mut |_, _| Ok(()))
                .unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
