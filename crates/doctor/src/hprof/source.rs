//! A dump's bytes, in a file that is read by position. gzip is decompressed once, into an unnamed temporary file.
//!
//! The format is recognized by content, not by name. Input is untrusted: corrupt gzip data ends the dump at that place.

use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use flate2::bufread::GzDecoder;

use crate::error::DoctorError;
use crate::language::{Text, text};
use crate::temporary;

pub(crate) const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
const BUFFER_BYTES: usize = 256 << 10;

/// A dump that can be read more than once.
#[derive(Debug)]
pub struct Origin {
    pub(crate) path: PathBuf,
    file: File,
    pub(crate) stored_bytes: u64,
    /// The size after decompression.
    pub(crate) size_bytes: u64,
    pub(crate) gzip_members: usize,
    /// Why the gzip data ended early, if it did.
    pub(crate) gzip_problem: Option<Text>,
    bytes_read: AtomicU64,
}

impl Origin {
    /// Opens a dump's file. `tell` is told before gzip is decompressed.
    pub fn open(path: &Path, tell: &dyn Fn(&Text)) -> Result<Self, DoctorError> {
        Self::of_file(path, File::open(path).map_err(|error| DoctorError::io(path, error))?, tell)
    }

    /// A dump that is in memory; `path` is its name in reports.
    pub fn of_bytes(path: &Path, mut bytes: &[u8]) -> Result<Self, DoctorError> {
        let file = temporary::spool(&mut bytes).map_err(|error| DoctorError::io(path, error))?;
        Self::of_file(path, file, &|_| ())
    }

    pub(crate) fn of_file(path: &Path, file: File, tell: &dyn Fn(&Text)) -> Result<Self, DoctorError> {
        let open = || {
            let size_bytes = file.metadata()?.len();
            let mut origin = Self {
                path: path.to_path_buf(),
                file,
                stored_bytes: size_bytes,
                size_bytes,
                gzip_members: 0,
                gzip_problem: None,
                bytes_read: AtomicU64::new(0),
            };
            let mut head = [0; 2];
            if origin.fill(0, &mut head)? == head.len() && head == GZIP_MAGIC {
                let place = temporary::describe(&temporary::directory());
                tell(&text!("decompressing the dump into {place}", "正在把转储解压到 {place}"; place));
                origin.decompress()?;
            }
            Ok(origin)
        };
        open().map_err(|error| DoctorError::io(path, error))
    }

    fn decompress(&mut self) -> io::Result<()> {
        let stored = std::mem::replace(&mut self.file, temporary::file()?);
        let (mut input, mut buffer) = (BufReader::with_capacity(BUFFER_BYTES, stored), vec![0; BUFFER_BYTES]);
        self.size_bytes = 0;
        // Some writers pad a file with zeros.
        while input.fill_buf()?.first().is_some_and(|byte| *byte != 0) {
            let mut member = GzDecoder::new(&mut input);
            self.gzip_members += 1;
            loop {
                let count = match member.read(&mut buffer) {
                    Ok(0) => break,
                    Ok(count) => count,
                    Err(error) if error.raw_os_error().is_some() => return Err(error),
                    Err(error) => {
                        let size = self.size_bytes;
                        self.gzip_problem = Some(match error.kind() {
                            ErrorKind::UnexpectedEof => text!(
                                "the gzip data is truncated after {size} bytes of the dump",
                                "gzip 数据在转储的 {size} 字节之后被截断"
                            ),
                            _ => text!(
                                "the gzip data is corrupt after {size} bytes of the dump: {error}",
                                "gzip 数据在转储的 {size} 字节之后损坏：{error}"
                            ),
                        });
                        return Ok(());
                    }
                };
                temporary::check_space(&self.file, count as u64).map_err(|error| {
                    io::Error::other(format!(
                        "no space to decompress it ({error}); set TMPDIR to a larger disk"
                    ))
                })?;
                self.file.write_all(&buffer[..count])?;
                self.size_bytes += count as u64;
            }
        }
        Ok(())
    }

    /// Fills `into` with the bytes from the offset `at` on, and returns their number. It reads fewer only at the end.
    pub(crate) fn fill(&self, at: u64, into: &mut [u8]) -> io::Result<usize> {
        let count = into.len().min(usize::try_from(self.size_bytes.saturating_sub(at)).unwrap_or(usize::MAX));
        self.file.read_exact_at(&mut into[..count], at)?;
        self.bytes_read.fetch_add(count as u64, Ordering::Relaxed);
        Ok(count)
    }

    pub(crate) fn bytes_read(&self) -> u64 {
        self.bytes_read.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    fn read(stored: &[u8]) -> (Vec<u8>, usize, Option<String>) {
        let origin = Origin::of_bytes(Path::new("dump"), stored).unwrap();
        let mut all = vec![0; 1 << 20];
        let count = origin.fill(0, &mut all).unwrap();
        (all[..count].to_vec(), origin.gzip_members, origin.gzip_problem.map(|problem| problem.en))
    }

    #[test]
    fn gzip_reads_like_the_plain_file_up_to_its_corruption() {
        let content: Vec<u8> = (0..300_000_usize).map(|at| (at * at / 7) as u8).collect();
        let mut stored: Vec<u8> = content.chunks(100_000).flat_map(gzip).collect();
        assert_eq!(read(&content), (content.clone(), 0, None));
        assert_eq!(read(&stored), (content.clone(), 3, None));
        assert_eq!(read(&[&stored[..], &[0; 512]].concat()), (content.clone(), 3, None));
        let (all, _, problem) = read(&[&stored[..], b"some trailing text"].concat());
        assert!(all == content && problem.unwrap().contains("corrupt after 300000 bytes"));
        let (part, _, problem) = read(&stored[..stored.len() - 20]);
        assert!(content.starts_with(&part) && part.len() > 200_000 && problem.unwrap().contains("truncated"));
        let middle = stored.len() / 2;
        stored[middle] ^= 0x55;
        let (part, _, problem) = read(&stored);
        assert!(part.len() < content.len() && problem.unwrap().contains("corrupt"));
    }
}
