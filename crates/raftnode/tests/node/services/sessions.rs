//! Requests that can be repeated (O40).

use std::sync::Arc;

use oarlock_raftnode::Levels;
use oarlock_raftnode::bootstrap::Boot;
use oarlock_raftnode::sessions::{ClientId, Refusal, Request, SessionError};

use crate::services::database::Service;
use crate::support::{WAIT_TIMEOUT, config, wait_for};

#[test]
fn a_repeated_request_gets_its_first_answer_after_restarts_and_snapshots() {
    for service in [Service::in_memory(config()), Service::on_disk(config())] {
        let mut founder = service.bootstrap();
        let mut session = founder.node().open_session().wait().expect("opened");
        let request = session.request("count");
        assert_eq!(founder.node().propose_once(&request).wait().expect("applied").output, 1);

        founder.node().compact_log(founder.write(2), WAIT_TIMEOUT).wait().expect("compacted");
        founder.cut_power();
        service.start(&mut founder, &Boot::Restart).expect("it starts");
        let joiner = service.join(&founder, &Arc::default());
        joiner.wait_for_count(3);

        for host in [&founder, &joiner] {
            let again = wait_for("an answer", || host.node().propose_once(&request).wait().ok());
            assert_eq!(again.output, 1, "not the first answer");
        }
        founder.node().close_session(session.client()).wait().expect("closed");
        let unknown = SessionError::Refused(Refusal::UnknownClient(session.client()));
        assert_eq!(founder.node().propose_once(&request).wait(), Err(unknown));
        founder.wait_for_count(3);
    }
}

#[test]
fn below_their_level_commands_of_sessions_are_not_proposed() {
    let mut service = Service::on_disk(config().max_levels(Levels::new(7, 0)));
    service.session_level = 1;
    let host = service.bootstrap();
    let request = Request::new(ClientId::new(1, 1), 1, 0, "a");
    assert_eq!(host.node().propose_once(&request).wait(), Err(SessionError::BelowLevel));
    assert_eq!(host.node().stats().proposals, 0);
}
