//! Revocation lists, and the certificates for which each one counts (C7).
//!
//! webpki's own check takes the first list whose issuer has the same bytes as the certificate's, and ignores all
//! others. The lists are the operator's, like the trusted CAs, and can only refuse. So a signature is not needed to
//! believe a list: it only tells whose list it is, where the name does not.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::OnceLock;

use rustls::pki_types::{SubjectPublicKeyInfoDer, TrustAnchor};
use x509_cert::der::asn1::{Any, AnyRef, ObjectIdentifier};
use x509_cert::der::oid::db::rfc5280 as oid;
use x509_cert::der::{self, Decode, Tag, Tagged};
use x509_cert::ext::Extensions;
use x509_cert::name::Name;

use super::TlsError;
use super::certificate::text;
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

/// The lists of one file.
#[derive(Debug, Default)]
pub(super) struct Revocations(Vec<List>);

#[derive(Debug)]
struct List {
    der: Vec<u8>,
    issuer: CanonicalName,
    serials: BTreeSet<Vec<u8>>,
    /// The keys of the trusted CAs whose name the list has, in whole or in part.
    namesakes: Vec<Key>,
    /// The one of them that has signed the list. A signature takes long to verify, so it is looked for when needed.
    signer: OnceLock<Option<Key>>,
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
    pub(super) fn load(
        path: &Path,
        bytes: &[u8],
        trusted: &[TrustAnchor<'_>],
    ) -> Result<Self, TlsError> {
        let mut keys = BTreeMap::<_, Vec<_>>::new();
        for anchor in trusted {
            let Ok(subject) = AnyRef::new(Tag::Sequence, &anchor.subject) else { continue };
            let name = CanonicalName::new(subject).parts;
            keys.entry(name).or_default().push(webpki::spki_for_anchor(anchor));
        }

        let mut lists = Vec::new();
        for der in revocation_lists(path, bytes)? {
            let mut list = List::parse(&der).map_err(|error| TlsError::Unusable {
                path: path.into(),
                reason: error.to_string(),
            })?;
            let parts = &list.issuer.parts;
            let fits = if let Some(keys) = keys.get(parts) {
                list.namesakes.clone_from(keys);
                true
            } else {
                let longer = keys.iter().filter(|(name, _)| name.is_superset(parts));
                list.namesakes = longer.flat_map(|(_, keys)| keys.clone()).collect();
                list.signer().is_some()
            };
            if !fits {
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
        Ok(Self(lists))
    }

    /// Whether any list has the certificate's serial number. If not, [`names`](Self::names) is false for every key.
    pub(super) fn may_name(&self, der: &[u8]) -> bool {
        let Ok((serial, _)) = Signed::parse(der).and_then(|signed| signed.serial_and_issuer())
        else {
            return true;
        };
        self.0.iter().any(|list| list.serials.contains(magnitude(serial)))
    }

    /// Whether a list of the certificate's issuer names it. `key` is the issuer's, if it is known.
    pub(super) fn names(&self, der: &[u8], key: Option<&SubjectPublicKeyInfoDer<'_>>) -> bool {
        if self.0.is_empty() {
            return false;
        }
        let Ok((serial, issuer)) = Signed::parse(der).and_then(|signed| signed.serial_and_issuer())
        else {
            return true; // it cannot be looked up
        };

        let mut naming = self.0.iter().filter(|list| list.serials.contains(magnitude(serial)));
        let name = LazyCell::new(|| CanonicalName::new(issuer));
        naming.any(|list| list.is_of(&name, key))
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
        for field in rest {
            match field.tag() {
                Tag::UtcTime | Tag::GeneralizedTime => {} // a list also counts after it has expired
                Tag::ContextSpecific { .. } => check_extensions(AnyRef::from_der(field.value())?)?,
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
            serials,
            namesakes: Vec::new(),
            signer: OnceLock::new(),
        })
    }

    /// A CA keeps its name when it gets a new key (RFC 5280, 5), and its key when a tool drops a part of its name.
    fn is_of(&self, issuer: &CanonicalName, key: Option<&SubjectPublicKeyInfoDer<'_>>) -> bool {
        self.issuer.parts == issuer.parts || key.is_some_and(|key| self.is_signed_by(key))
    }

    fn is_signed_by(&self, key: &SubjectPublicKeyInfoDer<'_>) -> bool {
        match self.signer() {
            Some(signer) => signer == key,
            None => self.verifies_with(key),
        }
    }

    fn signer(&self) -> Option<&Key> {
        let find = || self.namesakes.iter().find(|key| self.verifies_with(key)).cloned();
        self.signer.get_or_init(find).as_ref()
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
    extensions.iter().copied().try_for_each(check_extensions)?;
    Ok(magnitude(*serial))
}

fn check_extensions(extensions: AnyRef<'_>) -> Result<(), ListError> {
    for extension in extensions.decode_as::<Extensions>()? {
        let id = extension.extn_id;
        let is_unknown_and_critical = extension.critical && !HARMLESS.contains(&id);
        if UNSUPPORTED.contains(&id) || is_unknown_and_critical {
            return Err(ListError::Extension(id));
        }
    }
    Ok(())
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
