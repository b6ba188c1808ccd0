//! Tests of evidence in archives and folders: size limits, corruption, and entry names that must never be used as paths.

use std::fs;
use std::io::{Cursor, Write};

use weir_doctor::evidence::Bundle;

use crate::bundle;

pub(crate) fn zip(prefix: &str, files: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut writer = zip::ZipWriter::new(Cursor::new(Vec::new()));
    for (index, content) in files.iter().enumerate() {
        writer.start_file(format!("{prefix}{index}"), zip::write::SimpleFileOptions::default()).unwrap();
        writer.write_all(content.as_ref()).unwrap();
    }
    writer.finish().unwrap().into_inner()
}

pub(crate) fn tar_gz(files: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut builder =
        tar::Builder::new(flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast()));
    for (index, content) in files.iter().enumerate() {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.as_ref().len() as u64);
        builder.append_data(&mut header, format!("logs/{index}"), content.as_ref()).unwrap();
    }
    builder.into_inner().unwrap().finish().unwrap()
}

#[test]
fn limits_and_corruption_are_errors_and_earlier_entries_count() {
    let one = tar_gz(&["-Xmx1g"]);
    let three_deep = tar_gz(&[zip("", &[&one])]);
    assert_eq!(bundle(&three_deep).evidence().command_lines.len(), 1);
    for (bytes, error, read) in [
        (zip("", &[three_deep]), "nested more than 3 deep", 0),
        (tar_gz(&["-Xmx1g"; 1001]), "more than 1000 files", 1000),
        (zip(&"n".repeat(60_000), &[""; 40]), "zip directory exceeds", 0),
        (one[..one.len() - 4].to_vec(), "cannot read", 1),
    ] {
        let bundle = bundle(&bytes);
        assert!(bundle.errors().concat().contains(error), "{error}: {:?}", bundle.errors());
        assert_eq!(bundle.evidence().command_lines.len(), read);
    }
}

#[test]
fn entries_are_never_extracted() {
    let dir = tempfile::tempdir().unwrap();
    let bundle = bundle(&zip(&format!("{}/", dir.path().display()), &["-Xmx1g"]));
    assert_eq!(bundle.evidence().command_lines.len(), 1);
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);
}

#[test]
fn folders_are_read_eight_levels_deep() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir_all(dir.path().join("d/".repeat(9))).unwrap();
    for depth in [8, 9] {
        fs::write(dir.path().join("d/".repeat(depth)).join("options"), "-Xmx1g").unwrap();
    }
    let bundle = Bundle::collect(&[dir.path().into()]).unwrap();
    assert_eq!((bundle.evidence().command_lines.len(), bundle.is_complete()), (1, false));
}
