use std::time::Duration;

use crate::{CliError, Parsed};

/// Parses a file with these bytes, beside the flags of `line` and these variables.
fn beside(bytes: &[u8], line: &str, env: &[(&str, &str)]) -> Result<Parsed, String> {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, bytes).expect("written");
    let line = format!("oarlock --config-file {} {line}", file.path().display());
    let env = env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    crate::parse(line.split_whitespace().map(String::from), env).map_err(|error| match error {
        CliError::Clap(error) => error.to_string(),
        other => format!("{other:?}"),
    })
}

fn parse(text: &str) -> Result<Parsed, String> {
    beside(text.as_bytes(), "", &[])
}

#[test]
fn a_file_is_read_as_editors_save_it() {
    let plain =
        "name: m\u{fc}\npre-vote: false\nsnapshot-count: 1000\ncorrupt-check-time: 3600000000000\n";
    let utf16 = |unit: fn(u16) -> [u8; 2]| {
        format!("\u{feff}{plain}").encode_utf16().flat_map(unit).collect::<Vec<_>>()
    };
    let texts = [
        plain.to_owned(),
        format!("\u{feff}{}", plain.replace('\n', "\r\n")),
        format!("# gr\u{fffd}\u{fffd}e\n{plain}"),
        plain.replace('\n', "\r"),
        format!("---\n# a comment\n{plain}---\n"),
        plain.replace("snapshot-count: 1000", "Snapshot-Count: \"1000\""),
        plain.replace("1000\n", "1e+03\n").replace("false", "No").replace("3600000000000", "1h"),
        plain.replace("name: ", "name: >\n  "),
        "{\"name\":\"m\u{fc}\",\"pre-vote\":false,\"snapshot-count\":1000,\"corrupt-check-time\":3.6e12}".to_owned(),
    ];
    let files = texts.map(String::into_bytes).into_iter();

    for bytes in files.chain([utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)]) {
        let shown = String::from_utf8_lossy(&bytes);
        let Parsed { cli, warnings, .. } = beside(&bytes, "", &[]).expect(&shown);
        let flags = cli.serve;
        let read = (&*flags.name, flags.pre_vote, flags.snapshot_count, flags.corrupt_check_time);
        assert_eq!(read, ("m\u{fc}", false, 1000, Duration::from_hours(1)), "{shown}");
        assert_eq!(warnings, [""; 0], "{shown}");
    }
}

#[test]
fn sections_lists_and_merges_become_flags() {
    let text = "\
client-transport-security: &tls
  cert-file: c
  key-file: k
  client-cert-auth: true
peer-transport-security:
  cert-file: p
  <<: *tls
  allowed-cn: [a, b]
data-dir:
initial-cluster: ''
self-signed-cert-validity: 0
experimental-snapshot-catch-up-entries: 7
listen-client-urls: http://127.0.0.1:1
";

    let parsed = parse(text).expect("valid");
    let (flags, tls) = (&parsed.cli.serve, &parsed.cli.serve.tls);
    let files =
        [&tls.cert_file, &tls.peer_cert_file, &tls.peer_key_file, &tls.peer_cert_allowed_cn];

    assert_eq!(files.map(Option::as_deref), ["c", "p", "k", "a,b"].map(Some));
    assert!(tls.client_cert_auth);
    assert!(tls.peer_client_cert_auth);
    assert_eq!(flags.data_dir, None);
    assert_eq!(flags.initial_cluster, None);
    assert_eq!((tls.self_signed_cert_validity, flags.snapshot_catchup_entries), (1, Some(7)));
}

