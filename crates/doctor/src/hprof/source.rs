//! Where a dump's bytes come from: a plain file, read by position, or gzip of any number of members.
//!
//! The format is recognized by content, not by name. A gzip file that was decompressed once can be read from any place
//! afterwards, at the cost of decompressing from the preceding restart point. Input is untrusted: corruption ends the data at
//! that place and is reported by [`Reader::problem`].

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use super::gzip::{Decoder, GZIP, Point, Points};
use super::pipe::Piped;
use crate::DoctorError;
use crate::language::Text;

/// The storage that holds a dump's bytes: a file or memory.
#[derive(Debug)]
pub(super) enum Store {
    File(File),
    Memory(Vec<u8>),
}

impl Store {
    pub(super) fn read_at(&self, into: &mut [u8], at: u64) -> io::Result<usize> {
        match self {
            Self::File(file) => file.read_at(into, at),
            Self::Memory(bytes) => {
                let from = usize::try_from(at).unwrap_or(usize::MAX).min(bytes.len());
                bytes.get(from..).unwrap_or_default().read(into)
            }
        }
    }
}

/// A dump that can be read more than once.
#[derive(Debug)]
pub struct Origin {
    path: PathBuf,
    file: Arc<Store>,
    stored_bytes: u64,
    gzip: bool,
    inflated: OnceLock<Inflated>,
}

/// What is known of a gzip file once it was decompressed to its end.
#[derive(Debug)]
pub(super) struct Inflated {
    points: Vec<Point>,
    members: usize,
    size_bytes: u64,
    problem: Option<Text>,
}

impl Inflated {
    pub(super) fn new(points: Points, size_bytes: u64, problem: Option<Text>) -> Self {
        Self { points: points.list, members: points.members, size_bytes, problem }
    }
}

impl Origin {
    /// Opens the heap dump file at `path`.
    pub fn open(path: &Path) -> Result<Self, DoctorError> {
        Self::of_file(path, File::open(path).map_err(|error| DoctorError::io(path, error))?)
    }

    /// A dump in an open file; `path` is its name in reports.
    pub(crate) fn of_file(path: &Path, file: File) -> Result<Self, DoctorError> {
        let failed = |error| DoctorError::io(path, error);
        let metadata = file.metadata().map_err(failed)?;
        if metadata.is_dir() {
            return Err(failed(io::Error::from(io::ErrorKind::IsADirectory)));
        }
        Self::of(path, Store::File(file), metadata.len()).map_err(failed)
    }

    /// A dump that is in memory already.
    pub fn of_bytes(path: &Path, bytes: Vec<u8>) -> Self {
        let stored_bytes = bytes.len() as u64;
        let failed = |_| Self {
            path: path.to_path_buf(),
            file: Arc::new(Store::Memory(Vec::new())),
            stored_bytes: 0,
            gzip: false,
            inflated: OnceLock::new(),
        };
        Self::of(path, Store::Memory(bytes), stored_bytes).unwrap_or_else(failed)
    }

    fn of(path: &Path, store: Store, stored_bytes: u64) -> io::Result<Self> {
        let mut head = [0; 2];
        let gzip = store.read_at(&mut head, 0)? == 2 && head == GZIP;
        let (path, file) = (path.to_path_buf(), Arc::new(store));
        Ok(Self { path, file, stored_bytes, gzip, inflated: OnceLock::new() })
    }

