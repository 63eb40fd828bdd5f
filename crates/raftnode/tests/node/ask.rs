//! A member that starts asks its peers for their members.

use oarlock_raftnode::bootstrap::ask_members_with;
use oarlock_raftnode::transport::TcpOptions;

use crate::support::{HOUR, returns, wait_for};

/// Peers that never answer are asked in parallel, so their timeouts do not add up.
#[test]
fn the_silent_are_waited_for_once() {
    let silent_peer = || {
        let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        taken.set_nonblocking(true).expect("a socket");
        let url = format!("http://{}", taken.local_addr().expect("bound"));
        (taken, vec![url])
    };
    let silent: Vec<_> = (0..8).map(|_| silent_peer()).collect();
    let urls: Vec<_> = silent.iter().map(|(_, urls)| urls.clone()).collect();
    let asking = std::thread::spawn(move || ask_members_with(&TcpOptions::new(), &urls, HOUR));
    let mut questions = Vec::new();
    wait_for("all peers to be asked at once", || {
        questions.extend(silent.iter().filter_map(|(listener, _)| listener.accept().ok()));
        (questions.len() == silent.len()).then_some(())
    });
    drop((silent, questions));
    let answers = returns("the answers", move || asking.join().expect("no panic"));
    assert_eq!(answers, vec![None; 8]);
}