#[test]
fn an_error_names_line_and_cause() {
    let bomb: String = (1..40).map(|n| format!("a{n}: &a{n} {}\n", "x".repeat(2000))).collect();
    let aliases = format!("{bomb}b: &b [{}]\nc: [{}]", "*a1,".repeat(99), "*b,".repeat(99));
    let chain: String = (1..30).map(|n| format!("a{n}: &a{n} [*a{}]\n", n - 1)).collect();

    for (text, expected) in [
        ("name: a\nsnapshot-count: 10.000", "line 2: snapshot-count cannot be \"10.000\": a whole"),
        ("pre-vote: maybe", "line 1: pre-vote cannot be \"maybe\": true or false"),
        ("metrics: all", "one of basic, extensive is expected"),
        ("name: a\n  data-dir: d", "line 2: this is not valid YAML"),
        ("cors: [\n  \"a\",\n  \"b\"\n]", "line 4: this is not valid YAML: indent this line"),
        ("name:\n  a: b", "line 1: name takes a value"),
        ("\npeer-transport-security: true", "line 2: peer-transport-security takes indented keys"),
        ("ETCD_NAME=a", "line 1: a key is expected"),
        ("name: a\n---\nname: b", "line 3: a second document"),
        ("name: a\n\0data-dir: d", "line 2: this is neither UTF-8"),
        ("\nproxy: readonly", "line 2)\", reason: \"oarlock is not a proxy"),
        ("discovery-config: {client: {endpoints: [a]}}", "NotServed"),
        ("a: &a [*a]", "line 1: more than 16 levels"),
        (&format!("a: {}", "[".repeat(100)), "line 1: "),
        (&format!("a:\n{}x", "- ".repeat(100_000)), "line 2: more than 16 levels"),
        (&format!("a0: &a0 x\n{chain}"), "line 17: more than 16 levels"),
        (&aliases, "line 41: aliases expand"),
        (&"#".repeat((1 << 20) + 1), "has more than 1048576 bytes"),
    ] {
        let error = parse(text).expect_err(expected);
        assert!(error.contains(expected), "{expected}: {error}");
    }

    let error = beside(b"name: a\n# gr\xfc\xdf", "", &[]).expect_err("Latin-1");
    assert!(error.contains("line 2: this is neither UTF-8"), "{error}");
}

#[test]
fn damaged_utf_16_is_refused_with_its_line() {
    let text = "\u{feff}name: a\n\ndata-dir: d".encode_utf16();
    let whole: Vec<u8> = text.flat_map(u16::to_le_bytes).collect();
    let half_a_pair = [&whole[..], &0xd800_u16.to_le_bytes(), b"e\0"].concat();

    for bytes in [&whole[..whole.len() - 1], &half_a_pair] {
        let error = beside(bytes, "", &[]).expect_err("damaged");
        assert!(error.contains("line 3: this is neither UTF-8"), "{error}");
    }
}

#[test]
fn a_contradiction_names_the_lines_of_its_keys() {
    let parsed = parse("name: a\nelection-timeout: 100").expect("each value is valid");
    let message = parsed.config().expect_err("too short").message;
    assert!(
        message.contains("; election-timeout is in ") && message.ends_with("line 2"),
        "{message}"
    );
    let listens = parse("listen-client-urls: http://127.0.0.1:1").expect("valid");
    listens.config().expect("in a file, etcd has a default for the advertised URL");
}

#[test]
fn what_has_no_effect_is_named_without_its_value() {
    let text = b"name: a\ndata_dir: sesame\ncert-file: sesame\nname: b\ncorrupt-check-time: 5";
    let env = [("ETCD_NAME", "sesame"), ("ETCD_ENABLE_V2", "true"), ("ETCD_PRE_VOTE", "maybe")];
    let parsed = beside(text, "--name c --data-dir sesame", &env).expect("valid");
    let flags = &parsed.cli.serve;
    assert_eq!((&*flags.name, &flags.data_dir), ("b", &None), "the file counts alone");
    let warnings = parsed.warnings.join("\n");
    for expected in [
        "line 2: \"data_dir\" is not a known key",
        "line 3: \"cert-file\" has no effect here",
        "line 4: \"name\" overrides",
        "line 5: \"corrupt-check-time\" is a number of nanoseconds",
        "--name, --data-dir, ETCD_NAME, ETCD_ENABLE_V2, ETCD_PRE_VOTE",
    ] {
        assert!(warnings.contains(expected), "{expected}: {warnings}");
    }
    assert!(!warnings.contains("sesame"), "{warnings}");
}

#[test]
fn a_dry_run_stays_one_beside_a_file() {
    let parsed = beside(b"force-new-cluster: true", "--dry-run", &[]).expect("valid");
    let force = parsed.config().expect("valid").force_new.expect("ordered");
    assert!(force.dry_run, "the rescue would be carried out");
}

