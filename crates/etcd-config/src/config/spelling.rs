//! A member takes the spelling of its peer URLs from its list or its cluster, because ids and queries use their text.

use oarlock_membership::{Member, same_urls};

use super::{
    Config, List,
    addresses::Lookup,
    urls::{hosts, secure},
    wildcard::Origin,
};
use crate::error::{ConfigError, ErrorKind, invalid};

/// `list` with the spellings of a cluster's `members`, for a member that is about to ask for admission. Blocks for at
/// most 10 s if the cluster has to know an entry with one of the `needed` names, and spells none like it; otherwise for
/// at most 2 s.
///
/// # Errors
/// The URL whose host cannot be resolved, if a needed entry may be a member under another spelling.
pub fn respell(
    list: &[(String, Vec<String>)],
    needed: &[String],
    members: &[Member],
) -> Result<List, String> {
    let mut entries = list.iter().filter(|(name, _)| needed.contains(name));
    let is_known = entries.all(|(_, urls)| is_recorded(urls, members));
    let lookup = if is_known { Lookup::BRIEF } else { Lookup::PATIENT };

    let Spelling { list, unresolved } = respell_by(lookup, list, members);
    match unresolved.into_iter().find(|(name, _)| needed.contains(name)) {
        Some((_, url)) => Err(url),
        None => Ok(list),
    }
}

/// A list in the spellings of a cluster.
pub(super) struct Spelling {
    pub(super) list: List,
    /// The name of each entry that may be a member under another spelling, and the URL whose lookup has failed.
    pub(super) unresolved: Vec<(String, String)>,
}

/// An entry takes the URLs of a member if only these two have that address.
pub(super) fn respell_by(
    lookup: Lookup,
    list: &[(String, Vec<String>)],
    members: &[Member],
) -> Spelling {
    if members.iter().all(|member| is_listed(member, list)) {
        return Spelling { list: list.to_vec(), unresolved: Vec::new() };
    }

    let entries = list.iter().map(|(_, urls)| urls);
    let unknown: Vec<_> = entries.filter(|urls| !is_recorded(urls, members)).collect();
    let ours: Vec<_> = unknown.iter().copied().flatten().cloned().collect();
    let addresses = lookup.addresses(&ours, &urls_of(members));
    let recorded_spelling = |urls: &Vec<String>| {
        let member = only(members.iter().filter(|it| addresses.are_all_same(urls, &it.peer_urls)))?;
        only(unknown.iter().filter(|entry| addresses.are_all_same(entry, &member.peer_urls)))?;
        (!is_listed(member, list)).then(|| member.peer_urls.clone())
    };

    let spellings = list.iter().map(|(_, urls)| recorded_spelling(urls).unwrap_or(urls.clone()));
    let list: List = list.iter().map(|(name, _)| name.clone()).zip(spellings).collect();

    let mut unresolved = Vec::new();
    for (name, urls) in list.iter().filter(|(_, urls)| !is_recorded(urls, members)) {
        let mut unlisted = members.iter().filter(|member| !is_listed(member, &list));
        let failed = unlisted.find_map(|member| addresses.failure_between(urls, &member.peer_urls));
        unresolved.extend(failed.map(|url| (name.clone(), url.clone())));
    }
    Spelling { list, unresolved }
}

fn is_recorded(urls: &[String], members: &[Member]) -> bool {
    members.iter().any(|member| same_urls(&member.peer_urls, urls))
}

pub(super) fn is_listed(member: &Member, list: &[(String, Vec<String>)]) -> bool {
    list.iter().any(|(_, urls)| same_urls(&member.peer_urls, urls))
}

fn urls_of(members: &[Member]) -> Vec<String> {
    members.iter().flat_map(|member| member.peer_urls.clone()).collect()
}

/// The item, if there is exactly one.
fn only<T>(mut items: impl Iterator<Item = T>) -> Option<T> {
    items.next().filter(|_| items.next().is_none())
}

impl Config {
    /// The configuration of a member without data, with its peer URLs as the initial cluster spells them. That list
    /// must contain the member at the addresses that it advertises (etcd's `VerifyBootstrap`). Blocks for at most 10 s.
    ///
    /// # Errors
    /// The member is not listed, or at other addresses, or a name cannot be resolved.
    pub fn with_listed_urls(&self) -> Result<Self, ConfigError> {
        self.with_listed_urls_by(Lookup::PATIENT)
    }

