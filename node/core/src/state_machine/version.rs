//! The major and minor version of etcd, which is the part of the version that the members of a cluster agree on.
use std::{fmt, str::FromStr};

use crate::image;

/// A major and minor version, written as "3.6.0". Two members can be in the same cluster if both support all features
/// of the cluster's version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct MinorVersion {
    pub major: u64,
    pub minor: u64,
}

image!(MinorVersion { major, minor });

impl MinorVersion {
    /// Returns the previous minor version, which is the version that a cluster can be downgraded to.
    pub fn previous(self) -> Option<MinorVersion> {
        Some(MinorVersion { minor: self.minor.checked_sub(1)?, ..self })
    }
}

impl fmt::Display for MinorVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.0", self.major, self.minor)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a version looks like 3.6.0")]
pub struct VersionError;

impl FromStr for MinorVersion {
    type Err = VersionError;

    /// Reads "3.6.16", "3.6.0-rc.1" and "3.6".
    fn from_str(text: &str) -> Result<MinorVersion, VersionError> {
        let release = text.split(['-', '+']).next().unwrap_or_default();
        let numbers: Result<Vec<u64>, _> = release.split('.').map(str::parse).collect();
        match numbers.map_err(|_| VersionError)?[..] {
            [major, minor] | [major, minor, _] => Ok(MinorVersion { major, minor }),
            _ => Err(VersionError),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_patch_is_left_out() {
        let version = |text: &str| text.parse::<MinorVersion>().map(|version| version.to_string());
        for text in ["3.6.16", "3.6.0-rc.1", "3.6"] {
            assert_eq!(version(text), Ok("3.6.0".to_owned()), "{text}");
        }
        for text in ["", "3", "v3.6", "3.6.0.1", "3.x.0", "3..0"] {
            assert_eq!(version(text), Err(VersionError), "{text}");
        }
        assert!(MinorVersion { major: 3, minor: 10 } > MinorVersion { major: 3, minor: 9 });
    }
}