#[test]
fn a_pasted_character_that_would_change_a_setting_is_refused_with_its_line() {
    for (text, expected) in [
        ("name:\u{a0}m1\n\n# a comment\ndata-dir: d\n", "line 1: this line has a no-break space"),
        ("name: m1\ndata-dir:\u{a0}d", "line 2: this line has a no-break space"),
        ("name: m1\ndata-dir: d\u{a0}\n", "line 2: this line has a no-break space"),
        ("name: \"m1\"\u{202f}\n", "line 1: this line has a no-break space (U+202F)"),
        ("socket-options:\n\u{a0}\u{a0}reuse-port: no\n", "line 2: this line has a no-break space"),
        ("initial-cluster: >\n  a=b,\n  \u{a0}c=d\n", "line 3: this line has a no-break space"),
        ("name: m1\ncors: [a, \u{201c}b\u{201d}]\n", "line 2: this line has the typographic quote"),
        ("name: \u{2019}m1\u{2019}\n", "line 1: this line has the typographic quote"),
        ("{\u{201c}name\u{201d}: \"m1\"}", "line 1: this line has the typographic quote"),
        ("name: \u{201e}a: b\u{201c}\n", "line 1: this line has the typographic quote"),
    ] {
        let error = parse(text).expect_err(text);
        assert!(error.contains(expected), "{text:?}: {error}");
    }

    for (text, name) in [
        ("# \u{201c}a\u{a0}comment\u{201d}\nname: m1 # \u{a0}\n", "m1"),
        ("name: \"\u{201c}m\u{a0}1\"\n", "\u{201c}m\u{a0}1"),
        ("name: 'm\u{a0}1'\n", "m\u{a0}1"),
        ("name: o\u{2019}clock\n", "o\u{2019}clock"),
        ("note: no\u{a0}setting\nname: m1\n", "m1"),
    ] {
        assert_eq!(parse(text).expect(text).cli.serve.name, name);
    }
}

#[test]
fn a_demand_for_client_certificates_is_in_force_or_refused() {
    const HTTPS: &str = "listen-client-urls: https://127.0.0.1:1\n";
    const OWN: &str = "client-transport-security:\n  cert-file: c\n  key-file: k\n";
    const PEERS: &str = "peer-transport-security: \
        {cert-file: c, key-file: k, trusted-ca-file: ca, client-cert-auth: yes}\n";
    let check = |text: &str, line, env| {
        let parsed = beside(text.as_bytes(), line, env).expect(text);
        parsed.config().map(drop).map_err(|error| error.message)
    };

    for (text, line, env) in [
        (format!("{HTTPS}{OWN}trusted-ca-file: ca\n"), "", &[][..]),
        (format!("{HTTPS}{OWN}client-cert-auth: yes\n"), "", &[]),
        (format!("{HTTPS}{OWN}  trusted_ca_file: ca\n"), "", &[]),
        (format!("{HTTPS}{OWN}client-security:\n  allowed-cn: [a]\n"), "", &[]),
        (format!("{HTTPS}{OWN}"), "--trusted-ca-file=ca", &[]),
        (format!("{HTTPS}{OWN}"), "", &[("ETCD_CLIENT_CERT_AUTH", "true")]),
        (format!("{OWN}  trusted-ca-file: ca\n"), "", &[]),
        (
            format!("listen-metrics-urls: https://127.0.0.1:1\n{OWN}  trusted-ca-file: ca\n"),
            "",
            &[],
        ),
    ] {
        let error = check(&text, line, env).expect_err(&text);
        assert!(error.contains("demands client certificates"), "C11: {text}: {error}");
    }

    for (text, line) in [
        (format!("{HTTPS}{OWN}  trusted-ca-file: ca\nclient-cert-auth: true\n"), ""),
        (
            format!(
                "listen-client-urls: http://127.0.0.1:1,https://127.0.0.1:1\n{OWN}  trusted-ca-file: ca\n"
            ),
            "",
        ),
        (format!("{OWN}  client-cert-auth: false\n  trusted-ca-file:\ntrusted-ca-file: ''\n"), ""),
        (OWN.to_owned(), "--client-cert-auth --client-cert-auth=false"),
        (PEERS.to_owned(), ""),
    ] {
        assert_eq!(check(&text, line, &[]), Ok(()), "{text}");
    }
}
