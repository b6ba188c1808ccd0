//! `weir backup`: copies the state of a standalone server to a new directory, or to standard output as a tar stream.

mod targets;

use std::io::{self, BufWriter, IsTerminal, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use indicatif::HumanBytes;
use weir_broker::BackupSource;
use weir_metadata::properties::{BrokerConfig, keys};

use self::targets::{Directory, Tar};
use crate::properties::PropertyArguments;

const EXAMPLES: &str = "\
Name the server's properties as for `weir server`. To restore, start a server on a copy of the backup.

Examples:
  weir backup --to /backups/monday
  weir backup /etc/weir/server.properties --to /backups/monday
  restic backup --stdin-filename weir.tar --stdin-from-command -- weir backup server.properties --to -";

const STREAM_BUFFER_BYTES: usize = 256 << 10;

/// Arguments of `weir backup`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Arguments {
    /// A directory that does not exist yet, or - for a tar stream on standard output
    #[arg(long, value_name = "DIR")]
    to: PathBuf,
    #[command(flatten)]
    properties: PropertyArguments,
}

/// Runs the command.
pub(crate) fn run(arguments: &Arguments) -> Result<(), String> {
    weir_broker::restrict_umask();
    let config = arguments.properties.load()?.0.config;
    let directory = Some(arguments.to.as_path()).filter(|it| *it != Path::new("-"));
    match directory {
        Some(path) => check_directory(path, &config)?,
        None if io::stdout().is_terminal() => {
            return Err("redirect the tar stream to a file or a program".to_owned());
        }
        None => {}
    }
    let source = BackupSource::open(&config).map_err(|error| format!("cannot make a backup: {error}"))?;
    let bytes = write(&source, directory).map_err(|error| format!("the backup is incomplete: {error}"))?;
    let root = directory.unwrap_or(Path::new("."));
    let places = source.places().map(|(dir, place)| {
        format!("{} is a copy of {}", root.join(place).components().as_path().display(), dir.display())
    });
    super::warn_of(places.chain([format!("the backup is complete, with {}", HumanBytes(bytes))]));
    if config.get(keys::REMOTE_LOG_STORAGE_SYSTEM_ENABLE) {
        super::warn_of(["it lists the segments in remote storage, but has no copy of them"]);
    }
    Ok(())
}

fn check_directory(path: &Path, config: &BrokerConfig) -> Result<(), String> {
    if path.symlink_metadata().is_ok() {
        return Err(format!(
            "{} exists, and a backup overwrites nothing; name a new directory",
            path.display()
        ));
    }
    let parent = path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let parent = parent.canonicalize().map_err(|error| format!("{}: {error}", parent.display()))?;
    let holds_it = |dir: &String| Path::new(dir).canonicalize().is_ok_and(|dir| parent.starts_with(dir));
    match config.log_dirs().into_iter().chain([config.metadata_log_dir()]).find(holds_it) {
        Some(dir) => Err(format!("{} is inside the log directory {dir}; name another place", path.display())),
        None => Ok(()),
    }
}

/// Returns the size of the backup.
fn write(source: &BackupSource, directory: Option<&Path>) -> io::Result<u64> {
    let bytes = source.size_bytes()?;
    let progress = super::progress_bar(bytes, "{wide_bar} {bytes} of {total_bytes}, {eta} left");
    if let Some(root) = directory {
        source.write(&mut Directory { root, progress: &progress })?;
    } else {
        let out = std::fs::File::from(std::os::fd::AsFd::as_fd(&io::stdout()).try_clone_to_owned()?);
        let archive = tar::Builder::new(BufWriter::with_capacity(STREAM_BUFFER_BYTES, out));
        let mut target = Tar { archive, progress: &progress };
        source.write(&mut target)?;
        target.archive.into_inner()?.flush()?;
    }
    Ok(bytes)
}
