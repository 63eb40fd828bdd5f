//! The commands that print logs, disks and states.

use oarlock_raftnode::SnapshotId;
use oarlock_raftnode::storage::{LogReader, LogStore};
use oarlock_raftnode::testing::witness::text;
use oarlock_sim::harness::Write;

use super::world::World;

impl World {
    pub(super) fn show_log(&mut self, id: u64) {
        let Some(node) = self.cluster.node(id) else { return self.env.trace.say(id, "down") };
        let (first, _) = node.core.log_bounds();
        let entries = text::entries(&node.log.from(first));
        self.env.trace.say(id, format!("log from {first}: {entries}"));
    }

    pub(super) fn show_disk(&mut self, id: u64) {
        let Some(store) = self.cluster.members.get(&id).map(|member| &member.host.store) else {
            return;
        };
        let Ok(state) = store.state() else { return };
        let first = state.first_index;
        let entries = store.entries(first, state.last_index + 1, u64::MAX).unwrap_or_default();
        let mark = state
            .snapshot
            .map_or_else(String::new, |mark| format!("snapshot {}/{}, ", mark.term, mark.index));
        let hard_state = text::hard_state(&state.hard_state);
        let line = format!("disk: {hard_state}, {mark}from {first}: {}", text::entries(&entries));
        self.env.trace.say(id, line);
    }

    pub(super) fn show_state(&mut self, id: u64) {
        let Some(node) = self.cluster.node(id) else { return self.env.trace.say(id, "down") };
        let SnapshotId { term, index } = node.applied();
        let line = format!("state at {term}/{index}: {}", node.machine.state.words.join(" "));
        self.env.trace.say(id, line);
    }

    pub(super) fn show_status(&mut self, id: u64) {
        let Some(node) = self.cluster.node(id) else { return self.env.trace.say(id, "down") };
        let status = node.core.status();
        let mut line = format!(
            "{} of term {} leader {} commit {} applied {} durable {} log {}..{} voters {}",
            text::role(status.role),
            status.term,
            status.leader,
            status.commit,
            status.applied,
            status.durable,
            status.first_index,
            status.last_index,
            text::ids(&status.voters)
        );

        for (what, ids) in [("outgoing", &status.voters_outgoing), ("learners", &status.learners)] {
            if !ids.is_empty() {
                line += &format!(" {what} {}", text::ids(ids));
            }
        }
        if status.snapshot_index > 0 {
            line += &format!(" snapshot {}", status.snapshot_index);
        }
        if status.transferee > 0 {
            line += &format!(" transferring to {}", status.transferee);
        }
        if status.quarantined.is_some() {
            line += " in quarantine";
        }
        if node.core.is_removed() {
            line += " removed";
        }

        self.env.trace.say(id, line);
    }

    pub(super) fn show_progress(&mut self, id: u64) {
        let Some(node) = self.cluster.node(id) else { return self.env.trace.say(id, "down") };
        for peer in node.core.status().peers {
            let active = if peer.recently_active { "active" } else { "silent" };
            let line = format!(
                "peer {} {:?} match {} next {} in flight {} {active}",
                peer.id, peer.state, peer.matched, peer.next, peer.inflight
            );
            self.env.trace.say(id, line);
        }
    }

    pub(super) fn show_net(&mut self) {
        for (from, to) in self.env.net.busy() {
            for packet in self.env.net.packets((from, to)) {
                self.env.trace.lines.push(format!("{from}->{to}: {packet}"));
            }
        }
    }

    /// Prints a node's pending writes, reports, jobs and proposals, and the number of held stages.
    pub(super) fn show_held(&mut self, id: u64) {
        let Some(node) = self.cluster.node(id) else { return self.env.trace.say(id, "down") };
        let name = |write: &Write| match write {
            Write::Stage(stage) => format!("#{}", stage.number),
            Write::Mark(mark, _) => format!("mark {}", mark.index),
        };
        let writes: Vec<String> = node.writes.iter().map(name).collect();
        let reports: Vec<String> = node.synced.iter().map(name).collect();
        let line = format!(
            "to write [{}], to report [{}], to apply {}, held {}, unanswered {}",
            writes.join(" "),
            reports.join(" "),
            node.jobs.len(),
            node.held.len() + node.acks.len(),
            node.process.waiting.len()
        );
        self.env.trace.say(id, line);
    }
}