    /// The path of the file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Size of the file on disk, in bytes.
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.stored_bytes
    }

    /// Whether the content is gzip.
    pub(crate) fn is_gzip(&self) -> bool {
        self.gzip
    }

    /// Size of the dump in bytes. For gzip it is known only after one complete read.
    pub(crate) fn size_bytes(&self) -> Option<u64> {
        if self.gzip { self.inflated.get().map(|known| known.size_bytes) } else { Some(self.stored_bytes) }
    }

    /// The number of gzip members, once the file has been read completely; 0 for an uncompressed file.
    pub fn members(&self) -> usize {
        self.inflated.get().map_or(0, |known| known.members)
    }

    /// What is wrong with the gzip data, once known.
    pub fn problem(&self) -> Option<&Text> {
        self.inflated.get().and_then(|known| known.problem.as_ref())
    }

    /// Whether the dump can be read in parallel: readers at different offsets then do about as much work in total as one
    /// reader.
    pub(crate) fn is_divisible(&self) -> bool {
        !self.gzip || self.inflated.get().is_some_and(|known| known.points.len() > 1)
    }

    pub(super) fn store(&self) -> &Arc<Store> {
        &self.file
    }

    /// Stores what is known about a gzip file after its first complete decompression.
    pub(super) fn is_inflated(&self, inflated: Inflated) {
        let _ = self.inflated.set(inflated);
    }

    /// A random-access reader. In gzip that was not yet decompressed to its end, only forward seeks are cheap.
    pub fn reader(&self) -> Reader<'_> {
        Reader(match self.gzip {
            false => Kind::Plain(&self.file),
            true => Kind::Gzip(Box::new(GzipReader { origin: self, decoder: None })),
        })
    }

    /// A sequential reader from the beginning. Other threads decompress gzip, and restart points are recorded.
    pub fn stream(&self) -> Reader<'_> {
        Reader(match self.gzip {
            false => Kind::Plain(&self.file),
            true => Kind::Piped(Piped::start(self)),
        })
    }
}

/// Reads the bytes of a plain or gzip-compressed heap dump by their offset.
#[derive(Debug)]
pub struct Reader<'a>(Kind<'a>);

#[derive(Debug)]
enum Kind<'a> {
    Plain(&'a Store),
    Gzip(Box<GzipReader<'a>>),
    Piped(Piped<'a>),
}

impl Reader<'_> {
    /// Whether this reader can jump forward without reading the bytes in between.
    pub(crate) fn seeks(&self) -> bool {
        matches!(self.0, Kind::Plain(_))
    }

    /// Fills `into` with the heap dump's bytes from the offset `at` on, and returns their number. It reads fewer only at the
    /// end of the data, which may come early in a corrupt file.
    pub fn fill(&mut self, at: u64, into: &mut [u8]) -> io::Result<usize> {
        match &mut self.0 {
            Kind::Plain(file) => {
                let mut done = 0;
                while done < into.len() {
                    match file.read_at(&mut into[done..], at + done as u64) {
                        Ok(0) => break,
                        Ok(count) => done += count,
                        Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                        Err(error) => return Err(error),
                    }
                }
                Ok(done)
            }
            Kind::Gzip(reader) => reader.fill(at, into),
            Kind::Piped(reader) => reader.fill(at, into),
        }
    }

    /// The reason why gzip data ended early, if it did.
    pub fn problem(&self) -> Option<Text> {
        match &self.0 {
            Kind::Plain(_) => None,
            Kind::Gzip(reader) => reader.decoder.as_ref().and_then(Decoder::problem).cloned(),
            Kind::Piped(reader) => reader.origin().problem().cloned(),
        }
    }
}

/// A reader that decompresses a gzip file starting at any position.
#[derive(Debug)]
struct GzipReader<'a> {
    origin: &'a Origin,
    decoder: Option<Decoder>,
}

