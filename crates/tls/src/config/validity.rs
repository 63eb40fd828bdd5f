//! When the certificates in use begin and end (C13).

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use super::Certificate;

/// An end is near in the last fifth of a life, since tools renew after two thirds.
const LAST_PART: u32 = 5;
/// The longest time for which an end counts as near.
const LONGEST_NOTICE: Duration = Duration::from_hours(720);

/// What a certificate is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// This side shows it, as its own or as an intermediate one.
    Own,
    /// This side trusts it.
    Ca,
    /// This side trusts it beside a later one with the same subject, and its own certificates do not need it.
    ReplacedCa,
}

impl Usage {
    /// A short name for metrics.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Own => "own",
            Self::Ca => "ca",
            Self::ReplacedCa => "replaced_ca",
        }
    }
}

/// The life of a certificate in use.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Validity {
    /// The file that holds it.
    pub file: PathBuf,
    /// Its subject's whole name.
    pub subject: String,
    /// Its serial number, as hexadecimal bytes.
    pub serial: String,
    /// What it is used for.
    pub usage: Usage,
    /// Its start.
    pub not_before: SystemTime,
    /// Its end.
    pub not_after: SystemTime,
    /// Both times, for messages.
    dates: String,
}

impl Validity {
    /// `None` if the certificate cannot be read.
    pub(super) fn of(file: &Path, certificate: &Certificate, usage: Usage) -> Option<Self> {
        let parsed = certificate.parse()?;
        let fields = parsed.tbs_certificate();
        let start = fields.validity().not_before;
        let end = fields.validity().not_after;
        Some(Self {
            file: file.to_owned(),
            subject: fields.subject().to_string(),
            serial: fields.serial_number().to_string(),
            usage,
            not_before: SystemTime::UNIX_EPOCH + start.to_unix_duration(),
            not_after: SystemTime::UNIX_EPOCH + end.to_unix_duration(),
            dates: format!("from {start} until {end}"),
        })
    }

    /// Whether it is still needed, and has ended, or is in the last fifth of its life and within 30 days of its end.
    #[must_use]
    pub fn needs_renewal(&self, now: SystemTime) -> bool {
        let life = self.not_after.duration_since(self.not_before).unwrap_or_default();
        let left = self.not_after.duration_since(now).unwrap_or_default();
        self.usage != Usage::ReplacedCa && left <= LONGEST_NOTICE.min(life / LAST_PART)
    }
}

impl fmt::Display for Validity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, subject, dates, .. } = self;
        write!(f, "the certificate {subject:?} in {} is valid {dates}", file.display())
    }
}

#[cfg(all(test, feature = "certificates"))]
mod tests {
    use super::*;
    use crate::{Authority, Request, Tls, TlsOptions};

    const HOUR: Duration = Duration::from_hours(1);
    const DAY: Duration = Duration::from_hours(24);

    /// The validities of a side that shows `own`, and trusts the certificates in `trusted`.
    fn validities(own: &crate::Issued, trusted: &[&str]) -> Vec<Validity> {
        let dir = tempfile::tempdir().expect("a directory");
        let [cert, key, ca] = ["cert", "key", "ca"].map(|name| dir.path().join(name));
        own.write(&cert, &key).expect("written");
        std::fs::write(&ca, trusted.concat()).expect("written");
        Tls::load(TlsOptions::new(cert, key).trusted_ca(ca)).expect("loaded").validities()
    }

    #[test]
    fn a_renewal_is_due_after_four_fifths_of_a_life_and_within_a_month() {
        let start = SystemTime::now();
        let authority = Authority::new("a CA").expect("a CA");
        for (life, quiet, due) in
            [(DAY, 17 * HOUR, 20 * HOUR), (3650 * DAY, 3619 * DAY, 3621 * DAY)]
        {
            let own =
                authority.issue(&Request::new(["a"]).valid(start, start + life)).expect("issued");
            let own = &validities(&own, &[authority.pem()])[0];

            assert!(!own.needs_renewal(start + quiet), "C13: {own}");
            assert!(own.needs_renewal(start + due), "C13: {own}");
            assert!(own.needs_renewal(start + 2 * life), "C13: {own}");
        }
    }

    #[test]
    fn an_old_certificate_beside_its_successor_counts_only_if_it_has_signed_the_own() {
        let now = SystemTime::now();
        let [old, new] =
            [(now - 300 * DAY, now + DAY), (now, now + 300 * DAY)].map(|(from, until)| {
                Request::new(["a"])
                    .common_name("CA")
                    .valid(from, until)
                    .self_signed()
                    .expect("issued")
            });
        let usages = |own, trusted: &[&str]| {
            validities(own, trusted).iter().map(|validity| validity.usage).collect::<Vec<_>>()
        };

        let both = [old.cert(), new.cert()];
        assert_eq!(usages(&new, &both), [Usage::Own, Usage::ReplacedCa, Usage::Ca], "C13");
        assert_eq!(usages(&old, &both), [Usage::Own, Usage::Ca, Usage::Ca], "C13");
        assert_eq!(usages(&new, &both[..1]), [Usage::Own, Usage::Ca], "C13");
    }

    #[test]
    fn a_ca_of_clients_is_not_replaced_by_a_later_one_of_another_name() {
        let now = SystemTime::now();
        let of_clients =
            Request::new(["a"]).common_name("clients").valid(now - 300 * DAY, now + DAY);
        let of_clients = of_clients.self_signed().expect("issued");
        let own = Request::new(["a"]).common_name("members").valid(now, now + 300 * DAY);
        let own = own.self_signed().expect("issued");

        let trusted = &validities(&own, &[of_clients.cert(), own.cert()])[1];
        assert!(trusted.needs_renewal(now), "C13: {trusted}");
    }
}
