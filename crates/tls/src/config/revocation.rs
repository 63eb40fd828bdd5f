//! Revocation lists, and the certificates for which each one counts (C7).
//!
//! webpki's own check takes the first list whose issuer has the same bytes as the certificate's, and ignores all
//! others. The lists are the operator's, like the trusted CAs, and can only refuse. So a signature is not needed to
//! believe a list: it only tells whose list it is, where the name does not.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use parking_lot::Mutex;
use rustls::pki_types::{SubjectPublicKeyInfoDer, TrustAnchor};
use x509_cert::der::asn1::{Any, AnyRef, ObjectIdentifier, OctetString};
use x509_cert::der::oid::db::rfc5280 as oid;
use x509_cert::der::{self, Decode, Tag, Tagged};
use x509_cert::ext::Extensions;
use x509_cert::name::Name;

use super::TlsError;
use super::certificate::{issuer_key_id, text};
use super::files::revocation_lists;
use super::signed::{Signed, elements};

const LOG_TARGET: &str = "oarlock_transport::tls::revocation";

/// Extensions with which a list is only a part of another one, or names certificates of other CAs.
const UNSUPPORTED: [ObjectIdentifier; 2] =
    [oid::ID_CE_DELTA_CRL_INDICATOR, oid::ID_CE_CERTIFICATE_ISSUER];
/// Extensions that may be critical. Whatever they say, a certificate that is named is refused.
const HARMLESS: [ObjectIdentifier; 5] = [
    oid::ID_CE_AUTHORITY_KEY_IDENTIFIER,
    oid::ID_CE_CRL_NUMBER,
    oid::ID_CE_CRL_REASONS,
    oid::ID_CE_INVALIDITY_DATE,
    oid::ID_CE_ISSUING_DISTRIBUTION_POINT,
];

/// The most results of verifications that are remembered. Each holds a public key.
const MAX_SIGNATURES: usize = 20_000;

/// The lists of one file.
#[derive(Debug, Default)]
pub(super) struct Revocations {
    lists: Vec<List>,
    /// Whether the list at a position has the signature of a key. A signature takes long to verify, and every
    /// handshake of a client asks about the same lists: those of all CAs that have used its serial number.
    signatures: Mutex<BTreeMap<(usize, Vec<u8>), bool>>,
}

#[derive(Debug)]
struct List {
    der: Vec<u8>,
    issuer: CanonicalName,
    /// The id that it gives for its issuer's key.
    key_id: Option<OctetString>,
    serials: BTreeSet<Vec<u8>>,
    /// The key of the trusted CA that has probably signed it. If so, no other key needs to be tried.
    likely_signer: Option<Key>,
}

type Key = SubjectPublicKeyInfoDer<'static>;

/// Why a list cannot be used.
#[derive(Debug, thiserror::Error)]
enum ListError {
    #[error(
        "the revocation list is damaged ({0}): check it with `openssl crl`, and let the CA write it again"
    )]
    Damaged(#[from] der::Error),
    #[error(
        "the revocation list has the extension {0}, which is not supported: let each CA write a complete list of its \
         own, neither a delta nor an indirect one"
    )]
    Extension(ObjectIdentifier),
}

impl Revocations {
    /// Reads the lists, and warns of each one that fits none of the `trusted` CAs.
    pub(super) fn load<'a>(
        path: &Path,
        bytes: &[u8],
        trusted: impl Iterator<Item = (&'a TrustAnchor<'a>, Option<&'a OctetString>)>,
    ) -> Result<Self, TlsError> {
        let mut by_name = BTreeMap::<_, Vec<_>>::new();
        for (anchor, key_id) in trusted {
            let Ok(subject) = AnyRef::new(Tag::Sequence, &anchor.subject) else { continue };
            let name = CanonicalName::new(subject).parts;
            by_name.entry(name).or_default().push((webpki::spki_for_anchor(anchor), key_id));
        }

        let mut lists = Vec::new();
        for der in revocation_lists(path, bytes)? {
            let mut list = List::parse(&der).map_err(|error| TlsError::Unusable {
                path: path.into(),
                reason: error.to_string(),
            })?;

            let parts = &list.issuer.parts;
            let signer = if let Some(namesakes) = by_name.get(parts) {
                let named = namesakes.iter().find(|(_, key_id)| *key_id == list.key_id.as_ref());
                named.or(namesakes.first())
            } else {
                let longer = by_name.iter().filter(|(name, _)| name.is_superset(parts));
                longer.flat_map(|(_, keys)| keys).find(|(key, _)| list.verifies_with(key))
            };
            list.likely_signer = signer.map(|(key, _)| key.clone());
            if signer.is_none() {
                log::warn!(
                    target: LOG_TARGET,
                    "{}: the revocation list of {:?} fits no trusted CA, and counts only for a CA of this name or with \
                     its key: check that it is the right list, unless it is that of an intermediate CA",
                    path.display(),
                    list.issuer.shown()
                );
            }
            lists.push(list);
        }
        Ok(Self { lists, signatures: Mutex::default() })
    }

    /// Whether any list has the certificate's serial number. If not, [`names`](Self::names) is false for every key.
    pub(super) fn may_name(&self, der: &[u8]) -> bool {
        let Ok((serial, _)) = Signed::parse(der).and_then(|signed| signed.serial_and_issuer())
        else {
            return true;
        };
        self.lists.iter().any(|list| list.serials.contains(magnitude(serial)))
    }