    /// The configuration with which a start begins, before it knows whether the member has data. It has the listed
    /// spelling if a lookup of at most 2 s confirms that.
    #[must_use]
    pub fn for_start(&self) -> Self {
        let mut config = self.with_listed_urls_by(Lookup::BRIEF).unwrap_or_else(|_| self.clone());

        // Only the log tells which spelling the peers dial. The transport checks the certificate against that.
        if config.advertise_peer != self.advertise_peer
            && self.may_have_data()
            && let Some(certificates) = &mut config.peer_certificates
        {
            certificates.set_dialled_at(Vec::new());
        }
        config
    }

    fn with_listed_urls_by(&self, lookup: Lookup) -> Result<Self, ConfigError> {
        let Self { name, advertise_peer: advertised, initial_cluster: list, .. } = self;
        let Some((_, listed)) = list.iter().find(|(listed, _)| listed == name) else {
            let error = format!("could not find the local name {name:?} in --initial-cluster");
            return Err(invalid(error).help(
                "list this member as name=peer-url, or give --name the name it has in the list",
            ));
        };
        if same_urls(listed, advertised) {
            return Ok(self.clone());
        }

        let all: Vec<_> = list.iter().flat_map(|(_, urls)| urls.clone()).collect();
        let addresses = lookup.addresses(advertised, &all);
        let own = match self.peer_origin {
            Origin::Wildcard(Some(_)) => {
                "the URL that is derived from this machine's default route"
            }
            _ => "--initial-advertise-peer-urls",
        };
        let difference = format!(
            "--initial-cluster has {name}={} but {own} is {}",
            listed.join(","),
            advertised.join(",")
        );

        let mut others = list.iter().filter(|(other, _)| other != name);
        if let Some((other, _)) = others.find(|(_, urls)| addresses.are_all_same(advertised, urls))
        {
            return Err(invalid(format!("{difference}, which is the address of {other}"))
                .help("give each member an address of its own, and its own --name"));
        }
        if addresses.are_all_same(advertised, listed) {
            return Ok(self.spelled_as(listed));
        }

        // The name may yet appear, so a service manager should try again.
        if let Some(url) = listed.iter().chain(advertised).find(|url| addresses.has_failed(url)) {
            let error = format_args!("{difference}, and the host of {url} cannot be resolved");
            return Err(ConfigError::new(ErrorKind::Io, error)
                .help("spell the two alike, or start again when the name resolves"));
        }
        let resolved = addresses.in_words(listed.iter().chain(advertised));
        Err(invalid(difference + &resolved)
            .help("make the list and --initial-advertise-peer-urls agree: the other members dial that URL"))
    }

    /// The configuration of the member `id`, once its log has shown the `members`. It has the recorded peer URLs if its
    /// own were derived, or if those in the `flags` lead to the same addresses. Blocks for at most 2 s.
    #[must_use]
    pub fn with_recorded_urls(&self, flags: &Self, id: u64, members: &[Member]) -> Self {
        self.with_recorded_urls_by(Lookup::BRIEF, &flags.advertise_peer, id, members)
    }

    fn with_recorded_urls_by(
        &self,
        lookup: Lookup,
        given: &[String],
        id: u64,
        members: &[Member],
    ) -> Self {
        let own = members.iter().find(|member| member.id == id);
        let recorded = own.map_or(&self.advertise_peer, |own| &own.peer_urls);
        if same_urls(recorded, &self.advertise_peer) {
            return self.clone();
        }

        if self.peer_origin != Origin::Flag {
            log::info!(
                target: "oarlock_server::urls",
                "this member keeps the peer URL {}, which its cluster has recorded", recorded.join(",")
            );
            return Self { advertise_peer: recorded.clone(), ..self.clone() };
        }

        // The list's spelling must not hide that the flag has the URL of another member (M8).
        if is_recorded(given, members) {
            return self.spelled_as(given);
        }

        let entry = [(self.name.clone(), given.to_vec())];
        let spelled = respell_by(lookup, &entry, members).list;
        if spelled.iter().any(|(_, urls)| same_urls(urls, recorded)) {
            self.spelled_as(recorded)
        } else {
            self.clone()
        }
    }

    /// This configuration with `urls`, which are another spelling of its peer URLs.
    fn spelled_as(&self, urls: &[String]) -> Self {
        let mut config = Self { advertise_peer: urls.to_vec(), ..self.clone() };
        if !config.claimed_peer.is_empty() {
            config.claimed_peer = urls.to_vec();
        }
        if let Some(certificates) = &mut config.peer_certificates {
            certificates.set_dialled_at(hosts([], &secure(urls)));
        }
        config
    }
}

