//! The steps of one node, as the commands name them.

use oarlock_raftnode::ProposeError;
use oarlock_raftnode::core::{Core, StepError};
use oarlock_raftnode::error::{TransferError, Unknown};
use oarlock_raftnode::membership::ChangeEntry;
use oarlock_raftnode::status::Role;
use oarlock_raftnode::storage::LogError;
use oarlock_raftnode::testing::witness::text;
use oarlock_raftnode::wire::AttributeUpdate;
use oarlock_sim::harness::{Error, Packet, Proposal, Transmission, is_accepted};

use super::node::{Context, Env, Node};
use super::world::World;

impl World {
    /// Lets a running node take a step and poll its core, and then checks the invariants.
    pub(super) fn step<T>(
        &mut self,
        id: u64,
        step: impl FnOnce(&mut Node, &mut Context<'_>) -> Result<T, Error>,
    ) -> Option<T> {
        let done = self.cluster.step(id, &mut self.env, |node, cx| {
            let done = step(node, cx)?;
            node.poll(cx)?;
            cx.env.twins.compare(node).map(|()| done).map_err(Error::Violation)
        });
        let done = done?.map_err(|error| self.fail(id, &error)).ok();
        self.report_lost_snapshots();
        done
    }

    /// A step that cannot fail, and does not use its context.
    pub(super) fn act(&mut self, id: u64, act: impl FnOnce(&mut Node)) {
        self.step(id, |node, _| {
            act(node);
            Ok(())
        });
    }

    /// After a fault of its disk a node ends, and reports no stage, because the state of the disk is unknown (O13).
    fn fail(&mut self, id: u64, error: &Error) {
        if matches!(error, Error::Log(LogError::Io { .. })) {
            self.env.trace.say(id, format!("ends: {error}"));
            self.end(id);
        } else {
            self.cluster.witness.violation(format!("{id}: {error}"));
        }
    }

    /// Stops in order (O14).
    pub(super) fn stop(&mut self, id: u64) {
        if let Some(Err(error)) = self.cluster.step(id, &mut self.env, Node::drain) {
            self.fail(id, &error);
        }
        self.end(id);
    }

    /// Waiting proposals are answered with an unknown outcome (O29).
    fn end(&mut self, id: u64) {
        self.env.twins.ended(id);
        let node = self.cluster.members.get_mut(&id).and_then(|member| member.node.take());
        for what in node.into_iter().flat_map(|node| node.process.waiting.into_values()) {
            let error = ProposeError::OutcomeUnknown(Unknown::Stopped);
            self.env.trace.say(id, format!("{what} refused: {error}"));
        }
    }

    /// Power loss. The first `kept` writes that were under way turn out to have reached the disk.
    pub(super) fn crash(&mut self, id: u64, kept: usize) {
        // A write that the log refuses here is also refused without a crash, and `sync` reports that.
        self.cluster.step(id, &mut self.env, |node, cx| drop(node.append(kept, cx)));
        if let Some(member) = self.cluster.members.get_mut(&id) {
            member.crash(if kept == 0 { 0 } else { usize::MAX });
            self.env.net.disconnect(id);
            self.env.twins.ended(id);
        }
    }

    /// With twins only a leader is ticked, because a follower and its twin would time out at different ticks.
    pub(super) fn tick(&mut self, id: u64) {
        self.step(id, |node, cx| {
            node.send_final_heartbeats(cx);
            if cx.env.twins.are_enabled() && node.core.vitals().role != Role::Leader {
                return Ok(());
            }
            cx.env.twins.ticked(id);
            node.core.handle_tick();
            node.poll(cx)?;
            if let Some(to) = node.raise_levels(|peer| cx.env.net.is_connected((id, peer))) {
                cx.env.trace.say(id, format!("raises the levels to {to}"));
            }
            Ok(())
        });
    }

    pub(super) fn campaign(&mut self, id: u64) {
        self.step(id, |node, cx| {
            let before = node.core.vitals();
            node.core.handle_campaign();
            cx.env.twins.campaigned(id, &before, &node.core.vitals());
            Ok(())
        });
    }

    pub(super) fn transfer(&mut self, id: u64, to: u64) -> Result<(), TransferError> {
        let began = self.step(id, |node, cx| {
            // The core may have begun this transfer by itself, before its removal.
            let is_new = to != id && to != node.core.status().transferee;
            let began = node.core.handle_transfer(to);
            if began.is_ok() && is_new {
                cx.env.twins.transfers(id, to);
            }
            Ok(began)
        });
        began.unwrap_or(Ok(()))
    }

    /// Transfers leadership to the best successor, so that the node can stop. Returns the successor, if any.
    pub(super) fn hand_over(&mut self, id: u64) -> Option<u64> {
        let successor = self.core(id).and_then(Core::successor)?;
        self.transfer(id, successor).ok().map(|()| successor)
    }

    /// Writes the next `count` stages and syncs, without reporting it.
    pub(super) fn sync(&mut self, id: u64, count: usize) {
        self.step(id, |node, cx| node.append(count, cx).and_then(|()| node.sync(cx)));
    }

    pub(super) fn report(&mut self, id: u64, together: bool) {
        self.step(id, |node, cx| node.report(together, cx));
    }

    /// Runs up to `count` of a node's apply jobs, and then reports the applied index to its core.
    pub(super) fn apply(&mut self, id: u64, count: usize) {
        let mut last = None;
        for _ in 0..count {
            let is_idle = self.cluster.node(id).is_none_or(|node| node.jobs.is_empty());
            if is_idle || self.cluster.witness.has_seen_enough() {
                break;
            }
            last = self.step(id, |node, cx| node.apply(0, cx)).flatten().or(last);
        }
        let Some(index) = last else { return };
        self.step(id, |node, cx| {
            node.core.handle_applied(index);
            if !node.core.is_removed() {
                cx.env.twins.applied(id, index);
            }
            Ok(())
        });
    }

    /// Compacts a node's log up to `index`, or as far as the node thread would. Returns the index reached.
    pub(super) fn compact(&mut self, id: u64, index: Option<u64>) -> Option<u64> {
        self.step(id, |node, cx| match index {
            Some(index) => node.compact_to(index, cx),
            None => node.compact(cx).map(|()| node.core.log_bounds().0 - 1),
        })
    }

    /// Proposes `words` in one batch, bound to `term` if one is given.
    pub(super) fn propose(&mut self, id: u64, words: &[String], term: Option<u64>) {
        self.step(id, |node, cx| {
            // A word carries its level, so that a node which holds it and cannot read that level is noticed.
            let level = node.core.cluster().levels().machine;
            let leveled =
                |word: &String| if level > 0 { format!("{word}@{level}") } else { word.clone() };
            let words: Vec<String> = words.iter().map(leveled).collect();
            let commands = words.iter().map(|word| word.clone().into());
            let ids = match term {
                None => node.propose(commands.map(Proposal::Command)),
                Some(_) => commands
                    .map(|command| node.propose_command(command, term, cx.witness))
                    .collect(),
            };
            node.process
                .waiting
                .extend(ids.into_iter().zip(words.iter().map(|word| format!("{word:?}"))));
            Ok(())
        });
    }

    pub(super) fn publish(&mut self, member: u64, name: &str) {
        let client_urls = vec![format!("http://{name}:2")];
        let update = AttributeUpdate::Publish {
            member,
            name: name.into(),
            client_urls,
            directory_id: member,
        };
        self.request(member, format!("publish {name}"), Proposal::Attributes(update));
    }

    pub(super) fn change(&mut self, id: u64, change: ChangeEntry) {
        self.request(id, text::change(&change), Proposal::Change(change.into()));
    }

    fn request(&mut self, id: u64, what: String, proposal: Proposal) {
        self.act(id, |node| {
            let proposal = node.propose([proposal])[0];
            node.process.waiting.insert(proposal, what);
        });
    }

    pub(super) fn read(&mut self, id: u64) {
        self.step(id, |node, cx| {
            let token = node.process.next_token();
            Ok(node.read(token, cx.witness.applied()))
        });
    }

    pub(super) fn confirm_leadership(&mut self, id: u64) {
        self.step(id, |node, cx| {
            match node.core.leads_in().map(|_| node.process.next_token()) {
                Some(token) => _ = node.confirm_leadership(token, cx.witness),
                None => cx.env.trace.say(id, "does not lead"),
            }
            Ok(())
        });
    }

    /// Returns whether the receiver has accepted the packet.
    pub(super) fn receive(&mut self, sent: Transmission) -> bool {
        let Transmission { from, to, label, packet, .. } = sent;
        let stepped = self.step(to, |node, cx| {
            let stepped = node.receive(from, packet.clone(), cx)?;
            let Env { twins, trace, .. } = &mut *cx.env;
            match (packet, &stepped) {
                (Packet::Raft(message), Ok(()) | Err(StepError::Raft(_)))
                | (
                    Packet::Snapshot(message, _),
                    Ok(()) | Err(StepError::Stale | StepError::NotNamed | StepError::Raft(_)),
                ) => {
                    twins.stepped(node, *message);
                }
                _ => {}
            }

            let refusal = |error| format!("refuses {label} of {from}: {error}");
            match &stepped {
                Ok(()) => {}
                Err(error) if label == "snapshot" => {
                    trace.say(to, format!("leaves the snapshot of {from}: {error}"));
                }
                Err(error @ StepError::Refused(refused)) if refused.is_fault() => {
                    trace.say(to, refusal(error));
                }
                Err(error) => trace.detail(to, || refusal(error)),
            }
            Ok(stepped)
        });

        stepped.is_some_and(|stepped| is_accepted(&stepped))
    }
}
