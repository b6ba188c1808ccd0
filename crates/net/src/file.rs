//! Reads a configuration file whose size is limited.

use std::io::Read;
use std::path::{Path, PathBuf};

/// Why a configuration file cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("cannot read {path:?}: {error}")]
    Io { path: PathBuf, error: std::io::Error },
    #[error("{path:?} is larger than {limit_bytes} bytes")]
    TooLarge { path: PathBuf, limit_bytes: usize },
}

/// Reads a file of at most `limit_bytes`.
pub(crate) fn read_file(path: &Path, limit_bytes: usize) -> Result<Vec<u8>, FileError> {
    let mut bytes = Vec::new();
    (std::fs::File::open(path).and_then(|file| file.take(limit_bytes as u64 + 1).read_to_end(&mut bytes)))
        .map_err(|error| FileError::Io { path: path.to_owned(), error })?;
    if bytes.len() > limit_bytes {
        return Err(FileError::TooLarge { path: path.to_owned(), limit_bytes });
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_above_the_limit_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "12345").unwrap();
        assert_eq!(read_file(file.path(), 5).unwrap(), b"12345");
        assert!(read_file(file.path(), 4).unwrap_err().to_string().contains("larger than 4 bytes"));
    }
}
