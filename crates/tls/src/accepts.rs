//! Whether a port demands TLS.

/// Which connections a listener accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Accepts {
    /// Only those without TLS, as for a URL that begins with `http`.
    #[default]
    PlainText,
    /// Only those with TLS, as for a URL that begins with `https`.
    Tls,
    /// Both, by their first byte, as for two URLs with the same address. For the time in which the members of a cluster
    /// move to TLS one by one.
    Either,
}
