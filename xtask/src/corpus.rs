//! Generates fuzz seeds for the protocol crate from the schema: each message at its last version and at a
//! middle one. Files are named after their message, so that a change to one message changes only its files.

use std::fs;
use std::path::Path;

use fastrand::Rng;

use crate::generate;
use crate::random::message;
use crate::schema::{Error, Kind, Message};

/// Writes the seed files for fuzzing the protocol crate.
pub fn write() -> Result<(), Error> {
    let dir = generate::root().join("crates/protocol/tests/corpus");
    let (messages, frames) = (dir.join("fuzz_message"), dir.join("fuzz_record_frame"));
    for dir in [&messages, &frames] {
        fs::create_dir_all(dir).map_err(|e| format!("{}: {e}", dir.display()))?;
    }
    let mut schemas = generate::schema_files()?;
    schemas.sort_by(|a, b| a.module.cmp(&b.module));
    let mut without_key = 0i16;
    for file in &schemas {
        for schema in &file.messages {
            let key = schema.key.unwrap_or(without_key);
            if schema.kind == Kind::Data {
                without_key += 1;
            }
            let span = schema.valid.hi - schema.valid.lo;
            for above in [span, span / 2] {
                let version = schema.valid.lo + above;
                // The random seed comes from the message's unique name, so that a change to another message
                // does not affect it.
                let seed = schema
                    .name()
                    .bytes()
                    .fold(version as u64, |seed, b| seed.wrapping_mul(31) + u64::from(b));
                let body = message(schema, version, &mut Rng::with_seed(seed));
                put(&messages, schema, version, &[&head(schema.kind, key, above), body.as_slice()].concat())?;
                if let Some(which) =
                    ["metadata_records", "remote_log_records"].iter().position(|m| *m == file.module)
                {
                    put(
                        &frames,
                        schema,
                        version,
                        &[&[which as u8, 1, key as u8, version as u8], body.as_slice()].concat(),
                    )?;
                }
            }
        }
    }
    Ok(())
}

fn head(kind: Kind, key: i16, above: i16) -> [u8; 4] {
    let kind = match kind {
        Kind::Request => 0,
        Kind::Response => 1,
        Kind::Data => 2,
        Kind::Record => 3,
        Kind::Key => 4,
        Kind::Value => 5,
    };
    let [high, low] = key.to_be_bytes();
    [kind, high, low, above as u8]
}

fn put(dir: &Path, schema: &Message, version: i16, bytes: &[u8]) -> Result<(), Error> {
    let path = dir.join(format!("{}-{version}", schema.name()));
    fs::write(&path, bytes).map_err(|e| format!("{}: {e}", path.display()))
}
