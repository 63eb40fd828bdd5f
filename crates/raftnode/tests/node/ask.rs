//! A member that starts asks its peers for their members.

use std::time::Duration;

use oarlock_raftnode::bootstrap::ask_members;

/// Peers that never answer are asked in parallel, so their timeouts do not add up.
#[test]
fn the_silent_are_waited_for_once() {
    let silent_peer = || {
        let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let url = format!("http://{}", taken.local_addr().expect("bound"));
        (taken, vec![url])
    };
    let silent: Vec<_> = (0..8).map(|_| silent_peer()).collect();
    let urls: Vec<_> = silent.iter().map(|(_, urls)| urls.clone()).collect();
    let began = std::time::Instant::now();
    let answers = ask_members(&urls, Duration::from_millis(500));
    assert_eq!(answers, vec![None; 8]);
    assert!(began.elapsed() < Duration::from_secs(3), "one after the other");
}