#[cfg(test)]
mod tests {
    use std::{
        net::IpAddr,
        sync::atomic::{AtomicBool, Ordering},
        thread,
        time::Duration,
    };

    use oarlock_membership::parse_initial_cluster;

    use super::*;

    const ZONE: Lookup = Lookup { resolve: zone, bound: Duration::from_mins(1) };

    fn zone(name: &str) -> Vec<IpAddr> {
        let hosts: &[u8] = match name {
            "a" | "a.test" => &[1],
            "b" => &[2],
            "both" => &[2, 1],
            _ => &[],
        };
        hosts.iter().map(|host| IpAddr::from([10, 0, 0, *host])).collect()
    }

    fn config(advertised: &str, list: &str) -> Config {
        let line = format!(
            "oarlock --name a --initial-advertise-peer-urls {advertised} --initial-cluster {list}"
        );
        crate::parse(line.split(' ').map(String::from), []).expect(&line).config().expect(&line)
    }

    fn members(urls: &str) -> Vec<Member> {
        let member = |(id, url): (u64, &str)| Member {
            id,
            peer_urls: vec![url.into()],
            ..Member::default()
        };
        (1..).zip(urls.split(',')).map(member).collect()
    }

    #[test]
    fn a_founder_takes_the_listed_spelling_of_its_address() {
        for (advertised, listed) in [
            ("http://10.0.0.1:7", "http://a:7"),
            ("http://a:7", "http://10.0.0.1:7"),
            ("http://a.test:7", "http://a:7"),
        ] {
            let config = config(advertised, &format!("a={listed},b=http://b:7,c=http://late:7"));
            let config = config.with_listed_urls_by(ZONE).expect(advertised);
            assert_eq!(config.advertise_peer, [listed]);
            assert_eq!(config.claimed_peer, [listed]);
        }
    }

    #[test]
    fn a_founder_has_to_be_the_only_one_at_its_address() {
        for (list, kind, text) in [
            ("a=http://b:7", ErrorKind::Invalid, "is http://10.0.0.1:7; b resolves to 10.0.0.2"),
            ("a=http://a:8", ErrorKind::Invalid, "is http://10.0.0.1:7"),
            ("a=https://a:7", ErrorKind::Invalid, "is http://10.0.0.1:7"),
            ("a=http://a:7,a=http://b:7", ErrorKind::Invalid, "is http://10.0.0.1:7"),
            ("a=http://a:7,b=http://both:7", ErrorKind::Invalid, "the address of b"),
            ("a=http://late:7", ErrorKind::Io, "http://late:7 cannot be resolved"),
        ] {
            let error =
                config("http://10.0.0.1:7", list).with_listed_urls_by(ZONE).expect_err(list);
            assert!(error.kind == kind && error.message.contains(text), "{list}: {error:?}");
        }
    }

    #[test]
    fn an_address_with_a_zone_is_compared_by_its_interface_and_is_no_name() {
        let mut cases = vec![
            ("[fe80::5%253]", "[fe80::5]", None),
            ("[fe80::5]", "[fe80::5%25absent0]", None),
            ("[fe80::5%253]", "[fe80::5%03]", None),
            ("[fe80::5%253]", "[fe80::5%4]", Some(ErrorKind::Invalid)),
            ("[fe80::5%25absent0]", "[fe80::5%25absent1]", Some(ErrorKind::Invalid)),
            ("[fe80::5%25absent0]", "[fe80::6%25absent0]", Some(ErrorKind::Invalid)),
            ("[fe80::5%25absent0]", "a", Some(ErrorKind::Invalid)),
        ];
        if cfg!(target_os = "linux") {
            cases.push(("[fe80::5%25lo]", "[fe80::5%1]", None));
        }

        for (advertised, listed, refusal) in cases {
            let listed = format!("http://{listed}:7");
            let config = config(&format!("http://{advertised}:7"), &format!("a={listed}"));
            let taken = config.with_listed_urls_by(ZONE).map(|config| config.advertise_peer);
            let expected = refusal.map_or(Ok(vec![listed.clone()]), Err);
            assert_eq!(taken.map_err(|error| error.kind), expected, "{advertised} and {listed}");
        }
    }