impl GzipReader<'_> {
    fn fill(&mut self, at: u64, into: &mut [u8]) -> io::Result<usize> {
        let first = Point::member(0, 0);
        let points = self.origin.inflated.get().map_or(&[][..], |known| &known.points);
        let after = points.partition_point(|point| point.at <= at);
        let start = points.get(after.saturating_sub(1)).unwrap_or(&first);
        let decoder = match &mut self.decoder {
            Some(decoder) => decoder,
            empty => empty.insert(Decoder::from(&self.origin.file, start, None)?),
        };
        if decoder.at() > at || decoder.at() < start.at {
            decoder.seek(start)?;
        }
        while decoder.at() < at {
            if decoder.skip(at - decoder.at())? == 0 {
                return Ok(0);
            }
        }
        let mut done = 0;
        while let Some(room) = into.get_mut(done..).filter(|room| !room.is_empty()) {
            match decoder.read(room)? {
                0 => break,
                count => done += count,
            }
        }
        Ok(done)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    fn content(size: usize) -> Vec<u8> {
        (0..size).map(|at| (at * at / 7) as u8).collect()
    }

    fn read_all(mut reader: Reader<'_>) -> (Vec<u8>, Option<String>) {
        let mut all = Vec::new();
        let mut piece = vec![0; 70_001];
        loop {
            let count = reader.fill(all.len() as u64, &mut piece).unwrap();
            all.extend_from_slice(&piece[..count]);
            if count < piece.len() {
                return (all, reader.problem().map(|problem| problem.en));
            }
        }
    }

    #[test]
    fn gzip_of_many_members_reads_like_the_plain_file_at_every_place() {
        let dir = tempfile::tempdir().unwrap();
        let content = content(900_000);
        let plain = dir.path().join("plain");
        std::fs::write(&plain, &content).unwrap();
        let packed = dir.path().join("packed");
        let stored: Vec<u8> = content.chunks(100_000).flat_map(gzip).collect();
        std::fs::write(&packed, stored).unwrap();
        let (plain, packed) = (Origin::open(&plain).unwrap(), Origin::open(&packed).unwrap());
        assert!(!plain.is_gzip() && packed.is_gzip() && !packed.is_divisible());
        assert_eq!(read_all(plain.stream()).0, content);
        assert_eq!(read_all(packed.reader()), (content.clone(), None));
        assert_eq!(packed.size_bytes(), None);
        assert_eq!(read_all(packed.stream()), (content.clone(), None));
        assert_eq!((packed.size_bytes(), packed.members()), (Some(900_000), 9));
        assert!(packed.is_divisible());
        let mut reader = packed.reader();
        for at in [850_000_usize, 0, 99_999, 100_000, 250_000, 240_000, 899_999] {
            let mut piece = vec![0; 1_000];
            let count = reader.fill(at as u64, &mut piece).unwrap();
            assert_eq!(piece[..count], content[at..content.len().min(at + 1_000)], "at {at}");
        }
        assert_eq!(reader.fill(900_000, &mut [0; 10]).unwrap(), 0);
    }

    #[test]
    fn damaged_and_truncated_gzip_ends_at_the_damage_and_says_where() {
        let dir = tempfile::tempdir().unwrap();
        let content = content(300_000);
        let stored: Vec<u8> = content.chunks(100_000).flat_map(gzip).collect();
        let path = dir.path().join("cut");
        std::fs::write(&path, &stored[..stored.len() - 20]).unwrap();
        let (read, problem) = read_all(Origin::open(&path).unwrap().stream());
        assert!(content.starts_with(&read) && read.len() > 200_000, "{}", read.len());
        assert!(problem.unwrap().contains("truncated"));

        let mut damaged = stored.clone();
        let middle = stored.len() / 2;
        damaged[middle] ^= 0x55;
        std::fs::write(&path, &damaged).unwrap();
        let (read, problem) = read_all(Origin::open(&path).unwrap().stream());
        assert!(read.len() < content.len());
        assert!(problem.unwrap().contains("corrupt"));

        std::fs::write(&path, [&stored[..], b"trailing"].concat()).unwrap();
        let (read, problem) = read_all(Origin::open(&path).unwrap().stream());
        assert_eq!(read, content);
        assert!(problem.unwrap().contains("not gzip"));
        std::fs::write(&path, [&stored[..], &[0; 512]].concat()).unwrap();
        assert_eq!(read_all(Origin::open(&path).unwrap().stream()), (content, None));
    }

    /// Test data of which a third is random bytes.
    fn mixed(size: usize) -> Vec<u8> {
        let mut rng = fastrand::Rng::with_seed(1);
        (0..size).map(|at| if at.is_multiple_of(3) { rng.u8(..) } else { (at >> 6) as u8 }).collect()
    }

    fn check_everywhere(origin: &Origin, content: &[u8]) {
        let (read, problem) = read_all(origin.stream());
        assert_eq!(problem, None);
        assert!(read == content);
        assert_eq!(origin.size_bytes(), Some(content.len() as u64));
        let mut reader = origin.reader();
        for part in [9, 0, 3, 4, 1, 7, 7, 2] {
            let at = content.len() / 10 * part + 17;
            let mut piece = vec![0; 70_000];
            let count = reader.fill(at as u64, &mut piece).unwrap();
            assert!(piece[..count] == content[at..content.len().min(at + 70_000)], "at {at}");
            assert!(reader.problem().is_none());
        }
    }

    #[test]
    fn a_single_member_is_read_from_places_in_it() {
        let content = mixed(20 << 20);
        let origin = Origin::of_bytes(Path::new("single"), gzip(&content));
        check_everywhere(&origin, &content);
        assert_eq!(origin.members(), 1);
        let points = &origin.inflated.get().unwrap().points;
        assert!((4..=6).contains(&points.len()), "{} points", points.len());
        assert!(origin.is_divisible());
    }

    #[test]
    fn members_are_inflated_side_by_side_whatever_looks_like_one() {
        let mut content = mixed(6 << 20);
        // Put false gzip headers into the content. They appear verbatim in the file wherever a gzip member is stored without
        // compression.
        for at in (1_000..content.len() - 20).step_by(50_000) {
            content[at..at + 10].copy_from_slice(&[0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff]);
        }
        let stored = |bytes: &[u8]| {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::none());
            encoder.write_all(bytes).unwrap();
            encoder.finish().unwrap()
        };
        let packed = content.chunks(300_000).enumerate();
        let packed: Vec<u8> =
            packed.flat_map(|(at, piece)| if at % 2 == 0 { stored(piece) } else { gzip(piece) }).collect();
        let origin = Origin::of_bytes(Path::new("members"), packed.clone());
        check_everywhere(&origin, &content);
        assert_eq!(origin.members(), content.len().div_ceil(300_000));

        // If the gzip file is corrupt in the middle, reading stops there and reports the corruption.
        let mut damaged = packed;
        let middle = damaged.len() / 2;
        damaged[middle..middle + 64].fill(0x55);
        let (read, problem) = read_all(Origin::of_bytes(Path::new("damaged"), damaged).stream());
        assert!(read.len() > 2 << 20 && read.len() < content.len());
        assert!(problem.unwrap().contains("corrupt"));
    }

    #[test]
    fn long_members_among_short_ones_are_inflated_in_order() {
        let content = mixed(9 << 20);
        let (short, long) = content.split_at(1 << 20);
        let (long, last) = long.split_at(7 << 20);
        let packed: Vec<u8> =
            short.chunks(100_000).chain([long]).chain(last.chunks(100_000)).flat_map(gzip).collect();
        let origin = Origin::of_bytes(Path::new("long"), packed);
        check_everywhere(&origin, &content);
        assert_eq!(origin.members(), 11 + 1 + 11);
    }

    #[test]
    fn a_pipe_that_is_left_early_ends_its_thread() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("packed");
        std::fs::write(&path, gzip(&content(8 << 20))).unwrap();
        let origin = Origin::open(&path).unwrap();
        let mut reader = origin.stream();
        assert_eq!(reader.fill(5, &mut [0; 10]).unwrap(), 10);
        drop(reader);
        assert_eq!(origin.size_bytes(), None);
    }
}
