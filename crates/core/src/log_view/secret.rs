//! What a member knows of its cluster's secret, and so whom it admits without a certificate (M27).

use oarlock_wire::Secret;
use sha2::{Digest, Sha256};

/// A member's knowledge of the secret. It never goes back from `Committed`, unless a crash loses the commit index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecretState {
    /// The member demands nothing.
    Open {
        /// The secret in its log, which a leader may still overwrite.
        tentative: Option<Secret>,
    },
    /// The member has joined a cluster with a secret, and demands one that fits.
    Joining {
        /// The secret in its log, which it does not know to be committed.
        tentative: Option<Secret>,
        /// The SHA-256 of the secret, as the cluster has reported it.
        digest: [u8; 32],
    },
    /// Its commit index or a snapshot covers the secret.
    Committed(Secret),
}

impl Default for SecretState {
    fn default() -> Self {
        Self::Open { tentative: None }
    }
}

impl SecretState {
    /// Whether a peer that shows this secret, or none, may connect.
    #[must_use]
    pub fn admits(self, shown: Option<Secret>) -> bool {
        match self {
            Self::Open { .. } => true,
            Self::Joining { digest, .. } => shown.is_some_and(|shown| digest_of(shown) == digest),
            Self::Committed(secret) => shown == Some(secret),
        }
    }

    /// The secret to show to a peer whose last admitted hello has shown `echo`.
    #[must_use]
    pub fn shown(self, echo: Option<Secret>) -> Option<Secret> {
        // A joiner has no secret to show, so its first dial is refused. The leader then dials its recorded URL, and the
        // joiner's next dial passes with the echo of that hello (M27).
        match self {
            Self::Open { tentative } | Self::Joining { tentative, .. } => echo.or(tentative),
            Self::Committed(secret) => Some(secret),
        }
    }

    /// The digest for this member's reports, which anybody may ask for.
    #[must_use]
    pub fn digest(self) -> Option<[u8; 32]> {
        match self {
            Self::Open { .. } => None,
            Self::Joining { digest, .. } => Some(digest),
            Self::Committed(secret) => Some(digest_of(secret)),
        }
    }
}

fn digest_of(secret: Secret) -> [u8; 32] {
    Sha256::digest(secret.to_bytes()).into()
}