    #[test]
    fn a_list_takes_the_spellings_that_exactly_one_member_has() {
        let recorded = members("http://10.0.0.1:7,http://b:7");
        for (list, expected) in [
            ("a=http://a:7,b=http://10.0.0.2:7", Some("a=http://10.0.0.1:7,b=http://b:7")),
            ("a=http://a:7,c=http://late:7", Some("a=http://10.0.0.1:7,c=http://late:7")),
            ("a=http://both:7,b=http://b:7", None),
            ("a=http://a:7,b=http://a.test:7", None),
            ("a=http://a:7,b=http://10.0.0.1:7", None),
            ("a=http://a:8,b=http://b:7", None),
        ] {
            let expected = parse_initial_cluster(expected.unwrap_or(list)).expect("a list");
            let list = parse_initial_cluster(list).expect("a list");
            assert_eq!(respell_by(ZONE, &list, &recorded).list, expected);
        }
    }

    #[test]
    fn an_entry_is_unresolved_only_if_a_failed_lookup_could_have_shown_it_to_be_a_member() {
        for (list, recorded, failed) in [
            ("a=http://10.0.0.1:7", "http://late:7", Some("http://late:7")),
            ("a=http://late:7", "http://10.0.0.1:7", Some("http://late:7")),
            ("a=http://10.0.0.3:7", "http://b:7,http://late:7", Some("http://late:7")),
            ("a=http://10.0.0.1:7", "http://a:7,http://late:7", None),
            ("a=http://late:7", "http://late:7,http://b:7", None),
            ("a=http://late:7", "http://10.0.0.1:8", None),
            ("a=http://late:7,b=http://10.0.0.2:7", "http://b:7", None),
            ("a=http://10.0.0.1:7,c=http://late:7", "http://late:7,http://b:7", None),
        ] {
            let entries = parse_initial_cluster(list).expect("a list");
            let unresolved = respell_by(ZONE, &entries, &members(recorded)).unresolved;
            let own = unresolved.iter().find(|(name, _)| name == "a");
            assert_eq!(own.map(|(_, url)| url.as_str()), failed, "M26: {list} in {recorded}");
        }
    }

    #[test]
    fn equal_spellings_are_not_looked_up() {
        static IS_ASKED: AtomicBool = AtomicBool::new(false);
        let note = |_: &str| {
            IS_ASKED.store(true, Ordering::Relaxed);
            Vec::new()
        };
        let lookup = Lookup { resolve: note, ..ZONE };

        let config = config("http://a:7", "a=http://a:7,b=http://b:7,new=http://c:7");
        let recorded = members("http://a:7,http://b:7");
        config.with_listed_urls_by(lookup).expect("listed");
        let list = respell_by(lookup, &config.initial_cluster, &recorded).list;
        assert_eq!(list, config.initial_cluster);
        let running = config.with_recorded_urls_by(lookup, &config.advertise_peer, 1, &recorded);
        assert_eq!(running.advertise_peer, ["http://a:7"]);
        assert!(!IS_ASKED.load(Ordering::Relaxed), "a name was looked up");
    }

    #[test]
    fn the_listed_spelling_does_not_hide_that_a_member_advertises_the_url_of_another() {
        let flags = config("http://10.0.0.1:7", "a=http://a:7");
        let listed = flags.with_listed_urls_by(ZONE).expect("listed");

        let recorded = members("http://10.0.0.1:7,http://10.0.0.2:7");
        let running = listed.with_recorded_urls_by(ZONE, &flags.advertise_peer, 2, &recorded);
        assert_eq!(running.claimed_peer, ["http://10.0.0.1:7"], "M8");
    }

    #[test]
    fn a_member_with_data_takes_only_its_own_record_and_outlives_a_silent_resolver() {
        let config = config("http://10.0.0.1:7", "a=http://a:7");
        let claimed = |lookup, id| {
            let recorded = members("http://a.test:7,http://b:7");
            config.with_recorded_urls_by(lookup, &config.advertise_peer, id, &recorded).claimed_peer
        };
        assert_eq!(claimed(ZONE, 1), ["http://a.test:7"]);
        assert_eq!(claimed(ZONE, 2), ["http://10.0.0.1:7"]);

        let hang = |_: &str| loop {
            thread::park();
        };
        let silent = Lookup { resolve: hang, bound: Duration::from_millis(10) };
        assert_eq!(claimed(silent, 1), ["http://10.0.0.1:7"]);
    }
}