    /// Whether a list of the certificate's issuer names it. `key` is the issuer's, if it is known.
    pub(super) fn names(&self, der: &[u8], key: Option<&SubjectPublicKeyInfoDer<'_>>) -> bool {
        if self.lists.is_empty() {
            return false;
        }
        let Ok((serial, issuer)) = Signed::parse(der).and_then(|signed| signed.serial_and_issuer())
        else {
            return true; // it cannot be looked up
        };

        // A CA keeps its name when it gets a new key (RFC 5280, 5), and its key when a tool drops a part of its name.
        let name = LazyCell::new(|| CanonicalName::new(issuer));
        let is_of_issuer = |at: usize| {
            self.lists[at].issuer.parts == name.parts
                || key.is_some_and(|key| self.is_signed_by(at, key))
        };
        let has_serial = |at: &usize| self.lists[*at].serials.contains(magnitude(serial));
        (0..self.lists.len()).filter(has_serial).any(is_of_issuer)
    }

    /// Whether the list at the position `at` has the signature of `key`.
    fn is_signed_by(&self, at: usize, key: &SubjectPublicKeyInfoDer<'_>) -> bool {
        match &self.lists[at].likely_signer {
            Some(signer) if self.verify_once(at, signer) => signer == key,
            _ => self.verify_once(at, key),
        }
    }

    fn verify_once(&self, at: usize, key: &SubjectPublicKeyInfoDer<'_>) -> bool {
        let pair = (at, key.to_vec());
        if let Some(is_signed) = self.signatures.lock().get(&pair) {
            return *is_signed;
        }
        let is_signed = self.lists[at].verifies_with(key);

        let mut signatures = self.signatures.lock();
        if signatures.len() >= MAX_SIGNATURES {
            signatures.clear();
        }
        signatures.insert(pair, is_signed);
        is_signed
    }
}

impl List {
    fn parse(der: &[u8]) -> Result<Self, ListError> {
        let signed = Signed::parse(der)?;
        let fields = signed.fields()?;

        // Version 1 has no field for the version.
        let has_version = fields.first().is_some_and(|field| field.tag() == Tag::Integer);
        let [_algorithm, issuer, this_update, rest @ ..] = &fields[usize::from(has_version)..]
        else {
            return Err(ListError::Damaged(Tag::Sequence.length_error().into()));
        };
        let time_tag = this_update.tag();
        time_tag.assert_eq(Tag::GeneralizedTime).or(time_tag.assert_eq(Tag::UtcTime))?;

        let mut serials = BTreeSet::new();
        let mut key_id = None;
        for field in rest {
            match field.tag() {
                Tag::UtcTime | Tag::GeneralizedTime => {} // a list also counts after it has expired
                Tag::ContextSpecific { .. } => {
                    let extensions = read_extensions(AnyRef::from_der(field.value())?)?;
                    key_id = issuer_key_id(&extensions);
                }
                _ => {
                    for entry in elements(*field)? {
                        serials.insert(entry_serial(entry)?.to_vec());
                    }
                }
            }
        }

        Ok(Self {
            der: der.to_vec(),
            issuer: CanonicalName::new(*issuer),
            key_id,
            serials,
            likely_signer: None,
        })
    }

    fn verifies_with(&self, key: &SubjectPublicKeyInfoDer<'_>) -> bool {
        Signed::parse(&self.der).is_ok_and(|list| list.is_signed_by(key))
    }
}

fn entry_serial(entry: AnyRef<'_>) -> Result<&[u8], ListError> {
    let [serial, _date, extensions @ ..] = &elements(entry)?[..] else {
        return Err(ListError::Damaged(Tag::Sequence.length_error().into()));
    };
    serial.tag().assert_eq(Tag::Integer)?;
    for extensions in extensions {
        read_extensions(*extensions)?;
    }
    Ok(magnitude(*serial))
}

/// Decodes extensions, and refuses those that are not supported.
fn read_extensions(der: AnyRef<'_>) -> Result<Extensions, ListError> {
    let extensions = der.decode_as::<Extensions>()?;
    for extension in &extensions {
        let id = extension.extn_id;
        let is_unknown_and_critical = extension.critical && !HARMLESS.contains(&id);
        if UNSUPPORTED.contains(&id) || is_unknown_and_critical {
            return Err(ListError::Extension(id));
        }
    }
    Ok(extensions)
}

/// A serial number without leading zeros, on which tools disagree.
fn magnitude(serial: AnyRef<'_>) -> &[u8] {
    let bytes = serial.value();
    &bytes[bytes.iter().take_while(|byte| **byte == 0).count()..]
}

/// A name without what tools change when they copy it: string types, case, spaces, and the order of its parts.
#[derive(Debug)]
struct CanonicalName {
    parts: BTreeSet<(Option<ObjectIdentifier>, Vec<u8>)>,
    /// `None` if it cannot be read.
    original: Option<Name>,
}

impl CanonicalName {
    fn new(der: AnyRef<'_>) -> Self {
        let Ok(name) = der.decode_as::<Name>() else {
            let parts = [(None, der.value().to_vec())].into();
            return Self { parts, original: None };
        };
        let parts = name.iter().map(|part| (Some(part.oid), canonical_value(&part.value)));
        Self { parts: parts.collect(), original: Some(name) }
    }

    fn shown(&self) -> String {
        self.original.as_ref().map_or_else(|| "an unreadable name".to_owned(), Name::to_string)
    }
}

/// Text in lower case and with single spaces, or the bytes of a value that is no text.
fn canonical_value(value: &Any) -> Vec<u8> {
    match text(value) {
        Some(text) => {
            text.to_lowercase().split_whitespace().collect::<Vec<_>>().join(" ").into_bytes()
        }
        None => value.value().to_vec(),
    }
}
