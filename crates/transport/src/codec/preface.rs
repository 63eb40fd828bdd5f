//! The preface: the first eight bytes that each side sends.

use std::fmt;

use crate::Refusal;

/// The protocol version that this crate speaks.
pub(crate) const VERSION: u8 = 1;
pub(crate) const PREFACE_LEN: usize = 8;
/// The preface of this version.
pub(crate) const PREFACE: [u8; PREFACE_LEN] = *b"OARLOCK\x01";

/// The first bytes of every connection that a [`TcpTransport`](crate::TcpTransport) dials without TLS, in any version
/// of the protocol.
///
/// To share your service's port, let the transport listen on loopback, and copy the connections that begin with these
/// bytes to it. The example `shared_port` of `oarlock-raftnode` does so.
pub const PREFACE_PREFIX: [u8; 7] = *b"OARLOCK";

/// A process that speaks another protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ForeignProtocol {
    /// HTTP: an etcd member, a browser, or a health check.
    Http,
    /// TLS, on a port or at a URL without it.
    Tls,
    /// An unknown protocol.
    Garbage,
    /// Plain text, on a port that demands TLS.
    PlainText,
}

impl ForeignProtocol {
    /// A short name for metrics.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Tls => "tls",
            Self::PlainText => "plain_text",
            Self::Garbage => "garbage",
        }
    }
}

impl fmt::Display for ForeignProtocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Http => "speaks HTTP, not Oarlock's peer protocol",
            Self::Tls => "speaks TLS, and was expected not to: check the scheme of its URL and of this member's",
            Self::PlainText => "does not speak TLS, which this port demands: its URL begins with https",
            Self::Garbage => "does not speak Oarlock's peer protocol",
        })
    }
}

/// Why the other side's preface is not valid.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum PrefaceError {
    ForeignProtocol(ForeignProtocol),
    Refused(Refusal),
}

/// Checks the other side's preface.
pub(crate) fn check_preface(bytes: &[u8; PREFACE_LEN]) -> Result<(), PrefaceError> {
    const HTTP: [&[u8]; 9] =
        [b"GET ", b"POST", b"PUT ", b"HEAD", b"DELE", b"OPTI", b"PATC", b"PRI * ", b"HTTP/"];

    let [prefix @ .., version] = *bytes;
    if prefix == PREFACE_PREFIX {
        if version == VERSION {
            return Ok(());
        }
        let refusal = Refusal::Incompatible { ours: VERSION.into(), theirs: version.into() };
        return Err(PrefaceError::Refused(refusal));
    }

    let protocol = if HTTP.iter().any(|start| bytes.starts_with(start)) {
        ForeignProtocol::Http
    } else if bytes.starts_with(&[0x16, 0x03]) || bytes.starts_with(&[0x15, 0x03]) {
        ForeignProtocol::Tls
    } else {
        ForeignProtocol::Garbage
    };
    Err(PrefaceError::ForeignProtocol(protocol))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn foreign_protocols_are_told_apart() {
        assert_eq!(check_preface(&PREFACE), Ok(()));
        let refused = PrefaceError::Refused(Refusal::Incompatible { ours: 1, theirs: 2 });
        assert_eq!(check_preface(b"OARLOCK\x02"), Err(refused));

        let tls_hello = b"\x16\x03\x01\x02\x00\x01\x00\x01";
        let tls_alert = b"\x15\x03\x03\x00\x02\x02\x28\x00";
        for (bytes, protocol) in [
            (b"GET /raf", ForeignProtocol::Http),
            (b"POST /ra", ForeignProtocol::Http),
            (b"PRI * HT", ForeignProtocol::Http),
            (b"HTTP/1.1", ForeignProtocol::Http),
            (tls_hello, ForeignProtocol::Tls),
            (tls_alert, ForeignProtocol::Tls),
            (b"SSH-2.0-", ForeignProtocol::Garbage),
            (b"\0\0\0\0\0\0\0\0", ForeignProtocol::Garbage),
            (b"OARLOCX\x01", ForeignProtocol::Garbage),
        ] {
            assert_eq!(
                check_preface(bytes),
                Err(PrefaceError::ForeignProtocol(protocol)),
                "{bytes:?}"
            );
        }
    }
}
