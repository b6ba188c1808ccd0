//! Notices that the directory of a `file://` store, or the volume that it is on, has disappeared since it was seen.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use super::error::Failure;

/// The root directory of a store, and its last known mount point.
pub(super) struct Volume {
    pub(super) root: PathBuf,
    /// The deepest mount point on which the store's root directory was seen, or `None` until that directory exists.
    mount_point: Mutex<Option<PathBuf>>,
}

impl Volume {
    pub(super) fn new(root: &Path) -> Self {
        Volume { root: root.to_owned(), mount_point: Mutex::new(None) }
    }

    /// Fails if the store's volume has been unmounted, because files written now would be hidden once it is mounted again.
    /// It may block.
    pub(super) fn check(&self) -> Result<(), Failure> {
        self.check_with(|path| fs::metadata(path).ok().filter(|it| it.is_dir()).map(|it| it.dev()))
    }

    /// Device numbers change when a volume is mounted again, so only the mount point is remembered.
    fn check_with(&self, device_of: impl Fn(&Path) -> Option<u64>) -> Result<(), Failure> {
        let before = self.mount_point.lock().clone();
        let now = device_of(&self.root)
            .and_then(|device| self.root.ancestors().take_while(|it| device_of(it) == Some(device)).last());
        match (before, now) {
            (Some(_), None) => Err(Failure::unavailable(format!(
                "{} has disappeared; mount its volume, or create it again",
                self.root.display()
            ))),
            (Some(before), Some(now)) if !now.starts_with(&before) => Err(Failure::unavailable(format!(
                "{} is no longer a mount point; mount the volume, or restart to use the directory without it",
                before.display()
            ))),
            (_, Some(now)) => {
                *self.mount_point.lock() = Some(now.to_owned());
                Ok(())
            }
            (None, None) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_may_appear_and_be_mounted_again_but_not_disappear() {
        let volume = Volume::new(Path::new("/mnt/volume/tier"));
        let on = |device: Option<u64>| {
            let device_of = |path: &Path| if path.starts_with("/mnt/volume") { device } else { Some(1) };
            volume.check_with(device_of).map_err(|failure| failure.detail)
        };
        for device in [None, Some(1), Some(2), Some(3)] {
            assert_eq!(on(device), Ok(()));
        }
        assert!(on(Some(1)).unwrap_err().starts_with("/mnt/volume is no longer a mount point"));
        assert!(on(None).unwrap_err().starts_with("/mnt/volume/tier has disappeared"));
        assert_eq!(on(Some(4)), Ok(()));
    }
}
